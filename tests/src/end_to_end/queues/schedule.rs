//! The time and the order of deliveries: delay, expiry, priority, keys, duplicates and rate.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidelog_client::{Partitioning, QueueError, Record, RecordAction, RecordState};

use super::steps::{HOUR, accept, letters, next, open, produce, reaches, start, submit, total, until};
use crate::running::{PATIENCE, Running};

#[tokio::test]
async fn a_delayed_record_waits_for_its_time_or_a_reset() {
    let (_running, _client, queue) = start(&[]).await;
    let (mut consumer, started) = (queue.consumer().build(), Instant::now());
    let late = submit(&queue, Record::task("late").deliver_at(0).deliver_in(HOUR)).await;
    submit(&queue, Record::task("soon").deliver_in(Duration::from_millis(500))).await;
    assert_eq!(accept(&mut consumer, 1).await, ["soon"]);
    assert!(started.elapsed() >= Duration::from_millis(498));
    let (status, partition) = (late.status().await.unwrap().status, queue.describe().await.unwrap().partitions[0]);
    assert_eq!((status.state, partition.delayed), (RecordState::Delayed, 1));
    assert_eq!(Some(status.due_ms.unwrap()), partition.next_due_ms);
    assert_eq!(queue.change_records(0, &[0], RecordAction::Reset).await.unwrap().changed, [0]);
    assert_eq!(accept(&mut consumer, 1).await, ["late"]);
}

#[tokio::test]
async fn an_expired_record_is_a_dead_letter_or_dropped() {
    let (_running, client, queue) = start(&[]).await;
    let dropping = open(&client, "dropping", &[("on_expiry", "drop")]).await;
    // `Queue::submit` rejects tasks that can only expire.
    let producer = client.producer().build().await.unwrap();
    let send = async |record: Record| producer.send(record).await.unwrap().await.unwrap();
    send(Record::to("orders").value("stale").expires_at(1_000_000_000_000)).await;
    submit(&queue, Record::task("fresh").expires_in(HOUR)).await;
    for queue in [&queue, &dropping] {
        assert_eq!(accept(&mut queue.consumer().build(), 1).await, ["fresh"]);
    }
    assert_eq!(letters(&queue, 1).await[0].cause, "expired");
    assert_eq!((total(&dropping, |it| it.expired).await, total(&dropping, |it| it.dead_letters).await), (1, 0));

    let short = open(&client, "short", &[("ttl_ms", "1s")]).await;
    send(Record::to("orders").value("due too late").deliver_in(Duration::from_millis(1500))).await;
    let _consumer = short.consumer().build();
    assert_eq!(letters(&short, 1).await[0].cause, "expired");
}

#[tokio::test]
async fn a_task_is_judged_by_the_current_configs_before_it_is_rejected() {
    let (_running, client, queue) = start(&[("ttl_ms", "1h")]).await;
    let task = |days: u32| queue.submit(Record::task("remind").deliver_in(HOUR * 24 * days));
    assert!(matches!(task(10).await, Err(QueueError::DelayBeyondTtl { ttl: HOUR, .. })));
    open(&client, "emails", &[("ttl_ms", "none")]).await;
    reaches(&task(10).await.unwrap(), RecordState::Delayed).await;
    assert!(matches!(task(30).await, Err(QueueError::DelayBeyondRetention { max, .. }) if max == HOUR * 24 * 14));
    open(&client, "emails", &[("retention_hold_ms", "30d")]).await;
    task(30).await.unwrap();
    until("both tasks are delayed", async || total(&queue, |it| it.delayed).await == 2).await;
}

#[tokio::test]
async fn an_action_on_a_duplicate_changes_its_original() {
    let (_running, _client, queue) = start(&[]).await;
    let original = submit(&queue, Record::task("a").message_id("m")).await;
    for _ in 0..2 {
        submit(&queue, Record::task("a").message_id("m")).await;
    }
    until("the duplicates are dropped", async || total(&queue, |it| it.duplicates).await == 2).await;
    for (action, state) in [
        (RecordAction::DeadLetter, RecordState::Dead),
        (RecordAction::Redrive, RecordState::Available),
        (RecordAction::Settle, RecordState::Done),
    ] {
        assert_eq!(queue.change_records(0, &[1, 2], action).await.unwrap().changed, [1, 2]);
        reaches(&original, state).await;
    }
    assert!(queue.change_records(0, &[1], RecordAction::Cancel).await.unwrap().changed.is_empty());
}

#[tokio::test]
async fn higher_priorities_are_delivered_first() {
    let (_running, _client, queue) = start(&[("priority", "true")]).await;
    for (value, priority) in [("low", 0), ("middle", 5), ("high", 200), ("middle too", 5)] {
        submit(&queue, Record::task(value).priority(priority)).await;
    }
    assert_eq!(accept(&mut queue.consumer().prefetch(1).build(), 4).await, ["high", "middle", "middle too", "low"]);
}

#[tokio::test]
async fn a_failing_record_blocks_only_its_key() {
    let (_running, _client, queue) = start(&[("order", "key")]).await;
    let first = submit(&queue, Record::task("a1").key("a")).await;
    let second = submit(&queue, Record::task("a2").key("a")).await;
    submit(&queue, Record::task("b1").key("b")).await;
    let mut consumer = queue.consumer().build();
    next(&mut consumer).await.retry_after(HOUR, "busy").await.unwrap();
    assert_eq!(accept(&mut consumer, 1).await, ["b1"]);
    reaches(&second, RecordState::Blocked).await;
    let status = first.status().await.unwrap().status;
    assert_eq!((status.to_string().as_str(), status.attempts, status.blocks), ("backoff (retry: busy)", 1, 1));
    queue.change_records(0, &[0], RecordAction::Reset).await.unwrap();
    assert_eq!(accept(&mut consumer, 2).await, ["a1", "a2"]);
}

#[tokio::test]
async fn duplicates_without_a_key_meet_in_one_partition_and_share_the_result() {
    let (_running, client) = Running::with_topic("orders", 3).await;
    let queue = open(&client, "emails", &[]).await;
    let producer = client.producer().partitioning(Partitioning::RoundRobin).build().await.unwrap();
    let (mut duplicates, mut partitions) = (Vec::new(), BTreeSet::new());
    for id in (0..10).map(|id| format!("id-{id}")) {
        let record = Record::to("orders").value(id.clone()).header("tidelog-message-id", id.clone());
        partitions.insert(producer.send(record).await.unwrap().await.unwrap().partition);
        duplicates.push((submit(&queue, Record::task("again").message_id(&id)).await, id));
    }
    tokio::spawn(queue.worker().run(|job| async move { Ok(job.value().to_vec()) }));
    for (duplicate, id) in duplicates {
        assert_eq!(duplicate.result(PATIENCE).await, Ok(Some(id.into())));
    }
    until("all duplicates are counted", async || total(&queue, |it| it.duplicates).await == 10).await;
    assert_eq!((partitions.len() > 1, total(&queue, |it| it.accepted).await), (true, 10));
}

#[tokio::test]
async fn the_rate_of_a_queue_limits_its_deliveries() {
    let (_running, client, queue) = start(&[("rate", "20")]).await;
    produce(&client, "orders", 0..12).await;
    let mut consumer = queue.consumer().build();
    accept(&mut consumer, 1).await;
    let started = Instant::now();
    accept(&mut consumer, 11).await;
    assert!(started.elapsed() >= Duration::from_millis(200), "{:?}", started.elapsed());
}
