//! Producing, fetching and finding offsets.

use std::time::Duration;

use tidelog_kafka::call::topic_ref;
use tidelog_kafka::codec::{fetch, list_offsets, metadata, produce};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, RecordBatch};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, sleep};

use super::client::{Client, batch, create, encoded, errors, fetch, framed, produce, start};
use super::configs::alter;
use crate::TestCluster;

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
    let (broker, _dir) = start(&[]).await;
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
    broker.stop().await.unwrap();
    assert!(started.elapsed() < Duration::from_secs(20) && consumer.frame().await.is_none());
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
    let cluster = TestCluster::start(3).await.unwrap();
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
