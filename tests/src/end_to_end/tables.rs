//! Tables over compacted topics.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use futures_util::StreamExt as _;
use tidelog_client::{IsolationLevel, NewTopic, Offset, Position, Record, Table, TableError};
use tokio::time::{sleep, timeout};

use crate::running::{PATIENCE, Running, create, send};

fn set(key: &'static str, value: &'static str) -> Record {
    Record::to("t").key(key).value(value)
}

fn listed(table: &Table, prefix: &str) -> Vec<String> {
    let entries = table.prefix(prefix).unwrap();
    entries.iter().map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii())).collect()
}

#[tokio::test]
async fn a_table_follows_values_and_tombstones_into_added_partitions() {
    let (running, client) = Running::with_topic("t", 1).await;
    send(&client, [set("a", "1"), set("b1", "1"), set("b1", "2"), set("c", ""), Record::to("t").value("x")]).await;
    let table = client.table("t").await.unwrap();
    assert_eq!((listed(&table, "b"), listed(&table, "").len()), (vec!["b1=2".to_owned()], 3));
    let mut changes = table.changes();
    send(&client, [Record::to("t").key("unknown"), Record::to("t").key("a")]).await;
    let change = changes.next().await.unwrap();
    assert_eq!((change.key, change.value, table.get("a")), ("a".into(), None, Ok(None)));

    client.admin().create_partitions("t", 2).await.unwrap();
    table.sync().await.unwrap();
    send(&running.client().await, [set("b1", "moved").partition(1)]).await;
    table.sync().await.unwrap();
    for table in [table, client.table("t").await.unwrap()] {
        assert_eq!(listed(&table, ""), ["b1=moved", "c="]);
    }
}

#[tokio::test]
async fn sync_waits_for_an_open_transaction_and_passes_an_aborted_end() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let mut producer = client.producer().transactional("p").build().await.unwrap();
    let transaction = producer.begin().await.unwrap();
    transaction.send_with_delivery(set("a", "aborted")).await.unwrap().await.unwrap();
    send(&client, [set("b", "1")]).await;
    transaction.send_with_delivery(set("b", "aborted")).await.unwrap().await.unwrap();
    let table = client.table("t").await.unwrap();
    assert!(timeout(Duration::from_millis(100), table.sync()).await.is_err());
    transaction.abort().await.unwrap();
    table.sync().await.unwrap();
    assert_eq!(listed(&table, ""), ["b=1"]);
}

#[tokio::test]
async fn a_table_opens_although_compaction_has_removed_the_last_records() {
    let running = Running::start(&[("cleanup_interval_ms", "100")]).await;
    let client = running.client().await;
    let topic = NewTopic::new("t").config("cleanup_policy", "compact");
    client.admin().create_topic(topic.config("max_compaction_lag_ms", "100")).await.unwrap();
    send(&client, [set("a", "1")]).await;
    let mut producer = client.producer().transactional("p").build().await.unwrap();
    let transaction = producer.begin().await.unwrap();
    transaction.send_with_delivery(set("a", "aborted")).await.unwrap().await.unwrap();
    transaction.abort().await.unwrap();
    let second = Position::Offset(Offset::new(1));
    let tail = || client.consumer().isolation_level(IsolationLevel::ReadUncommitted).replay("t", second).build();
    let compacted = async {
        while tail().await.unwrap().next().await.is_some() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, compacted).await.unwrap();
    assert_eq!(listed(&client.table("t").await.unwrap(), ""), ["a=1"]);
}

#[tokio::test]
async fn a_slow_reader_of_changes_gets_an_error_and_continues() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let table = client.table("t").await.unwrap();
    let mut changes = table.changes();
    send(&client, (0..257).map(|_| set("a", "old"))).await;
    table.sync().await.unwrap();
    assert!(matches!(changes.next().await, Err(TableError::Lagged(_))));
    send(&client, [set("a", "new")]).await;
    assert_eq!(changes.next().await.unwrap().value.unwrap(), "new");
}

#[tokio::test]
async fn a_table_stops_when_its_topic_is_deleted() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let table = client.table("t").await.unwrap();
    client.admin().delete_topic("t").await.unwrap();
    assert!(table.sync().await.is_err());
    create(&client, "t", 1).await;
    let results = (table.sync().await, table.get("a"));
    assert!(matches!(results, (Err(TableError::Deleted(_)), Err(TableError::Deleted(_)))), "{results:?}");

    // Regression: each call started its wait again, so a reader in `select!` never got the error.
    tokio::time::pause();
    let mut changes = table.changes();
    let mut errors = Vec::new();
    for _ in 0..7 {
        errors.extend(timeout(Duration::from_secs(1), changes.next()).await);
    }
    assert!(matches!(errors[..], [Err(TableError::Deleted(_))]), "{errors:?}");
    assert_eq!(changes.into_stream().take(2).count().await, 1);
}

#[tokio::test]
async fn a_table_counts_and_parses_its_values_and_does_not_print_them() {
    let (_running, client) = Running::with_topic("t", 1).await;
    send(&client, [set("a", "7"), set("b", "secret")]).await;
    let table = client.table("t").await.unwrap();
    assert_eq!(table.len(), Ok(2));
    assert_eq!(["a", "c"].map(|key| table.get_json::<u8>(key)), [Ok(Some(7)), Ok(None)]);
    assert!(table.get_json::<u8>("b").unwrap_err().to_string().starts_with(r#"key "b": invalid JSON"#));
    assert!(!format!("{table:?}").contains("secret"));
}

#[tokio::test]
async fn a_table_survives_a_restart_and_is_stale_in_an_outage() {
    let (running, client) = Running::with_topic("t", 1).await;
    let table = client.table("t").await.unwrap();
    let running = running.restart().await;
    send(&client, [set("a", "1")]).await;
    table.sync().await.unwrap();
    running.stop().await;
    assert_eq!(listed(&table, ""), ["a=1"]);
    tokio::time::pause();
    assert!(matches!(table.changes().next().await, Err(TableError::Stale(..))));
    assert!(matches!(table.get("a"), Err(TableError::Stale(..))));
}
