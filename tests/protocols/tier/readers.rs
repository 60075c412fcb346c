//! Reads the committed records of `t` with each protocol, and returns their numbers.

use bytes::Buf as _;
use tidelog_client::{Client, Consumer, DecodeLimits, Position};
use tidelog_kafka::codec::{fetch, list_offsets};
use tidelog_proto::batch::RecordBatch;
use tidelog_server::Broker;

use super::cluster::number;
use crate::amqp::client as amqp;
use crate::http::client::{Caller, soon};
use crate::kafka::client as kafka;

pub(super) async fn by_grpc(client: &Client, start: Position) -> Vec<u32> {
    rest(client.consumer().replay("t", start).build().await.unwrap()).await
}

/// Reads until a consumer ends.
pub(super) async fn rest(mut consumer: Consumer) -> Vec<u32> {
    let mut numbers = Vec::new();
    while let Some(record) = soon("a record", consumer.next()).await {
        numbers.push(number(&record.unwrap().value.unwrap()));
    }
    numbers
}

/// Looks up a time, or one of Kafka's negative names of an offset.
pub(super) async fn kafka_offset(leader: &Broker, timestamp: i64) -> i64 {
    let partitions = vec![list_offsets::ListOffsetsPartition { timestamp, ..Default::default() }];
    let topics = vec![list_offsets::ListOffsetsTopic { name: "t".to_owned(), partitions }];
    let response = kafka::Client::of(leader).await.call(list_offsets::Request { topics, ..Default::default() }).await;
    response.topics[0].partitions[0].offset
}

/// Returns a fetch that waits for its download.
pub(super) fn kafka_fetch(offset: i64) -> fetch::Request {
    fetch::Request { isolation_level: 1, min_bytes: 1, max_wait_ms: 60_000, ..kafka::fetch("t", 0, offset) }
}

pub(super) async fn by_kafka(leader: &Broker, mut offset: i64) -> Vec<u32> {
    let mut client = kafka::Client::of(leader).await;
    let mut numbers = Vec::new();
    loop {
        let mut found = client.call(kafka_fetch(offset)).await.responses.remove(0).partitions.remove(0);
        assert_eq!(found.error_code, 0, "at offset {offset}");
        let mut bytes = found.records.0.remove(0);
        assert!(!bytes.is_empty(), "the fetch at offset {offset} has not waited");
        while !bytes.is_empty() {
            let length = 12 + (&bytes[8..]).get_u32() as usize;
            let batch = RecordBatch::parse(bytes.split_to(length)).unwrap().verified().unwrap();
            offset = batch.header().next_offset().get().cast_signed();
            if !batch.header().is_control() {
                let records = batch.records(DecodeLimits::default()).unwrap();
                numbers.extend(records.map(|record| number(&record.unwrap().value.unwrap())));
            }
        }
        if offset >= found.last_stable_offset {
            return numbers;
        }
    }
}

pub(super) fn caller(broker: &Broker) -> Caller {
    Caller { address: broker.address(), headers: Vec::new(), is_http2: false }
}

pub(super) async fn by_http(broker: &Broker, from: &str) -> Vec<u32> {
    let mut query = format!("from={from}");
    let mut numbers = Vec::new();
    loop {
        let page = caller(broker).read(&format!("{query}&limit=5")).await;
        numbers.extend(page.all("value").split_whitespace().map(|value| number(value.as_bytes())));
        if page.headers["tidelog-caught-up"] == "true" {
            return numbers;
        }
        query = page.onward();
    }
}

/// Takes the next `count` messages of a queue.
pub(super) async fn by_amqp(broker: &Broker, queue: &str, count: usize) -> Vec<u32> {
    let mut client = amqp::Client::log_in(broker, "").await.unwrap();
    client.run(&[amqp::consume(queue, "no-ack")]).await;
    let mut numbers = Vec::new();
    for _ in 0..count {
        numbers.push(number(client.next().await.body.as_bytes()));
    }
    numbers
}
