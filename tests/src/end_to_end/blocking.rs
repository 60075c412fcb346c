//! Applications that block their runtime, as a synchronous database driver does.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_client::{
    AutoCommit, Client, ClientBuilder, ConsumerBuilder, JobContext, NewTopic, Position, Record, RecordRef,
};
use tokio::runtime::Builder;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::{JoinHandle, spawn_blocking};

use super::queues::steps::{self, until};
use super::warnings::Warnings;
use crate::running::{Running, next, send};

/// Longer than the default session, and than the locks of these tests.
const LONG: Duration = Duration::from_secs(15);

/// Runs an application on one thread of its own, so that it does not block the broker.
fn application<T: Send + 'static>(
    builder: ClientBuilder,
    warnings: &Warnings,
    main: impl AsyncFnOnce(Client) -> T + Send + 'static,
) -> JoinHandle<T> {
    let warnings = warnings.clone();
    spawn_blocking(move || {
        let _collecting = warnings.collect();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { main(builder.connect().await.unwrap()).await })
    })
}

fn builder(running: &Running) -> ClientBuilder {
    Client::builder(running.broker.address().to_string())
}

fn member(client: &Client, group: &str) -> ConsumerBuilder {
    client.consumer().group(group).subscribe(["orders"]).start(Position::Start)
}

#[expect(clippy::disallowed_methods, reason = "blocking the runtime is what these tests are about")]
fn block(duration: Duration) {
    std::thread::sleep(duration);
}

/// Regression: heartbeats and renewals ran on the application's runtime, so the records were delivered again.
#[tokio::test]
async fn sessions_locks_and_transactions_outlast_a_blocked_runtime() {
    let (running, client, _queue) = steps::start(&[("lock_ms", "9000")]).await;
    client.admin().create_topic(NewTopic::new("results")).await.unwrap();
    send(&client, [Record::to("orders"), Record::to("orders")]).await;
    let warnings = Warnings::default();

    let worker = application(builder(&running), &warnings, async |client| {
        let offsets = Mutex::new(Vec::new());
        let both_ran = until("two records have run", async || offsets.lock().len() == 2);
        let handle = |record: tidelog_client::ConsumedRecord| {
            offsets.lock().push(record.offset.get());
            async move {
                if record.offset.get() == 0 {
                    block(LONG);
                }
                Ok::<_, Infallible>(())
            }
        };
        member(&client, "worker").worker().run_until(both_ran, handle).await.unwrap();
        offsets.into_inner()
    });
    let transactional = application(builder(&running), &warnings, async |client| {
        let mut consumer = member(&client, "copy").auto_commit(AutoCommit::Off, LONG).build().await.unwrap();
        let mut producer = client.producer().transactional("copy").build().await.unwrap();
        next(&mut consumer).await;
        let transaction = producer.begin_with_offsets(&consumer).await.unwrap();
        transaction.send(Record::to("results")).await.unwrap();
        block(LONG);
        transaction.commit().await.unwrap();
        next(&mut consumer).await.offset.get()
    });
    let queue_member = application(builder(&running), &warnings, async |client| {
        let mut consumer = client.queue("emails").open().await.unwrap().consumer().build();
        let job = steps::next(&mut consumer).await;
        block(LONG);
        job.accept().await.unwrap();
        steps::accept(&mut consumer, 1).await;
    });

    assert_eq!(worker.await.unwrap(), [0, 1]);
    assert_eq!(transactional.await.unwrap(), 1);
    queue_member.await.unwrap();
    assert!(!warnings.text().contains("lost"), "{}", warnings.text());
}

#[tokio::test]
async fn a_deadlocked_application_loses_its_partitions_and_locks_and_recovers() {
    let (running, client, queue) = steps::start(&[("lock_ms", "2000")]).await;
    send(&client, [Record::to("orders")]).await;
    let warnings = Warnings::default();
    let (holds_both, is_holding) = oneshot::channel();
    let (unlock, deadlock) = sync_channel(1);
    let builder = builder(&running).stall_timeout(Duration::from_secs(1));
    let deadlocked = application(builder, &warnings, async move |client| {
        let mut consumer = member(&client, "g").session_timeout(Duration::from_secs(4)).build().await.unwrap();
        let mut jobs = client.queue("emails").open().await.unwrap().consumer().prefetch(1).build();
        let job = steps::next(&mut jobs).await;
        next(&mut consumer).await;
        consumer.pause("orders", 0).unwrap();
        holds_both.send(()).unwrap();
        deadlock.recv().unwrap();

        job.accept().await.unwrap_err();
        until("the partition is back", async || consumer.state().to_string() == "reading").await;
        assert_eq!(consumer.high_watermark("orders", 0), Ok(None), "the partition is still paused");
        consumer.resume("orders", 0).unwrap();
        assert_eq!(next(&mut consumer).await.offset.get(), 1);
        assert_eq!(steps::accept(&mut jobs, 1).await, ["later"]);
    });
    is_holding.await.unwrap();

    let mut successor = member(&client, "g").build().await.unwrap();
    assert_eq!(next(&mut successor).await.offset.get(), 0);
    successor.close().await.unwrap();
    let mut other_worker = queue.consumer().build();
    steps::accept(&mut other_worker, 1).await;
    other_worker.close().await;
    for warning in ["runtime is blocked", "group session lost", "locks lost"] {
        warnings.wait_for(warning).await;
    }

    send(&client, [Record::to("orders").value("later")]).await;
    unlock.send(()).unwrap();
    deadlocked.await.unwrap();
}

