//! Worker pools, and tasks with results.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tidelog_client::{Failure, Interruption, JobContext, QueueError, Record, RecordState};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::steps::{HOUR, next, produce, reaches, start, state, submit, total, until};
use crate::running::PATIENCE;

async fn double(job: JobContext) -> Result<String, Failure> {
    Ok((job.json::<u32>()? * 2).to_string())
}

#[tokio::test]
async fn any_client_receives_the_result_or_the_failure_of_a_task() {
    let (running, _client, queue) = start(&[]).await;
    let task = submit(&queue, Record::task("21")).await;
    assert_eq!(task.wait(Duration::from_millis(20)).await.unwrap().status.state, RecordState::Available);
    let unanswered = queue.request(Record::task("1"), Duration::ZERO).await;
    let Err(QueueError::TaskTimedOut { id, .. }) = unanswered else { panic!("{unanswered:?}") };
    assert_eq!(state(&queue.task(&id).unwrap()).await, RecordState::Cancelled);

    tokio::spawn(queue.worker().run(double));
    let elsewhere = running.client().await.queue("emails").open().await.unwrap();
    let same = elsewhere.task(&"emails/0/0".parse().unwrap()).unwrap();
    assert_eq!(same.result(Duration::MAX).await, Ok(Some("42".into())));
    assert!(!same.cancel().await.unwrap());
    let failed = queue.request(Record::task("x"), PATIENCE).await.unwrap_err().to_string();
    assert!(failed.starts_with("task emails/0/2 is dead (rejected: invalid JSON value"), "{failed}");
}

#[tokio::test]
async fn more_waiting_requests_than_a_connection_has_calls_leave_room_for_their_worker() {
    let (_running, _client, queue) = start(&[]).await;
    let requests = (0..200).map(|number| {
        let queue = queue.clone();
        tokio::spawn(async move { queue.request(Record::task(format!("{number}")), PATIENCE).await })
    });
    let requests: Vec<_> = requests.collect();
    until("all requests are stored", async || total(&queue, |it| it.end_offset).await == 200).await;
    tokio::spawn(queue.worker().concurrency(16).run(double));
    for (number, reply) in join_all(requests).await.into_iter().enumerate() {
        assert_eq!(reply.unwrap(), Ok((number * 2).to_string().into()));
    }
}

#[tokio::test]
async fn a_cancellation_aborts_the_handler_unless_it_stops_by_itself() {
    let (_running, _client, queue) = start(&[]).await;
    for (aborts, expected) in [(true, RecordState::Cancelled), (false, RecordState::Done)] {
        let (report, mut started) = mpsc::channel(1);
        let task = submit(&queue, Record::task("a")).await;
        let cancel = async {
            started.recv().await;
            assert!(task.cancel().await.unwrap());
        };
        let handle = |job: JobContext| {
            report.try_send(()).unwrap();
            async move {
                assert_eq!(job.interrupted().await, Interruption::Cancelled);
                tokio::time::sleep(if aborts { HOUR } else { Duration::from_millis(1) }).await;
                Ok(())
            }
        };
        queue.worker().abort_interrupted(aborts).run_until(cancel, handle).await.unwrap();
        assert_eq!(state(&task).await, expected);
    }
}

#[tokio::test]
async fn a_shutdown_releases_prefetched_records_and_finishes_the_running_ones() {
    let (_running, client, queue) = start(&[]).await;
    produce(&client, "orders", 0..10).await;
    let (gate, (report, mut started)) = (Arc::new(Semaphore::new(0)), mpsc::channel(10));
    let ((stop, stopped), shared, began) = (oneshot::channel::<()>(), Arc::clone(&gate), Instant::now());
    let worker = queue.worker().concurrency(3).prefetch(6).rate(20.0);
    let worker = tokio::spawn(worker.run_until(async { drop(stopped.await) }, move |_| {
        let gate = Arc::clone(&shared);
        report.try_send(()).unwrap();
        async move { Ok(gate.acquire().await.map(drop)?) }
    }));
    for _ in 0..3 {
        started.recv().await;
    }
    assert!(began.elapsed() >= Duration::from_millis(90), "the rate holds");
    until("the prefetch is full", async || total(&queue, |it| it.acquired).await == 6).await;
    drop(stop);
    until("only running records are held", async || total(&queue, |it| it.acquired).await == 3).await;
    gate.add_permits(1);
    worker.await.unwrap().unwrap();
    assert_eq!((started.recv().await, total(&queue, |it| it.accepted).await), (None, 3));
}

#[tokio::test]
async fn a_worker_survives_a_hung_handler_and_a_panic_before_the_future() {
    let (_running, _client, queue) = start(&[("lock_ms", "1s"), ("lock_max_ms", "1s"), ("attempts_max", "1")]).await;
    let hung = submit(&queue, Record::task("hang")).await;
    tokio::spawn(queue.worker().run(|job| {
        assert_ne!(job.value(), b"panic");
        async move { if job.value() == b"hang" { std::future::pending().await } else { double(job).await } }
    }));
    assert_eq!(hung.wait(PATIENCE).await.unwrap().status.cause.as_deref(), Some("timeout"));
    reaches(&submit(&queue, Record::task("panic")).await, RecordState::Dead).await;
    assert_eq!(queue.request(Record::task("2"), PATIENCE).await, Ok("4".into()));
}

/// Regression test: the worker reported a clean shutdown although its accept was never stored.
#[tokio::test]
async fn a_shutdown_fails_if_outcomes_are_not_confirmed() {
    let (running, _client, queue) = start(&[]).await;
    submit(&queue, Record::task("a")).await;
    let ((report, mut started), may_end) = (mpsc::channel(1), Arc::new(Semaphore::new(0)));
    let outage = async {
        started.recv().await;
        running.stop().await;
        may_end.add_permits(1);
    };
    let handle = |_| {
        report.try_send(()).unwrap();
        let may_end = Arc::clone(&may_end);
        async move { may_end.acquire().await.map(drop).map_err(Failure::retry) }
    };
    let ended = queue.worker().run_until(outage, handle).await;
    assert!(matches!(ended, Err(QueueError::Unconfirmed { count: 1, .. })), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_is_interrupted_if_no_renewal_is_confirmed_for_as_long_as_its_lock_lasts() {
    let (running, _client, queue) = start(&[("lock_ms", "2s")]).await;
    submit(&queue, Record::task("long")).await;
    let mut consumer = queue.consumer().build();
    let job = next(&mut consumer).await;
    running.stop().await;
    assert_eq!(timeout(PATIENCE, job.interrupted()).await, Ok(tidelog_client::Interruption::Revoked));
}

#[tokio::test]
async fn a_handler_may_bail_and_its_failures_keep_their_kind() {
    let (_running, _client, queue) = start(&[("attempts_max", "2"), ("backoff_ms", "1")]).await;
    let bailing = submit(&queue, Record::task("0")).await;
    let unreadable = submit(&queue, Record::task("not JSON")).await;
    let runs = std::sync::atomic::AtomicUsize::new(0);
    let handle = |job: JobContext| {
        runs.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        async move {
            if job.json::<u32>()? == 0 {
                anyhow::bail!("the amount is 0");
            }
            Ok(())
        }
    };
    let both_are_dead = async {
        reaches(&bailing, RecordState::Dead).await;
        reaches(&unreadable, RecordState::Dead).await;
    };
    queue.worker().run_anyhow_until(both_are_dead, handle).await.unwrap();
    assert_eq!(runs.into_inner(), 3, "only the first job is retried");
}
