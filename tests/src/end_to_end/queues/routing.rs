//! The records that a queue receives: filters, bindings and start positions.

use tidelog_client::{Offset, OffsetCommit, QueueError, QueueStart, Record, RecordSelection, RecordState};
use tokio::time::timeout;

use super::steps::{accept, open, start, submit};
use crate::running::{PATIENCE, Running, send};

#[tokio::test]
async fn bindings_and_filters_route_records_and_one_queue_takes_the_rest() {
    let (_running, client) = Running::with_topic("orders", 1).await;
    let queue = |name| client.queue(name).topic("orders").dead_letter_topic(None);
    let created = queue("created").binding("order.*.created").binding("error").open().await.unwrap();
    let gold = queue("gold").binding("order.#").filter("header.tier == \"gold\"").open().await.unwrap();
    let rest = queue("rest").unroutable().open().await.unwrap();
    let records =
        [("order.eu.created", "gold"), ("order.created", ""), ("user", "gold"), ("order", "gold"), ("error", "")];
    send(&client, records.map(|(key, tier)| Record::to("orders").key(key).value(key).header("tier", tier))).await;
    for (queue, expected) in [
        (created, ["order.eu.created", "error"]),
        (gold, ["order.eu.created", "order"]),
        (rest, ["order.created", "user"]),
    ] {
        assert_eq!(accept(&mut queue.consumer().build(), 2).await, expected);
        let skipped = RecordSelection { states: vec![RecordState::Skipped], ..RecordSelection::default() };
        assert_eq!(queue.records(skipped).collect(10).await.unwrap().len(), 3);
    }
    queue("all").open().await.unwrap();
    let refused = client.queue("rest").unroutable().open().await.unwrap_err();
    assert_eq!(refused, QueueError::NothingUnroutable { queue: "all".to_owned() });
}

#[tokio::test]
async fn a_queue_starts_at_a_time_at_offsets_or_where_a_group_stands() {
    let (_running, client) = Running::with_topic("orders", 2).await;
    send(&client, (0..4).map(|n| Record::to("orders").partition(0).value(format!("{n}")).timestamp(1000 * n))).await;
    let commit =
        OffsetCommit { topic: "orders".to_owned(), partition: 0, offset: Offset::new(3), metadata: String::new() };
    client.admin().commit_group_offsets("billing", &[commit]).await.unwrap();
    let group = QueueStart::Group("billing".to_owned());
    let put = |name: String, start| client.queue(name).topic("orders").dead_letter_topic(None).start(start).put();
    let starts = [QueueStart::Earliest, QueueStart::Offsets(vec![1, 0]), QueueStart::Timestamp(1500), group.clone()];
    for (first, start) in (0..).zip(starts) {
        let opened = tokio::spawn(put(format!("q{first}"), start)).await.unwrap().unwrap();
        assert_eq!((opened.created, opened.skipped), (true, first));
        assert_eq!(accept(&mut opened.queue.consumer().build(), 1).await, [first.to_string()]);
    }
    client.admin().delete_group("billing").await.unwrap();
    assert!(!put("q3".to_owned(), group.clone()).await.unwrap().created);
    assert!(put("new".to_owned(), group).await.is_err());
}

#[tokio::test]
async fn queues_and_consumer_groups_cannot_share_a_name() {
    let (_running, client, _queue) = start(&[]).await;
    let commit =
        OffsetCommit { topic: "orders".to_owned(), partition: 0, offset: Offset::ZERO, metadata: String::new() };
    client.admin().commit_group_offsets("billing", &[commit]).await.unwrap();
    let refused = client.queue("billing").topic("orders").open().await.unwrap_err().to_string();
    assert!(refused.contains("group"), "{refused}");
    let refused = match client.consumer().group("emails").subscribe(["orders"]).build().await {
        Ok(mut member) => timeout(PATIENCE, member.next()).await.unwrap().unwrap().unwrap_err().to_string(),
        Err(error) => error.to_string(),
    };
    assert!(refused.contains("queue"), "{refused}");
}

#[tokio::test]
async fn a_running_consumer_receives_the_records_of_a_new_partition() {
    let (running, _client, queue) = start(&[]).await;
    let mut consumer = queue.consumer().build();
    submit(&queue, Record::task("old")).await;
    assert_eq!(accept(&mut consumer, 1).await, ["old"]);
    let other = running.client().await;
    other.admin().create_partitions("orders", 2).await.unwrap();
    submit(&open(&other, "emails", &[]).await, Record::task("new").partition(1)).await;
    assert_eq!(accept(&mut consumer, 1).await, ["new"]);
}