/// Regression: all spawned handlers ran before the worker saw its shutdown or committed a record.
#[tokio::test]
async fn handlers_that_wait_for_a_thread_do_not_begin_after_a_shutdown() {
    let (running, client) = Running::with_topic("orders", 1).await;
    let producer = client.producer().build().await.unwrap();
    producer.send_all("orders", &[RecordRef::new(); 8]).await.unwrap().await.unwrap();
    let begun = application(builder(&running), &Warnings::default(), async |client| {
        let begun = Arc::new(watch::Sender::new(0));
        let mut seen = begun.subscribe();
        let shutdown = async { drop(seen.wait_for(|count| *count > 0).await) };
        let handle = |_| {
            let begun = Arc::clone(&begun);
            async move {
                begun.send_modify(|count| *count += 1);
                block(Duration::from_secs(1));
                Ok::<_, Infallible>(())
            }
        };
        member(&client, "g").worker().concurrency(8).run_until(shutdown, handle).await.unwrap();
        *begun.borrow()
    });
    assert_eq!(begun.await.unwrap(), 1);
}

/// Regression: the next handler blocked the open transaction of a job until its timeout, which failed the job.
#[tokio::test]
async fn a_transaction_of_a_worker_commits_while_the_next_handler_blocks() {
    let (running, client, _queue) = steps::start(&[]).await;
    client.admin().create_topic(NewTopic::new("results")).await.unwrap();
    send(&client, [Record::to("orders"), Record::to("orders")]).await;
    let (unblock, blocked) = sync_channel(1);
    let (stop, stopped) = oneshot::channel();
    let worker = application(builder(&running), &Warnings::default(), async move |client| {
        let producer = client.producer().transactional("w").build().await.unwrap();
        let worker = client.queue("emails").open().await.unwrap().worker().concurrency(2).transactional(producer);
        let second_has_begun = Arc::new(Notify::new());
        let first_has_ended = Arc::new(Notify::new());
        let blocked = Arc::new(Mutex::new(blocked));
        let handle = |job: JobContext| {
            let second_has_begun = Arc::clone(&second_has_begun);
            let first_has_ended = Arc::clone(&first_has_ended);
            let blocked = Arc::clone(&blocked);
            async move {
                if job.record().offset.get() == 0 {
                    second_has_begun.notified().await;
                    first_has_ended.notify_one();
                } else {
                    second_has_begun.notify_one();
                    first_has_ended.notified().await;
                    blocked.lock().recv().unwrap();
                }
                Ok([Record::to("results")])
            }
        };
        worker.run_until(async { stopped.await.unwrap() }, handle).await.unwrap();
    });
    let mut results = client.consumer().follow("results", Position::Start).build().await.unwrap();
    next(&mut results).await;
    unblock.send(()).unwrap();
    next(&mut results).await;
    stop.send(()).unwrap();
    worker.await.unwrap();
}

/// Regression: a queue's worker ran all its spawned handlers before it saw the shutdown.
#[tokio::test]
async fn jobs_that_wait_for_a_thread_are_released_at_a_shutdown() {
    let (running, client, queue) = steps::start(&[]).await;
    let producer = client.producer().build().await.unwrap();
    producer.send_all("orders", &[RecordRef::new().value("v"); 8]).await.unwrap().await.unwrap();
    let begun = application(builder(&running), &Warnings::default(), async |client| {
        let begun = Arc::new(watch::Sender::new(0));
        let mut seen = begun.subscribe();
        let shutdown = async { drop(seen.wait_for(|count| *count > 0).await) };
        let handle = |_| {
            let begun = Arc::clone(&begun);
            async move {
                begun.send_modify(|count| *count += 1);
                block(Duration::from_secs(1));
                Ok(())
            }
        };
        let worker = client.queue("emails").open().await.unwrap().worker();
        worker.concurrency(8).run_until(shutdown, handle).await.unwrap();
        *begun.borrow()
    });
    assert_eq!(begun.await.unwrap(), 1);
    steps::accept(&mut queue.consumer().build(), 7).await;
}
