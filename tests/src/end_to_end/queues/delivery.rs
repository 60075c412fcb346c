//! Deliveries, outcomes, locks and batches.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidelog_client::{Client, ErrorCode, Interruption, Position, Record, RecordState, SettleError};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::steps::{HOUR, accept, letters, next, number, produce, reaches, start, state, submit, total, until};
use crate::running::{PATIENCE, Running, create, read_all};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_record_is_delivered_to_one_member_until_it_is_accepted() {
    let running = Running::start(&[]).await;
    let client = running.client().await;
    create(&client, "orders", 3).await;
    produce(&client, "orders", 0..10).await;
    let queue = client.queue("emails").topic("orders").open().await.expect("the queue is created");
    produce(&client, "orders", 10..110).await;

    let mut consumers = [queue.consumer().prefetch(8).build(), queue.consumer().prefetch(8).build()];
    let mut seen = BTreeSet::new();
    while seen.len() < 100 {
        let [a, b] = &mut consumers;
        let next = async {
            tokio::select! {
                job = a.next() => job,
                job = b.next() => job,
            }
        };
        let job = timeout(PATIENCE, next).await.expect("records are left").expect("open").expect("the queue delivers");
        assert_eq!(job.attempt(), 1);
        assert_eq!(job.record().headers.iter().next().map(|header| header.key), Some("n"));
        assert!(seen.insert(number(job.record().value.as_deref())), "delivered once");
        job.accept().await.expect("the lock is valid");
    }
    assert_eq!(seen, (10..110).collect(), "a new queue starts with the next record");
    for consumer in consumers {
        consumer.close().await;
    }
    let described = queue.describe().await.expect("the leaders respond");
    let left = described.partitions.iter().map(|it| it.undelivered + it.available + it.acquired + it.backoff);
    assert_eq!((described.partitions.len(), left.sum::<u64>()), (3, 0));
    assert!(described.members.is_empty());
    let read = read_all(&client, "orders", 3).await;
    assert_eq!(read.values().map(Vec::len).sum::<usize>(), 110, "other readers see every record");
}

#[tokio::test]
async fn a_retry_counts_as_an_attempt_and_a_release_only_as_a_delivery() {
    let (_running, _client, queue) = start(&[]).await;
    let task = submit(&queue, Record::task("a")).await;
    let mut consumer = queue.consumer().build();
    let first_lock = next(&mut consumer).await.lock_id();
    next(&mut consumer).await.release().await.unwrap();
    let job = next(&mut consumer).await;
    assert_eq!((job.attempt(), job.delivery_count(), job.lock_id() > first_lock), (1, 3, true));
    let failed = Instant::now();
    job.retry_after(Duration::from_millis(100), "busy").await.unwrap();
    let job = next(&mut consumer).await;
    assert!(failed.elapsed() >= Duration::from_millis(98));
    assert_eq!((job.attempt(), job.delivery_count()), (2, 4));
    job.accept_nowait();
    drop(consumer);
    reaches(&task, RecordState::Done).await;
}

#[tokio::test]
async fn only_locks_that_are_not_renewed_expire() {
    let (_running, client, queue) = start(&[("lock_ms", "2s"), ("backoff_ms", "10m")]).await;
    produce(&client, "orders", 0..3).await;
    let mut automatic = queue.consumer().prefetch(1).build();
    let kept = next(&mut automatic).await;
    let mut manual = queue.consumer().auto_renew(false).build();
    let (renewed, neglected) = (next(&mut manual).await, next(&mut manual).await);
    until("the lock expires", async || {
        renewed.renew().await.unwrap();
        neglected.interruption() == Some(Interruption::Revoked)
    })
    .await;
    until("the failure is committed", async || total(&queue, |it| it.backoff).await == 1).await;
    assert_eq!((kept.interruption(), renewed.interruption()), (None, None));
    let Err(SettleError::Refused(error)) = neglected.renew().await else { panic!("an expired lock is renewed") };
    assert_eq!(error.code, Some(ErrorCode::InvalidRecordState));
    // Accepting `neglected` succeeds although its lock has expired, because the record has not been delivered again.
    for job in [kept, renewed, neglected] {
        job.accept().await.unwrap();
    }
    assert_eq!(total(&queue, |it| it.accepted).await, 3);
}

