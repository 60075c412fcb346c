//! Queues and transactions: committed reads, and accepts.

use tidelog_client::{Record, RecordState};

use super::steps::{begin, committed, producer, record};
use crate::end_to_end::queues::steps::{accept, letters, next, open, reaches, start, state, submit, total};
use crate::running::{PATIENCE, create};

#[tokio::test]
async fn a_queue_delivers_no_open_or_aborted_record() {
    let (_running, client, queue) = start(&[]).await;
    let (mut producer, mut consumer) = (producer(&client, "p").await, queue.consumer().build());
    let order = |value| record("orders", 0, value).message_id("same");
    let transaction = begin(&mut producer, [order("aborted")]).await;
    submit(&queue, Record::task("behind")).await;
    assert_eq!([total(&queue, |it| it.unread).await, total(&queue, |it| it.end_offset + it.acquired).await], [2, 0]);
    let later = open(&client, "later", &[]).await;
    transaction.abort().await.unwrap();

    // The aborted record has not used up its message ID.
    begin(&mut producer, [order("again")]).await.commit().await.unwrap();
    assert_eq!(accept(&mut consumer, 2).await, ["behind", "again"]);
    assert_eq!(accept(&mut later.consumer().build(), 2).await, ["behind", "again"]);
    let status = queue.task(&"emails/0/0".parse().unwrap()).unwrap().wait(PATIENCE).await.unwrap().status;
    assert_eq!((status.state, status.cause.as_deref()), (RecordState::Dropped, Some("aborted")));
}

/// The transaction waited for room in the queue, and the queue for the end of the transaction.
#[tokio::test]
async fn a_full_queue_takes_the_rest_of_an_open_transaction() {
    let (_running, client, queue) = start(&[("length_max", "2"), ("on_overflow", "refuse")]).await;
    let (mut producer, values) = (producer(&client, "p").await, ["a", "b", "c", "d"]);
    let transaction = begin(&mut producer, values.map(|value| record("orders", 0, value))).await;
    assert_eq!(total(&queue, |it| it.is_full.into()).await, 1);
    transaction.commit().await.unwrap();
    assert_eq!(accept(&mut queue.consumer().build(), 4).await, values);
}

#[tokio::test]
async fn a_job_is_accepted_when_the_commit_returns() {
    let (_running, client, queue) = start(&[("order", "key")]).await;
    let (mut producer, mut consumer) = (producer(&client, "p").await, queue.consumer().build());
    let task = submit(&queue, Record::task("first").key("k")).await;
    let blocked = submit(&queue, Record::task("second").key("k")).await;
    let transaction = begin(&mut producer, []).await;
    transaction.accept(next(&mut consumer).await).await.unwrap();

    // The accept outlasts its member. It blocks its key, but no other record.
    consumer.close().await;
    let mut consumer = queue.consumer().build();
    submit(&queue, Record::task("other")).await;
    assert_eq!(accept(&mut consumer, 1).await, ["other"]);
    assert_eq!([state(&task).await, state(&blocked).await], [RecordState::Acquired, RecordState::Blocked]);
    transaction.commit().await.unwrap();
    assert_eq!(state(&task).await, RecordState::Done);
    assert_eq!(accept(&mut consumer, 1).await, ["second"]);
}

#[tokio::test]
async fn a_job_whose_transactions_abort_is_retried_and_becomes_a_dead_letter() {
    let (_running, client, queue) = start(&[("attempts_max", "2"), ("backoff_ms", "10ms")]).await;
    create(&client, "out", 1).await;
    let (mut producer, mut consumer) = (producer(&client, "p").await, queue.consumer().build());
    submit(&queue, Record::task("job")).await;
    for attempt in 1..=2 {
        let job = next(&mut consumer).await;
        assert_eq!(job.attempt(), attempt);
        let transaction = begin(&mut producer, [record("out", 0, "result")]).await;
        transaction.accept(job).await.unwrap();
        transaction.abort().await.unwrap();
    }
    let letter = letters(&queue, 1).await.remove(0);
    assert_eq!(letter.history.iter().map(|failed| failed.cause.as_str()).collect::<Vec<_>>(), ["aborted"; 2]);
    assert_eq!(committed(&client, "out").await, "");
}

#[tokio::test]
async fn a_worker_that_has_lost_its_lock_or_its_id_writes_no_result() {
    let (_running, client, queue) = start(&[]).await;
    create(&client, "out", 1).await;
    let (mut former, mut consumer) = (producer(&client, "p").await, queue.consumer().build());
    let task = submit(&queue, Record::task("job")).await;
    let revoked = next(&mut consumer).await;
    queue.seek_partition(0, 0).await.unwrap();
    let transaction = begin(&mut former, [record("out", 0, "revoked")]).await;
    assert!(transaction.accept(revoked).await.unwrap_err().is_retriable());
    assert!(transaction.commit().await.unwrap_err().is_aborted());

    let transaction = begin(&mut former, [record("out", 0, "fenced")]).await;
    let mut new = producer(&client, "p").await;
    transaction.accept(next(&mut consumer).await).await.unwrap_err();
    assert!(transaction.commit().await.unwrap_err().is_fenced());

    let (job, transaction) = (next(&mut consumer).await, begin(&mut new, [record("out", 0, "result")]).await);
    assert_eq!(job.attempt(), 1, "a refused accept releases the job");
    transaction.accept(job).await.unwrap();
    transaction.commit().await.unwrap();
    reaches(&task, RecordState::Done).await;
    assert_eq!(committed(&client, "out").await, "result");
}

/// Such a job was released, so it ran 100 more times without a backoff, and its dead letter lacked the reason.
#[tokio::test]
async fn a_job_that_a_failed_transaction_or_a_panic_drops_has_failed_an_attempt() {
    let (_running, client, queue) = start(&[("attempts_max", "2"), ("backoff_ms", "10ms")]).await;
    create(&client, "out", 1).await;
    let mut producer = producer(&client, "p").await;
    let mut consumer = queue.consumer().build();
    submit(&queue, Record::task("job")).await;
    let job = next(&mut consumer).await;
    let transaction = producer.begin().await.unwrap();
    let done = async {
        transaction.send(Record::to("out").value(vec![0; 2 << 20])).await?;
        transaction.accept(job).await?;
        transaction.commit().await
    };
    let error = done.await.unwrap_err();

    // Without a new failure, a drop is a release.
    assert_eq!(next(&mut consumer).await.attempt(), 2);
    let job = next(&mut consumer).await;
    assert_eq!(job.attempt(), 2);
    let panicking = async move {
        assert!(job.value().is_empty(), "planned by the test");
        job.accept().await
    };
    tokio::spawn(panicking).await.unwrap_err();
    let reasons: Vec<_> = letters(&queue, 1).await.remove(0).history.into_iter().map(|failed| failed.reason).collect();
    assert_eq!(reasons, [&error.to_string(), "the application panicked while it held the job"]);
}
