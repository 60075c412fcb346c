//! Producing, fetching and finding offsets.

use std::time::Duration;

use tidelog_proto::batch::RecordBatch;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, sleep};

use super::client::{Client, batch, create, encoded, errors, fetch, framed, produce, start};
use crate::kafka::codec::{fetch, list_offsets, metadata, produce};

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
