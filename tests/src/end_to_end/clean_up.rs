//! The periodic clean-up of a broker: retention, compaction, and the state of idempotent producers.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs::{self, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;
use std::time::Duration;

use tidelog_client::{ConfigChange, NewTopic, Offset, Position, Record};
use tidelog_log::LogIdentity;
use tidelog_proto::ids::PartitionId;
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::time::{sleep, timeout};

use crate::running::{PATIENCE, Running, create, next, send};

/// Polls a condition, and returns whether it came true in time.
async fn eventually(mut holds: impl AsyncFnMut() -> bool) -> bool {
    let polled = async {
        while !holds().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, polled).await.is_ok()
}

/// Regression test: retention waited for the compaction of other topics. The runtime has one thread, which
/// blocking work must leave free.
#[tokio::test]
async fn retention_continues_while_a_compaction_is_stuck() {
    let running = Running::start(&[("cleanup_interval_ms", "100")]).await;
    let client = running.client().await;
    let keys = client.admin().create_topic(NewTopic::new("keys").config("segment_bytes", "1024")).await.unwrap();
    client.admin().create_topic(NewTopic::new("short").config("retention_ms", "1")).await.unwrap();
    send(&client, (0..4).map(|_| Record::to("keys").key("k").value(vec![b'x'; 600]))).await;

    // Opening a named pipe blocks until its other end is opened. Put one in place of the first segment.
    let log = LogIdentity { topic_id: keys.id.unwrap(), partition: PartitionId::new(0) };
    let segment = log.dir(&running.dir.path().join("data")).join("00000000000000000000-0.log");
    let (pipe, aside) = (running.dir.path().join("pipe"), running.dir.path().join("segment"));
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    fs::rename(&segment, &aside).unwrap();
    fs::hard_link(&pipe, &segment).unwrap();
    let compact = ConfigChange::Set { key: "cleanup_policy".into(), value: "compact".into() };
    client.admin().alter_topic_configs("keys", [compact]).await.unwrap();

    // Each deletion takes a run of retention. The first run releases the segments for compaction.
    let mut is_deleted = true;
    for end in (1..=4).map(Offset::new) {
        send(&client, [Record::to("short").value("x")]).await;
        let has_moved = async || client.admin().offset_range("short", 0).await.unwrap().log_start_offset == end;
        is_deleted = is_deleted && eventually(has_moved).await;
    }
    fs::rename(&aside, &segment).unwrap();
    // Opening without blocking (`O_NONBLOCK`) succeeds only if a reader waits at the pipe, and releases that reader.
    assert!(OpenOptions::new().write(true).custom_flags(0o4000).open(pipe).is_ok(), "the compaction was stuck");
    assert!(is_deleted);
}

/// Regression test: only each partition limited the state of its producers.
#[tokio::test]
async fn broker_keeps_the_states_of_all_partitions_within_its_limit() {
    let running = Running::start(&[("cleanup_interval_ms", "100"), ("producer_states_max", "100")]).await;
    let client = running.client().await;
    for (topic, producers) in [("calm", 3), ("flooded", 110)] {
        create(&client, topic, 1).await;
        futures_util::future::join_all((0..producers).map(|_| send(&client, [Record::to(topic).value("x")]))).await;
    }
    let metrics = running.broker.metrics();
    let is_bounded = || metrics().lines().any(|line| line == "tidelog_producer_states 100");
    assert!(eventually(async || is_bounded()).await, "{}", metrics());
    assert!(eventually(async || !metrics().contains("tidelog_producer_states_evicted_total 0")).await);
}

/// Regression test: the broker ran on without the task, and its shutdown then closed no log.
#[tokio::test]
async fn a_background_task_that_panics_ends_the_broker_with_an_error() {
    let (running, client) = Running::with_topic("t", 1).await;
    send(&client, [Record::to("t").value("x")]).await;
    spawn(TaskKind::Background(&running.broker.node().scope), "doomed", async { panic!("planted") });
    timeout(PATIENCE, running.broker.failed()).await.unwrap();
    let error = running.broker.stop().await.unwrap_err().to_string();
    assert!(error.contains("doomed") && error.ends_with("has panicked: planted"), "{error}");
}

#[tokio::test]
async fn deleted_records_and_the_offsets_of_a_deleted_topic_are_counted() {
    let running = Running::start(&[("cleanup_interval_ms", "100")]).await;
    let client = running.client().await;
    create(&client, "t", 1).await;
    send(&client, (0..3).map(|_| Record::to("t").value("x"))).await;
    let mut member = client.consumer().group("g").subscribe(["t"]).start(Position::Start).build().await.unwrap();
    next(&mut member).await;
    member.close().await.unwrap();
    let metrics = running.broker.metrics();
    client.admin().delete_records("t", 0, Offset::new(2)).await.unwrap();
    assert!(eventually(async || metrics().contains("reason=\"delete-records\"} 2\n")).await);
    client.admin().delete_topic("t").await.unwrap();
    assert!(eventually(async || metrics().contains("what=\"offset\",reason=\"topic-deleted\"} 1\n")).await);
}
