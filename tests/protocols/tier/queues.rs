//! Queues whose backlog and history have left the brokers.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tidelog_amqp::wire::method::Method;
use tidelog_broker::tier::monitor::findings;
use tidelog_client::{Job, Queue, QueueConsumer, QueueStart, RecordAction, RecordSelection, RecordState};
use tidelog_testkit::memory_dir;

use super::cluster::{Cluster, number, record, value};
use super::readers::by_amqp;
use crate::amqp::client as amqp;
use crate::http::client::soon;
use crate::users::{PATIENCE, until};

async fn open(cluster: &Cluster, name: &str, key: &str, value: &str) -> Queue {
    cluster.native.queue(name).topic("t").start(QueueStart::Earliest).config(key, value).open().await.unwrap()
}

async fn next(consumer: &mut QueueConsumer) -> Job {
    soon("a job", consumer.next()).await.unwrap().unwrap()
}

async fn accept(consumer: &mut QueueConsumer, expected: u32) {
    let job = next(consumer).await;
    assert_eq!(number(job.value()), expected);
    job.accept().await.unwrap();
}

#[tokio::test]
async fn a_backlog_behind_a_failed_job_keeps_reasons_results_and_message_ids() {
    let mut cluster = Cluster::start(1).await;
    let queue = open(&cluster, "q", "reconnect_timeout_ms", "0").await;
    let failed = queue.submit(record(0)).await.unwrap();
    let done = queue.submit(record(1).message_id("once")).await.unwrap();
    let mut consumer = queue.consumer().build();
    next(&mut consumer).await.retry_after(Duration::from_secs(3600), "no paper").await.unwrap();
    next(&mut consumer).await.accept_with("result").await.unwrap();
    consumer.close().await;
    cluster.write(2..12).await;
    cluster.wait_until_cold().await;
    cluster.brokers.restart(1).await.unwrap();

    let status = failed.status().await.unwrap().status;
    assert_eq!((status.state, status.reason.as_deref()), (RecordState::Backoff, Some("no paper")));
    assert_eq!(done.result(PATIENCE).await, Ok(Some("result".into())));
    let duplicate = queue.submit(record(99).message_id("once")).await.unwrap();
    cluster.write(12..13).await;
    let mut consumer = queue.consumer().build();
    for expected in 2..13 {
        accept(&mut consumer, expected).await;
    }
    assert_eq!(duplicate.result(PATIENCE).await, Ok(Some("result".into())));

    queue.change_records(0, &[0], RecordAction::DeadLetter).await.unwrap();
    let dead = queue.dead_letters().await.unwrap();
    let letters = async || dead.list(RecordSelection::default(), 1).await.unwrap();
    until("the job is a dead letter", async || !letters().await.is_empty()).await;
    let letter = letters().await.remove(0);
    assert_eq!(letter.history[0].reason, "no paper");
    assert_eq!(number(&letter.record.value.unwrap()), 0);
}

/// If a cold record counted as appended when it is read, it would never be too old, and each ID would be a duplicate.
#[tokio::test]
async fn ttl_and_the_window_of_message_ids_count_from_the_append() {
    let cluster = Cluster::start(1).await;
    let has_expired =
        async |queue: &Queue| queue.describe().await.unwrap().partitions.iter().any(|it| it.dead_letters > 0);
    let witness = open(&cluster, "witness", "ttl_ms", "1s").await;
    witness.submit(record(0).message_id("id")).await.unwrap();
    until("the record is a second old", async || has_expired(&witness).await).await;
    cluster.wait_until_cold().await;

    let late = open(&cluster, "late", "ttl_ms", "1s").await;
    let mut consumer = late.consumer().build();
    tokio::select! {
        _ = next(&mut consumer) => panic!("an expired job was delivered"),
        () = until("the cold record expires", async || has_expired(&late).await) => {}
    }

    witness.submit(record(1).message_id("id")).await.unwrap();
    cluster.write(2..3).await;
    cluster.wait_until_cold().await;
    for (window, second) in [("900ms", 1), ("1h", 2)] {
        let queue = open(&cluster, window, "dedup_window_ms", window).await;
        let mut consumer = queue.consumer().build();
        accept(&mut consumer, 0).await;
        accept(&mut consumer, second).await;
    }
}

/// Regression: when the store was back, the backlog expired as soon as the worker was busy. A new leader did
/// not know of the outage.
#[tokio::test]
async fn an_outage_of_the_store_uses_up_no_time_to_live() {
    change_the_leader_without(|cluster| cluster.store.clone()).await;
}

/// Regression: the store passed the checks of the other brokers, so the new leader let the backlog expire.
#[tokio::test]
async fn reads_that_failed_only_on_the_previous_leader_use_up_no_time_to_live() {
    change_the_leader_without(|cluster| cluster.folder().join("0/data")).await;
}

/// Takes a folder away for longer than three jobs may live, and accepts them from another leader.
async fn change_the_leader_without(folder: fn(&Cluster) -> PathBuf) {
    let cluster = Cluster::start(3).await;
    cluster.write(0..3).await;
    let written = Instant::now();
    cluster.wait_until_cold().await;
    let aside = cluster.dir.path().join("unmounted");
    fs::rename(folder(&cluster), &aside).unwrap();
    let ttl = written.elapsed() + Duration::from_secs(8);
    let queue = open(&cluster, "q", "ttl_ms", &ttl.as_millis().to_string()).await;
    let mut consumer = queue.consumer().prefetch(1).build();
    tokio::select! {
        _ = consumer.next() => panic!("a job was delivered without the store"),
        () = until("the time to live is over", async || written.elapsed() > ttl) => {}
    }
    let leader = cluster.native.admin().transfer_leadership("t", 0, None).await.unwrap();
    let node = cluster.broker(leader.get()).node();
    until("the new leader meets the outage", async || !findings(node, &|_| String::new()).is_empty()).await;
    fs::rename(&aside, folder(&cluster)).unwrap();
    for expected in 0..3 {
        accept(&mut consumer, expected).await;
    }
}

