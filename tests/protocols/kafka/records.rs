//! Producing, fetching and finding offsets.

use std::time::Duration;

use tidelog_kafka::call::topic_ref;
use tidelog_kafka::codec::{delete_records, fetch, list_offsets, metadata, produce};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, RecordBatch};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, sleep};

use super::client::{Client, batch, create, encoded, errors, fetch, framed, produce, start};
use super::configs::alter;
use crate::brokers::start_cluster;

fn partition(mut response: fetch::Response) -> fetch::PartitionData {
    response.responses.remove(0).partitions.remove(0)
}

async fn offset(client: &mut Client, timestamp: i64) -> (i64, i64) {
    let partitions = vec![list_offsets::ListOffsetsPartition { timestamp, ..Default::default() }];
    let topics = vec![list_offsets::ListOffsetsTopic { name: "t".to_owned(), partitions }];
    let response = client.call(list_offsets::Request { topics, ..Default::default() }).await;
    let found = &response.topics[0].partitions[0];
    (found.offset, found.timestamp)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_follow_the_order_of_their_requests() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    for number in 0..50 {
        client.send(&produce("t", 0, batch("a", number))).await;
        // This one is refused at once, and must not overtake the one before.
        client.send(&produce("absent", 0, batch("a", number))).await;
        client.send(&produce::Request { acks: 0, ..produce("t", 0, batch("b", number)) }).await;
    }
    client.send(&fetch("t", 0, 0)).await;
    for number in 0..50 {
        let response = client.receive::<produce::Request>().await;
        assert_eq!(response.responses[0].partition_responses[0].base_offset, 2 * number);
        assert_eq!(errors(&client.receive::<produce::Request>().await), [3]);
    }
    assert_eq!(partition(client.receive::<fetch::Request>().await).high_watermark, 100);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_without_acknowledgement_survive_a_disconnect_and_split_reads() {
    let (broker, _dir) = start(&[]).await;
    let (mut client, mut leaving) = (Client::of(&broker).await, Client::of(&broker).await);
    client.call(create("t", 1)).await;
    let request = framed(&encoded(3, &produce::Request { acks: 0, ..produce("t", 0, batch("a", 1)) }));
    for byte in &request {
        leaving.0.write_all(&[*byte]).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }
    leaving.0.write_all(&request.repeat(99)).await.unwrap();
    drop(leaving);
    let min_bytes = i32::try_from(100 * batch("a", 1).len()).unwrap();
    let found = partition(client.call(fetch::Request { max_wait_ms: 20_000, min_bytes, ..fetch("t", 0, 0) }).await);
    assert_eq!((found.high_watermark, found.records.0[0].len()), (100, 100 * batch("a", 1).len()));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_waits_for_records_and_returns_a_first_batch_of_any_size() {
    let (broker, _dir) = start(&[("shutdown_timeout_ms", "600000")]).await;
    let (mut producer, mut consumer) = (Client::of(&broker).await, Client::of(&broker).await);
    producer.call(create("t", 1)).await;
    let started = Instant::now();
    let empty = partition(consumer.call(fetch::Request { max_wait_ms: 200, min_bytes: 1, ..fetch("t", 0, 0) }).await);
    assert!(started.elapsed() >= Duration::from_millis(200) && empty.records.0[0].is_empty());
    consumer.send(&fetch::Request { max_wait_ms: 600_000, min_bytes: 1, max_bytes: 1, ..fetch("t", 0, 0) }).await;
    for (value, timestamp) in [("x".repeat(100_000), 20), ("b".to_owned(), 70), ("c".to_owned(), 30)] {
        producer.call(produce("t", 0, batch(&value, timestamp))).await;
    }
    let first = partition(consumer.receive::<fetch::Request>().await).records.0.remove(0);
    assert_eq!(RecordBatch::parse(first).unwrap().header().max_timestamp(), 20);

    for (timestamp, expected) in [(-1, (3, -1)), (-2, (0, -1)), (-3, (1, 70)), (21, (1, 70)), (71, (-1, -1))] {
        assert_eq!(offset(&mut consumer, timestamp).await, expected, "{timestamp}");
    }
    // A fetch that waits must not delay the shutdown.
    consumer.send(&fetch::Request { max_wait_ms: 600_000, min_bytes: 1, ..fetch("t", 0, 3) }).await;
    tokio::time::timeout(tidelog_testkit::PATIENCE, broker.stop()).await.expect("the fetch ends").unwrap();
    assert!(consumer.frame().await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_protocol_can_be_disabled() {
    let (broker, _dir) = start(&[("kafka", "false")]).await;
    let mut client = Client::of(&broker).await;
    client.send(&metadata::Request::default()).await;
    assert_eq!(client.frame().await, None);
    broker.stop().await.unwrap();
}

/// Java's consumer throws at LEADER_NOT_AVAILABLE, which is what a replica knows while it hands over its leadership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_that_waits_during_a_transfer_gets_not_leader() {
    let cluster = start_cluster(3).await;
    let mut client = Client::of(cluster.broker(1).unwrap()).await;
    let mut request = create("t", 1);
    request.topics[0].replication_factor = 3;
    client.call(request).await;
    let deadline = Instant::now() + super::client::PATIENCE;
    let mut transfers = 0;
    while transfers < 3 {
        assert!(Instant::now() < deadline, "the partition has no leader");
        let leader = client.call(metadata::Request::default()).await.topics[0].partitions[0].leader_id;
        let Some(leader) = u32::try_from(leader).ok().and_then(|id| cluster.broker(id)) else { continue };
        let mut consumer = Client::of(leader).await;
        if !errors(&consumer.call(fetch("t", 0, 0)).await).is_empty() {
            continue;
        }
        consumer.send(&fetch::Request { max_wait_ms: 600_000, min_bytes: 1, ..fetch("t", 0, 0) }).await;
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", leader.address())).unwrap();
        let transfer = v1::TransferLeadershipRequest { topic: Some(topic_ref("t")), ..Default::default() };
        AdminClient::new(endpoint.connect().await.unwrap()).transfer_leadership(transfer).await.unwrap();
        assert_eq!(errors(&consumer.receive::<fetch::Request>().await), [6]);
        transfers += 1;
    }
    cluster.stop().await.unwrap();
}

/// Without the leader, Java's consumer sent thousands of fetches to the old one while it waited for metadata.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_names_the_leader_to_clients_that_can_read_its_address() {
    let cluster = start_cluster(3).await;
    let mut client = Client::of(cluster.broker(1).unwrap()).await;
    let mut request = create("t", 1);
    request.topics[0].replication_factor = 3;
    client.call(request).await;
    let deadline = Instant::now() + super::client::PATIENCE;
    loop {
        assert!(Instant::now() < deadline, "no follower names the leader");
        let known = client.call(metadata::Request::default()).await;
        let (topic, led) = (&known.topics[0], &known.topics[0].partitions[0]);
        let mut request = fetch("t", 0, 0);
        request.topics[0].topic_id = topic.topic_id;
        let mut follower = Client::of(cluster.broker(if led.leader_id == 1 { 2 } else { 1 }).unwrap()).await;
        let response = follower.call_in(16, request.clone()).await;
        let Some(leader) = known.brokers.iter().find(|broker| broker.node_id == led.leader_id) else { continue };
        let named = &response.responses[0].partitions[0].current_leader;
        if (named.leader_id, named.leader_epoch) != (led.leader_id, led.leader_epoch) {
            continue;
        }
        assert_eq!(errors(&response), [6]);
        let endpoints = Vec::from_iter(response.node_endpoints.iter().map(|it| (it.node_id, &it.host, it.port)));
        assert_eq!(endpoints, [(leader.node_id, &leader.host, leader.port)]);
        let older = follower.call_in(15, request).await;
        assert_eq!(older.node_endpoints, []);
        assert_eq!(partition(older).current_leader.leader_id, -1);
        break;
    }
    cluster.stop().await.unwrap();
}

/// Java's producer splits a batch after MESSAGE_TOO_LARGE, and drops its records after INVALID_RECORD.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_expands_too_far_is_too_large() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    client.call(alter("t", &[("decompressed.batch.bytes.max", Some("5000"))])).await;
    for (records, expected) in [(8, &[10][..]), (4, &[])] {
        let mut builder = BatchBuilder::new(Compression::Gzip);
        for _ in 0..records {
            builder.push(&NewRecord { value: Some(&[b'x'; 1000]), ..NewRecord::default() }).unwrap();
        }
        assert_eq!(errors(&client.call(produce("t", 0, builder.finish().unwrap().into_bytes())).await), expected);
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_names_its_topic_by_id_from_version_13_on() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    let id = client.call(create("t", 1)).await.topics[0].topic_id;
    client.call(produce("t", 0, batch("a", 1))).await;
    for version in 13..=17 {
        for (topic_id, expected) in [(id, (0, batch("a", 1).len())), ([7; 16], (100, 0)), ([0; 16], (100, 0))] {
            let mut request = fetch("", 0, 0);
            request.topics[0].topic_id = topic_id;
            let response = client.call_in(version, request).await;
            assert_eq!(response.responses[0].topic_id, topic_id);
            let found = partition(response);
            assert_eq!((found.error_code, found.records.0[0].len()), expected);
        }
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_is_left_out_takes_no_room_and_a_full_partition_ends_no_wait() {
    let (broker, _dir) = start(&[]).await;
    let (mut client, large) = (Client::of(&broker).await, "x".repeat(10_000));
    client.call(create("t", 3)).await;
    for (partition, value) in [(0, large.as_str()), (0, "a"), (1, &large), (2, "a")] {
        client.call(produce("t", partition, batch(value, 1))).await;
    }
    // The partitions with their offsets, `min_bytes`, the partitions that return records, and whether the fetch waits.
    type Case<'a> = (&'a [(i32, i64)], i32, &'a [i32], bool);
    let cases: [Case<'_>; 4] = [
        (&[(0, 0), (1, 0), (2, 0)], 1, &[0, 2], false),
        (&[(0, 0), (2, 1)], 12_000, &[0], true),
        (&[(0, 0), (1, 0), (2, 1)], 10_400, &[0], false),
        (&[(0, 0)], 12_000, &[0], false),
    ];
    for (asked, min_bytes, expected, waits) in cases {
        let mut topics = Vec::from_iter(asked.iter().flat_map(|(number, offset)| fetch("t", *number, *offset).topics));
        topics.iter_mut().for_each(|topic| topic.partitions[0].partition_max_bytes = 500);
        let (max_wait_ms, started) = (if waits { 100 } else { 25_000 }, Instant::now());
        let request = fetch::Request { topics, min_bytes, max_bytes: 15_000, max_wait_ms, ..Default::default() };
        let found = Client::of(&broker).await.call(request).await.responses.into_iter().flat_map(|it| it.partitions);
        let served = found.filter(|found| !found.records.0[0].is_empty()).map(|found| found.partition_index);
        assert_eq!(Vec::from_iter(served), expected);
        assert_eq!(started.elapsed().as_millis() >= u128::from(max_wait_ms.unsigned_abs()), waits, "{asked:?}");
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_configs_of_a_topic_guard_its_records_and_a_refusal_names_the_record() {
    let (broker, _dir) = start(&[]).await;
    let (mut client, now) = (Client::of(&broker).await, tidelog_broker::clock::now_ms());
    client.call(create("t", 1)).await;
    let configs = [("cleanup.policy", Some("compact")), ("message.timestamp.before.max.ms", Some("600000"))];
    client.call(alter("t", &configs)).await;
    let key = Some(&b"k"[..]);
    for (second, expected) in [((None, now), 87), ((key, 1000), 32), ((key, now * 2), 32), ((key, -1), 0)] {
        let mut builder = BatchBuilder::new(Compression::Lz4);
        for (key, timestamp) in [(key, now), second, (key, now)] {
            builder.push(&NewRecord { key, timestamp, value: Some(&[0; 500]), ..NewRecord::default() }).unwrap();
        }
        let mut response = client.call(produce("t", 0, builder.finish().unwrap().into_bytes())).await;
        let found = response.responses[0].partition_responses.remove(0);
        let named = Vec::from_iter(found.record_errors.iter().map(|error| error.batch_index));
        assert_eq!((found.error_code, named), (expected, Vec::from_iter((expected != 0).then_some(1))));
    }
    for (policy, expected, start) in [("compact", &[44][..], 0), ("compact,delete", &[], 3)] {
        client.call(alter("t", &[("cleanup.policy", Some(policy))])).await;
        let partitions = vec![delete_records::DeleteRecordsPartition { partition_index: 0, offset: -1 }];
        let topics = vec![delete_records::DeleteRecordsTopic { name: "t".to_owned(), partitions }];
        assert_eq!(errors(&client.call(delete_records::Request { topics, timeout_ms: 0 }).await), expected);
        assert_eq!(offset(&mut client, -2).await.0, start);
    }
    broker.stop().await.unwrap();
}
