//! Applications that say where each partition starts.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_client::{AssignedPartition, Client, ConsumerBuilder, ConsumerState, Offset, Position, Record};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::queues::steps::until;
use crate::running::{PATIENCE, Running, next, send};

/// Starts a broker with five records in each of two partitions.
async fn start() -> (Running, Client) {
    let (running, client) = Running::with_topic("t", 2).await;
    send(&client, (0..10).map(|number| Record::to("t").partition(number % 2))).await;
    (running, client)
}

fn member(client: &Client) -> ConsumerBuilder {
    client.consumer().group("g").subscribe(["t"]).start(Position::Start)
}

fn at(offset: u64) -> Option<Position> {
    Some(Position::Offset(Offset::new(offset)))
}

#[tokio::test]
async fn each_partition_starts_where_the_hook_says_with_and_without_a_group() {
    let (_running, client) = start().await;
    for builder in [member(&client), client.consumer().follow("t", Position::Start)] {
        let hook = async |it: AssignedPartition| io::Result::Ok(at(4).filter(|_| it.partition.get() == 1));
        let mut consumer = builder.start_with(hook).build().await.unwrap();
        let mut read = Vec::new();
        for _ in 0..6 {
            let record = next(&mut consumer).await;
            read.push((record.partition.get(), record.offset.get()));
        }
        read.sort_unstable();
        assert_eq!(read, [(0, 0), (0, 1), (0, 2), (0, 3), (0, 4), (1, 4)]);
        consumer.close().await.unwrap();
    }
}

#[tokio::test]
async fn the_hook_is_asked_again_for_a_partition_that_is_taken_over() {
    let (_running, client) = start().await;
    let mut first = member(&client).build().await.unwrap();
    next(&mut first).await;
    let mut second = member(&client).start_with(async |_| io::Result::Ok(at(4))).build().await.unwrap();
    first.close().await.unwrap();
    let records = [next(&mut second).await, next(&mut second).await];
    assert_ne!(records[0].partition, records[1].partition);
    assert!(records.iter().all(|record| record.offset.get() == 4));
}

#[tokio::test]
async fn a_failed_hook_or_an_offset_beyond_the_end_stops_a_worker_and_commits_nothing() {
    let (_running, client) = start().await;
    let unreachable = async |_| -> Result<(), Infallible> { panic!("no record may run") };
    let failing = member(&client).start_with(async |_| Err("the database is down")).worker();
    let error = timeout(PATIENCE, failing.run(unreachable)).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("start_with has failed: the database is down"), "{error}");

    let stale = member(&client).start_with(async |_| io::Result::Ok(at(500))).worker();
    let error = timeout(PATIENCE, stale.run(unreachable)).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("offset 500 is out of range"), "{error}");
    let mut successor = member(&client).build().await.unwrap();
    for _ in 0..10 {
        next(&mut successor).await;
    }
}

#[tokio::test]
async fn a_worker_is_ready_after_its_hooks_and_keeps_the_order_of_partitions() {
    let (_running, client) = start().await;
    let answers = Arc::new(Semaphore::new(0));
    let waiting = Arc::clone(&answers);
    let hook = move |_| {
        let answers = Arc::clone(&waiting);
        async move { answers.acquire().await.map(|_| at(1)) }
    };
    let worker = member(&client).start_with(hook).worker().concurrency(8).order_by_partition();
    let status = worker.status();
    let next_offsets = Arc::new(Mutex::new([1, 1]));
    let stored = Arc::clone(&next_offsets);
    let (stop, stopped) = oneshot::channel();
    let running = tokio::spawn(worker.run_until(async { stopped.await.unwrap() }, move |record| {
        let partition = record.partition.get() as usize;
        assert_eq!(stored.lock()[partition], record.offset.get());
        let stored = Arc::clone(&stored);
        async move {
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            stored.lock()[partition] += 1;
            Ok::<_, Infallible>(())
        }
    }));
    let has_joined = async || client.admin().describe_group("g").await.is_ok_and(|it| it.members.len() == 1);
    until("the worker has joined", has_joined).await;
    until("it waits for its hooks", async || status.state() == ConsumerState::Starting).await;
    assert!(!status.is_ready());

    answers.add_permits(2);
    until("all records are stored", async || *next_offsets.lock() == [5, 5]).await;
    until("the worker is ready", async || status.is_ready()).await;
    stop.send(()).unwrap();
    running.await.unwrap().unwrap();
    assert_eq!(status.state(), ConsumerState::Ended);
    assert!(!status.is_ready());
}