/// Regression: the restart made the broker forget the outage, and the topic's limit ended the hold during it.
#[tokio::test]
async fn an_outage_that_ends_with_a_restart_uses_up_neither_time_to_live_nor_the_hold() {
    let cluster = Cluster::start(1).await;
    let began = Instant::now();
    cluster.write(0..3).await;
    outlast_an_outage(cluster, began).await;
}

/// Regression: delayed jobs did not count as a backlog in the store, so they expired at the restart.
#[tokio::test]
async fn delayed_jobs_outlast_an_outage_that_ends_with_a_restart() {
    let cluster = Cluster::start(1).await;
    let began = Instant::now();
    let delay = Duration::from_secs(6);
    let queue = open(&cluster, "q", "ttl_ms", "1h").await;
    let due_ms = cluster.broker(1).node().plane.now_ms() + i64::try_from(delay.as_millis()).unwrap();
    for number in 0..3 {
        queue.submit(record(number).deliver_at(due_ms)).await.unwrap();
    }
    let are_delayed = async || queue.describe().await.unwrap().partitions[0].delayed == 3;
    until("the queue has read the jobs", async || are_delayed().await || began.elapsed() > delay).await;
    outlast_an_outage(cluster, began).await;
}

/// Takes the store away for longer than the jobs 0 to 2 may live, restarts the broker with it, and accepts them.
async fn outlast_an_outage(mut cluster: Cluster, began: Instant) {
    cluster.wait_until_cold().await;
    let aside = cluster.dir.path().join("unmounted");
    fs::rename(&cluster.store, &aside).unwrap();
    // A start checks the store at once.
    cluster.brokers.restart(1).await.unwrap();
    let node = cluster.broker(1).node();
    until("the outage is noticed", async || !findings(node, &|_| String::new()).is_empty()).await;
    let noticed = Instant::now();
    let limit = began.elapsed() + Duration::from_secs(12);
    let limit_ms = limit.as_millis().to_string();
    let queue = open(&cluster, "q", "ttl_ms", &limit_ms).await;
    cluster.alter(&[("retention_ms", "1"), ("queue_hold_max_ms", &limit_ms)]).await.unwrap();
    // A new leader renews the records that have only just expired.
    while noticed.elapsed() < limit + Duration::from_secs(5) {
        let step = Instant::now();
        until("a second has passed", async || step.elapsed().as_secs() > 0).await;
        assert!(queue.describe().await.unwrap().partitions.iter().all(|it| it.missed == 0));
    }

    cluster.brokers.kill(1).unwrap();
    fs::rename(&aside, &cluster.store).unwrap();
    cluster.brokers.restart(1).await.unwrap();
    let mut consumer = queue.consumer().prefetch(1).build();
    for expected in 0..3 {
        accept(&mut consumer, expected).await;
    }
}

/// Regression: only a failed check of the store paused the hold, so the backlog became dead letters.
#[tokio::test]
async fn missing_objects_use_up_no_hold() {
    let cluster = Cluster::start(1).await;
    let began = Instant::now();
    cluster.write(0..3).await;
    cluster.wait_until_cold().await;
    let objects = cluster.folder().join("0/data");
    let aside = cluster.dir.path().join("aside");
    fs::rename(&objects, &aside).unwrap();
    // The hold lasts beyond the next check of the store.
    let hold = began.elapsed() + Duration::from_secs(17);
    let queue = open(&cluster, "q", "retention_hold_ms", &hold.as_millis().to_string()).await;
    cluster.alter(&[("retention_ms", "1")]).await.unwrap();
    let mut consumer = queue.consumer().prefetch(1).build();
    let early = tokio::time::timeout(hold + Duration::from_secs(3), consumer.next()).await;
    assert!(early.is_err(), "a job was delivered without its object");
    fs::rename(&aside, &objects).unwrap();
    for expected in 0..3 {
        accept(&mut consumer, expected).await;
    }
}

#[tokio::test]
async fn a_requeued_amqp_message_keeps_no_backlog_on_the_disk() {
    let mut cluster = Cluster::start_in(memory_dir(), 1, &[]).await;
    cluster.wait_for_stores(1).await;
    let mut client = amqp::Client::log_in(cluster.broker(1), "").await.unwrap();
    client.run(&[amqp::queue("t", "", &[])]).await;
    cluster.start_tiering().await.unwrap();
    client.publish("", "t", &value(0)).await;
    client.run(&[amqp::get("t")]).await;
    client.send(Method::Reject { tag: 1, requeue: true }).await;
    until("the message is back", async || client.count("t").await == Ok(1)).await;
    for number in 1..10 {
        client.publish("", "t", &value(number)).await;
    }
    assert_eq!(client.count("t").await, Ok(10));
    client.close().await;
    cluster.wait_until_cold().await;
    cluster.brokers.restart(1).await.unwrap();
    assert_eq!(by_amqp(cluster.broker(1), "t", 10).await, Vec::from_iter(0..10));
}
