//! The worker pool whose jobs end in transactions.

use std::time::Duration;

use tidelog_client::{Failure, NewTopic, Record, RecordState, TransactionalWorkerError};
use tokio::time::timeout;

use super::steps::{committed, producer};
use crate::end_to_end::queues::steps::{letters, next, reaches, start, submit, total, until};
use crate::running::{PATIENCE, create};

#[tokio::test]
async fn each_job_has_all_its_results_once_or_a_dead_letter_with_the_reason() {
    let (_running, client, queue) = start(&[("attempts_max", "2"), ("backoff_ms", "10ms")]).await;
    client.admin().create_topic(NewTopic::new("out").config("cleanup_policy", "compact")).await.unwrap();
    let good = [submit(&queue, Record::task("plain")).await, submit(&queue, Record::task("flaky")).await];
    let bad = [("large", "batch_bytes_max"), ("keyless", "INVALID_RECORD"), ("panic", "planned")];
    for (value, _) in bad {
        submit(&queue, Record::task(value)).await;
    }
    let all_ended = async {
        letters(&queue, bad.len()).await;
        for task in &good {
            reaches(task, RecordState::Done).await;
        }
    };
    let worker = queue.worker().concurrency(4).transactional(producer(&client, "p").await);
    let ran = worker.add_producer(producer(&client, "q").await).run_until(all_ended, |job| async move {
        let mut results = vec![Record::to("out").key_from(job.value()).value_from(job.value())];
        match job.value() {
            b"flaky" if job.attempt() == 1 => return Err(Failure::retry("not yet")),
            b"large" => results.push(Record::to("out").key("k").value(vec![0; 2 << 20])),
            b"keyless" => results.push(Record::to("out")),
            b"panic" => panic!("planned"),
            _ => {}
        }
        Ok(results)
    });
    ran.await.unwrap();
    let results = committed(&client, "out").await;
    assert!(results == "plain flaky" || results == "flaky plain", "{results}");
    let letters = letters(&queue, bad.len()).await;
    for (value, reason) in bad {
        let letter = letters.iter().find(|it| it.record.value == Some(value.into())).unwrap();
        assert!(letter.attempts == 2 && letter.reason.contains(reason), "{letter:?}");
    }
}

#[tokio::test]
async fn a_fenced_worker_stops_and_costs_its_job_no_attempt() {
    let (_running, client, queue) = start(&[]).await;
    create(&client, "out", 1).await;
    let worker = queue.worker().transactional(producer(&client, "p").await);
    let _successor = producer(&client, "p").await;
    submit(&queue, Record::task("job")).await;
    let running = tokio::spawn(worker.run(|_| async { Ok([Record::to("out").value("fenced")]) }));
    let error = timeout(PATIENCE, running).await.unwrap().unwrap().unwrap_err();
    assert!(matches!(&error, TransactionalWorkerError::Producer(error) if error.is_fenced()), "{error}");
    assert_eq!(next(&mut queue.consumer().build()).await.attempt(), 1);
    assert_eq!(committed(&client, "out").await, "");
}

/// Regression: the worker waited for the delivery timeout, and committed no other job meanwhile.
#[tokio::test]
async fn a_result_for_a_full_queue_fails_with_the_timeout_of_its_transaction() {
    let (_running, client, queue) = start(&[("attempts_max", "1")]).await;
    create(&client, "out", 1).await;
    let full = client.queue("full").topic("out").config("length_max", "1").config("on_overflow", "refuse");
    let full = full.open().await.unwrap();
    submit(&full, Record::task("waiting")).await;
    until("the queue is full", async || total(&full, |it| it.is_full.into()).await == 1).await;
    submit(&queue, Record::task("job")).await;

    let producer = client.producer().delivery_timeout(2 * PATIENCE).transactional("p").timeout(Duration::from_secs(1));
    let worker = queue.worker().transactional(producer.build().await.unwrap());
    let has_failed = async {
        let letter = letters(&queue, 1).await.remove(0);
        assert!(letter.reason.contains("timeout"), "{letter:?}");
    };
    worker.run_until(has_failed, |_| async { Ok([Record::to("out").value("refused")]) }).await.unwrap();
}
