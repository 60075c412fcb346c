//! Retention, compaction and restarts with open and aborted transactions.

use tidelog_client::{NewTopic, Offset, Record};

use super::steps::{begin, committed, producer, record, stable, uncommitted, until};
use crate::running::{Running, send};

/// Returns a record that fills a segment of 1 KiB.
fn large(key: &'static str, value: &str) -> Record {
    record("t", 0, value).key(key).header("padding", vec![0; 600])
}

#[tokio::test]
async fn compaction_lets_only_committed_records_supersede_others() {
    let running = Running::start(&[("cleanup_interval_ms", "100")]).await;
    let client = running.client().await;
    let topic = NewTopic::new("t").config("segment_bytes", "1024").config("cleanup_policy", "compact");
    client.admin().create_topic(topic.config("min_cleanable_dirty_ratio", "0")).await.unwrap();
    let mut producer = producer(&client, "p").await;
    begin(&mut producer, [large("a", "old"), large("a", "a"), large("b", "b")]).await.commit().await.unwrap();
    begin(&mut producer, [large("a", "aborted")]).await.abort().await.unwrap();
    let transaction = begin(&mut producer, [large("b", "open")]).await;
    send(&client, [large("c", "c"), large("d", "d")]).await;

    until("the decided records are compacted", async || uncommitted(&client, "t").await == "a b open c d").await;
    transaction.abort().await.unwrap();
    until("the aborted record is removed", async || {
        assert_eq!(committed(&client, "t").await, "a b c d");
        uncommitted(&client, "t").await == "a b c d"
    })
    .await;
}

#[tokio::test]
async fn retention_waits_for_an_open_transaction_but_an_operator_does_not() {
    let running = Running::start(&[("cleanup_interval_ms", "100")]).await;
    let client = running.client().await;
    let (admin, mut producer) = (client.admin(), producer(&client, "p").await);
    admin.create_topic(NewTopic::new("t").config("segment_bytes", "1024")).await.unwrap();
    send(&client, [large("k", "before")]).await;
    let transaction = begin(&mut producer, ["a", "b", "c"].map(|value| large("k", value))).await;
    let short = tidelog_client::ConfigChange::Set { key: "retention_ms".into(), value: "1".into() };
    admin.alter_topic_configs("t", [short]).await.unwrap();

    let start = async || admin.offset_range("t", 0).await.unwrap().log_start_offset.get();
    until("retention has run", async || start().await > 0).await;
    assert_eq!(uncommitted(&client, "t").await, "a b c");
    admin.delete_records("t", 0, Offset::new(2)).await.unwrap();
    assert_eq!(stable(&client, "t").await, 2);
    transaction.commit().await.unwrap();
    until("retention goes on", async || start().await == 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_and_aborted_transactions_outlast_a_clean_restart() {
    let (running, client) = Running::with_topic("t", 1).await;
    let mut producer = producer(&client, "p").await;
    begin(&mut producer, [record("t", 0, "aborted")]).await.abort().await.unwrap();
    let transaction = begin(&mut producer, [record("t", 0, "before")]).await;
    let _running = running.restart().await;
    assert_eq!(stable(&client, "t").await, 1);
    transaction.send(record("t", 0, "after")).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(committed(&client, "t").await, "before after");
}
