//! Anomalies that Jepsen and others have found in Kafka, Redpanda and Bufstream. Those that need several brokers are in
//! `failover`.

use tidelog_client::Position;
use tidelog_proto::api::v1::IsolationLevel;

use super::plain::{Plain, batch, code};
use super::steps::{begin, committed, producer, read, record, stable};
use crate::running::{Running, next, send};

/// KAFKA-17754: a delayed request ended the next transaction of its producer.
#[tokio::test]
async fn a_delayed_end_or_init_does_not_end_the_next_transaction() {
    let (running, client) = Running::with_topic("t", 1).await;
    let plain = Plain::to(&running.broker);
    let mut current = plain.init("p", 7).await;
    for (offset, commit) in [(0, true), (2, false)] {
        plain.send(batch(&current, 0, &offset.to_string())).await.unwrap();
        let next = plain.end(&current, commit).await.unwrap();
        plain.send(batch(&next, 0, &(offset + 1).to_string())).await.unwrap();

        assert_eq!(plain.end(&current, commit).await, Ok(next.clone()));
        assert_eq!(code(plain.end(&current, !commit).await), "INVALID_TXN_STATE");
        plain.init("p", 7).await;
        assert_eq!(stable(&client, "t").await, offset + 1, "the next transaction is still open");
        current = plain.end(&next, !commit).await.unwrap();
    }
    assert_eq!(committed(&client, "t").await, "0 3");
}

/// Redpanda: the last stable offset was too high by one, so readers got the first record of an open transaction.
#[tokio::test]
async fn a_committed_read_ends_right_before_the_first_open_record() {
    let (_running, client) = Running::with_topic("t", 2).await;
    let mut producer = producer(&client, "p").await;
    send(&client, [record("t", 0, "before")]).await;
    let transaction = begin(&mut producer, [record("t", 0, "open")]).await;
    send(&client, [record("t", 0, "behind")]).await;

    let mut reader = client.consumer().assign_topic("t", Position::Start).build().await.unwrap();
    let first = next(&mut reader).await.offset;
    assert_eq!((first.get(), stable(&client, "t").await), (0, 1));
    assert_eq!(client.admin().lag("t", 0, first.next()).await.unwrap().records, 2);
    transaction.abort().await.unwrap();
    assert_eq!(next(&mut reader).await.value.unwrap(), "behind");
}

/// As in Kafka, transactions are atomic but not isolated: two partitions can order them differently.
#[tokio::test]
async fn concurrent_transactions_interleave() {
    let (_running, client) = Running::with_topic("t", 2).await;
    let (mut a, mut b) = (producer(&client, "a").await, producer(&client, "b").await);
    let first = begin(&mut a, [record("t", 0, "a")]).await;
    begin(&mut b, [record("t", 0, "b"), record("t", 1, "b")]).await.commit().await.unwrap();
    assert_eq!(committed(&client, "t").await, "b", "the open transaction holds back half of the committed one");
    first.send(record("t", 1, "a")).await.unwrap();
    first.commit().await.unwrap();
    assert_eq!(committed(&client, "t").await, "a b b a");
}

/// Bufstream: an outcome was applied to a transaction of another epoch, which lost committed records.
#[tokio::test]
async fn an_abort_hides_no_record_of_another_epoch_or_producer() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let (mut outer, mut inner) = (producer(&client, "outer").await, producer(&client, "inner").await);
    let around = begin(&mut outer, [record("t", 0, "x")]).await;
    for value in ["a", "b"] {
        begin(&mut inner, [record("t", 0, value)]).await.commit().await.unwrap();
        begin(&mut inner, [record("t", 0, "x")]).await.abort().await.unwrap();
        around.send_with_delivery(record("t", 0, "x")).await.unwrap().await.unwrap();
        inner = producer(&client, "inner").await;
    }
    around.abort().await.unwrap();
    assert_eq!(committed(&client, "t").await, "a b");
}

/// Bufstream: readers skipped records when the broker trimmed a response.
#[tokio::test]
async fn readers_with_small_buffers_or_filters_skip_only_aborted_records() {
    let (running, client) = Running::with_topic("t", 1).await;
    let mut producer = producer(&client, "p").await;
    for value in ["x", "a", "x", "x", "b", "c", "x"] {
        let transaction = begin(&mut producer, [record("t", 0, value).key(vec![0; 200_000])]).await;
        if value == "x" { transaction.abort().await } else { transaction.commit().await }.unwrap();
    }
    assert_eq!(read(client.consumer().buffer_bytes(65_536), "t").await, "a b c");
    assert_eq!(read(client.consumer().filter("value != \"b\""), "t").await, "a c");
    let plain = Plain::to(&running.broker);
    assert_eq!(plain.fetch(IsolationLevel::ReadCommitted, 7).await, "a b c");
    assert_eq!(plain.fetch(IsolationLevel::Unspecified, 7).await, "x a x x b c x");
}