#[tokio::test]
async fn revoked_and_cancelled_records_leave_the_prefetch_unseen() {
    let (_running, client, queue) = start(&[]).await;
    produce(&client, "orders", 0..3).await;
    let mut consumer = queue.consumer().build();
    let running = next(&mut consumer).await;
    let task = submit(&queue, Record::task("cancelled")).await;
    reaches(&task, RecordState::Acquired).await;
    assert!(task.cancel().await.unwrap());
    reaches(&task, RecordState::Cancelled).await;
    queue.seek(Position::End).await.unwrap();
    assert_eq!(timeout(PATIENCE, running.interrupted()).await, Ok(Interruption::Revoked));
    submit(&queue, Record::task("new")).await;
    assert_eq!(accept(&mut consumer, 1).await, ["new"]);
}

#[tokio::test]
async fn a_batch_is_settled_together_except_for_the_jobs_taken_out() {
    let (_running, client, queue) = start(&[("backoff_ms", "0")]).await;
    produce(&client, "orders", 0..12).await;
    let mut consumer = queue.consumer().prefetch(10).build();
    let mut batch = consumer.next_batch(500, HOUR).await.unwrap();
    assert_eq!(batch.len(), 10, "a full prefetch ends the wait");
    batch.take(3).reject("duplicate").await.unwrap();
    batch.accept().await.unwrap();
    assert_eq!(total(&queue, |it| it.accepted).await, 9);
    assert!(timeout(Duration::from_millis(20), consumer.next_batch(3, HOUR)).await.is_err());
    consumer.next_batch(2, HOUR).await.unwrap().retry("busy").await.unwrap();
    let batch = consumer.next_batch(2, HOUR).await.unwrap();
    assert!(batch.iter().all(|job| job.attempt() == 2));
    batch.reject("still busy").await.unwrap();
    assert_eq!(letters(&queue, 3).await[0].record.value.as_deref(), Some(&b"3"[..]));
    submit(&queue, Record::task("alone")).await;
    assert_eq!(consumer.next_batch(3, Duration::from_millis(5)).await.unwrap().len(), 1);
}

#[tokio::test]
async fn the_size_limit_holds_records_back_and_close_releases_the_rest() {
    let (_running, _client, queue) = start(&[]).await;
    submit(&queue, Record::task(vec![0; 2000])).await;
    let second = submit(&queue, Record::task("second")).await;
    let mut consumer = queue.consumer().prefetch_bytes(1000).build();
    let first = next(&mut consumer).await;
    assert_eq!(state(&second).await, RecordState::Available);
    first.accept().await.unwrap();
    let abandoned = next(&mut consumer).await;
    consumer.close().await;
    assert_eq!(abandoned.interruption(), Some(Interruption::Revoked));
    assert_eq!(abandoned.accept().await, Err(SettleError::Closed));
    assert_eq!(next(&mut queue.consumer().build()).await.attempt(), 1);
}

#[tokio::test]
async fn a_client_has_more_consumers_than_a_connection_has_calls() {
    let (_running, client, queue) = start(&[]).await;
    produce(&client, "orders", 0..150).await;
    let mut consumers: Vec<_> = (0..150).map(|_| queue.consumer().prefetch(1).build()).collect();
    let jobs = futures_util::future::join_all(consumers.iter_mut().map(next)).await;
    assert_eq!(jobs.iter().map(|job| job.record().offset).collect::<BTreeSet<_>>().len(), 150);
}

#[tokio::test]
async fn a_silently_broken_connection_is_replaced_without_losing_the_lock() {
    let (running, _client, queue) = start(&[]).await;
    let freeze = watch::Sender::new(());
    let freezes = freeze.clone();
    let client = Client::builder(running.broker.address().to_string()).connect_by(move |address| {
        let mut frozen = freezes.subscribe();
        async move {
            let (mut socket, (near, mut far)) = (TcpStream::connect(address).await?, tokio::io::duplex(65_536));
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = frozen.changed() => std::future::pending().await,
                    _ = tokio::io::copy_bidirectional(&mut socket, &mut far) => {}
                }
            });
            Ok(near)
        }
    });
    let client = client.keep_alive_interval(Duration::from_millis(200)).connect().await.unwrap();
    let task = submit(&queue, Record::task("a")).await;
    let mut consumer = client.queue("emails").open().await.unwrap().consumer().build();
    let job = next(&mut consumer).await;
    freeze.send_replace(());
    assert_eq!(timeout(PATIENCE, job.accept()).await, Ok(Ok(())));
    assert_eq!(state(&task).await, RecordState::Done);
}
