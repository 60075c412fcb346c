//! A replay downloads each record about once, and in few requests.

use bytes::Buf as _;
use tidelog_client::{ConfigChange, NewTopic, Position, Record};
use tidelog_kafka::codec::fetch;
use tidelog_proto::api::TopicSelector;
use tidelog_proto::batch::RecordBatch;
use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_testkit::memory_dir;

use super::cluster::Cluster;
use crate::http::client::soon;
use crate::kafka::client as kafka;
use crate::users::until;

/// Ten records fill a chunk.
const VALUE_BYTES: u32 = 100_000;

/// A chunk of each of this many partitions needs three times the smallest cache.
const PARTITIONS: u32 = 12;

/// Three chunks in each partition.
const RECORDS: u32 = 30;

/// Starts a broker whose topic `t` has all its records in the store, each in a batch of its own.
async fn cold_topic(cache_bytes: &str, partitions: u32, records: u32) -> Cluster {
    // Frequent saves and renewals of the lease would count as requests of the replay.
    let configs = [("tier_cache_bytes", cache_bytes), ("tier_save_interval_ms", "60000")];
    let cluster = Cluster::start_in(memory_dir(), 1, &configs).await;
    cluster.wait_for_stores(1).await;
    let admin = cluster.native.admin();
    admin.create_topic(NewTopic::new("t").partitions(partitions).config("retention_ms", "none")).await.unwrap();
    let producer = cluster.native.producer().build().await.unwrap();
    for _ in 0..records {
        let mut deliveries = Vec::new();
        for partition in 0..partitions {
            let record = Record::to("t").partition(partition).value(vec![7; VALUE_BYTES as usize]);
            deliveries.push(producer.send(record).await.unwrap());
        }
        for delivery in deliveries {
            delivery.await.unwrap();
        }
    }

    let configs = [("tiered", "true"), ("segment_ms", "100"), ("local_retention_bytes", "0")];
    let changes = configs.map(|(key, value)| ConfigChange::Set { key: key.into(), value: value.into() });
    admin.alter_topic_configs("t", changes.to_vec()).await.unwrap();
    let topic = TopicSelector::Name(TopicName::new("t").unwrap());
    let is_cold = |partition| {
        let topology = cluster.broker(1).topology();
        let hosted = topology.partition(&topic, PartitionId::new(partition)).unwrap();
        hosted.local_start_offset().get() == u64::from(records)
    };
    until("all records are only in the store", async || (0..partitions).all(is_cold)).await;
    cluster
}

fn counter(cluster: &Cluster, name: &str) -> u32 {
    let text = cluster.broker(1).metrics()();
    let prefix = format!("tidelog_{name}_total ");
    text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

/// Checks that `replay` reads all records of a topic that does not fit into the cache, and downloads them once.
/// `replay` returns the partition of each record, in the order of their arrival.
async fn check_crowded(replay: impl AsyncFn(&Cluster) -> Vec<u32>) {
    let cluster = cold_topic("4MiB", PARTITIONS, RECORDS).await;
    let before = counter(&cluster, "tier_downloaded_bytes");
    let arrivals = replay(&cluster).await;
    let downloaded_bytes = counter(&cluster, "tier_downloaded_bytes") - before;

    assert_eq!(arrivals.len(), (PARTITIONS * RECORDS) as usize);
    let topic_bytes = PARTITIONS * RECORDS * VALUE_BYTES;
    assert!(downloaded_bytes <= topic_bytes / 10 * 12, "{downloaded_bytes} bytes downloaded for {topic_bytes}");
    let first_half = &arrivals[..arrivals.len() / 2];
    assert!((0..PARTITIONS).all(|partition| first_half.contains(&partition)), "a partition starves: {arrivals:?}");
}

async fn by_grpc(cluster: &Cluster) -> Vec<u32> {
    let mut consumer = cluster.native.consumer().replay("t", Position::Start).build().await.unwrap();
    let mut arrivals = Vec::new();
    while let Some(record) = soon("a record", consumer.next()).await {
        arrivals.push(record.unwrap().partition.get());
    }
    arrivals
}

/// Names all partitions in each request, always in the same order, and takes two batches of each.
async fn by_kafka(cluster: &Cluster) -> Vec<u32> {
    let mut client = kafka::Client::of(cluster.broker(1)).await;
    let mut request = fetch::Request { min_bytes: 1, max_wait_ms: 60_000, ..kafka::fetch("t", 0, 0) };
    let asked = |partition| fetch::FetchPartition { partition, partition_max_bytes: 250_000, ..Default::default() };
    request.topics[0].partitions = (0..PARTITIONS.cast_signed()).map(asked).collect();
    let mut arrivals = Vec::new();
    while arrivals.len() < (PARTITIONS * RECORDS) as usize {
        let before = arrivals.len();
        for mut found in client.call(request.clone()).await.responses.remove(0).partitions {
            assert_eq!(found.error_code, 0);
            let partition = found.partition_index.cast_unsigned();
            let fetch_offset = &mut request.topics[0].partitions[partition as usize].fetch_offset;
            let mut bytes = found.records.0.pop().unwrap_or_default();
            while !bytes.is_empty() {
                let length = 12 + (&bytes[8..]).get_u32() as usize;
                let batch = RecordBatch::parse(bytes.split_to(length)).unwrap().verified().unwrap();
                assert_eq!(batch.header().base_offset().get().cast_signed(), *fetch_offset);
                *fetch_offset += 1;
                arrivals.push(partition);
            }
        }
        assert!(arrivals.len() > before, "a fetch has not waited for its downloads");
    }
    arrivals
}

/// A chunk was downloaded for every partition at once, and most were evicted before they were read.
#[tokio::test]
async fn a_stream_with_more_partitions_than_the_cache_has_chunks_downloads_them_once() {
    check_crowded(by_grpc).await;
}

#[tokio::test]
async fn kafka_fetches_with_more_partitions_than_the_cache_has_chunks_download_them_once() {
    check_crowded(by_kafka).await;
}

#[tokio::test]
async fn a_long_replay_requests_several_chunks_at_once() {
    let cluster = cold_topic("128MiB", 1, 300).await;
    let before = counter(&cluster, "tier_downloaded_bytes");
    let requests_before = counter(&cluster, "tier_requests");
    assert_eq!(by_grpc(&cluster).await.len(), 300);
    // The 30 chunks and their footer take 11 requests. The broker also saves its state meanwhile.
    let requests = counter(&cluster, "tier_requests") - requests_before;
    assert!(requests < 30, "{requests} requests");
    assert!(counter(&cluster, "tier_downloaded_bytes") - before < 310 * VALUE_BYTES);
}
