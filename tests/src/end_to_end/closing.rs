//! What `flush` and `close` report and commit.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use futures_util::StreamExt as _;
use tidelog_client::{
    AutoCommit, Client, ConsumerBuilder, ErrorCode, NewTopic, Position, ProduceError, Rebalance, Record, RecordRef,
};
use tokio::time::timeout;

use crate::running::{PATIENCE, Running, next, send};

fn member(client: &Client, group: &str) -> ConsumerBuilder {
    client.consumer().group(group).subscribe(["orders"]).start(Position::Start)
}

async fn committed(client: &Client, group: &str) -> u64 {
    let described = client.admin().describe_group(group).await.unwrap();
    described.partitions[0].committed.as_ref().unwrap().offset.get()
}

/// Regression test: `flush` and `close` returned `Ok` although the broker had refused every record.
#[tokio::test]
async fn flush_and_close_report_failed_records_whose_deliveries_were_dropped() {
    let (running, client) = Running::with_topic("orders", 1).await;
    client.admin().create_topic(NewTopic::new("latest").config("cleanup_policy", "compact")).await.unwrap();
    let producer = client.producer().build().await.unwrap();
    let keyless = || Record::to("latest").value("v");

    let held = producer.send(keyless()).await.unwrap();
    for _ in 0..100 {
        drop(producer.send(keyless()).await.unwrap());
        drop(producer.send(Record::to("orders").value("v")).await.unwrap());
    }
    let error = producer.flush().await.unwrap_err();
    let failed = error.failed_records().unwrap();
    assert_eq!((failed.count, error.is_retriable()), (100, false));
    let ProduceError::Refused { error: refusal, .. } = &failed.first_error else { panic!("{failed}") };
    assert_eq!(refusal.code, Some(ErrorCode::InvalidRecord));
    assert!(error.to_string().starts_with("100 records failed; the first error: latest/0: "), "{error}");

    held.await.unwrap_err();
    assert_eq!(producer.flush().await, Ok(()), "each failure is reported once");

    drop(producer.send_all("latest", &[RecordRef::new().value("a"), RecordRef::new().value("b")]).await.unwrap());
    assert_eq!(producer.close().await.unwrap_err().failed_records().unwrap().count, 2);
    running.stop().await;
}

#[tokio::test]
async fn closing_after_a_failure_does_not_commit_the_last_record() {
    let (running, client) = Running::with_topic("orders", 1).await;
    send(&client, (0..6).map(|_| Record::to("orders").value("v"))).await;
    let mut consumer = member(&client, "g").build().await.unwrap();
    while next(&mut consumer).await.offset.get() < 3 {}
    consumer.close_after_failure().await.unwrap();
    assert_eq!(committed(&client, "g").await, 3);

    let mut consumer = member(&client, "g").build().await.unwrap();
    let batch = timeout(PATIENCE, consumer.next_batch()).await.unwrap().unwrap().unwrap();
    assert_eq!(batch.next_offset().get(), 4);
    consumer.close_after_failure().await.unwrap();
    assert_eq!(committed(&client, "g").await, 3);

    // The example of release 0.2.0 reads one record, and relies on `close` to commit it.
    let mut consumer = member(&client, "g").build().await.unwrap();
    next(&mut consumer).await;
    consumer.close().await.unwrap();
    assert_eq!(committed(&client, "g").await, 4);
    running.stop().await;
}

/// Regression test: `close` returned `Ok` after its commit had timed out.
#[tokio::test(flavor = "multi_thread")]
async fn close_fails_if_processed_records_are_not_committed() {
    let (running, client) = Running::with_topic("orders", 1).await;
    send(&client, [Record::to("orders").value("v")]).await;
    let impatient = Client::builder(running.broker.address().to_string()).request_timeout(Duration::from_secs(3));
    let impatient = impatient.connect().await.unwrap();
    let reading = async |group: &str, session_seconds| {
        let member = member(&impatient, group).session_timeout(Duration::from_secs(session_seconds));
        let mut consumer = member.auto_commit(AutoCommit::Marked, PATIENCE).build().await.unwrap();
        let record = next(&mut consumer).await;
        (consumer, record)
    };
    let (mut idle, _) = reading("idle", 30).await;
    idle.commit().await.unwrap();
    let (marking, record) = reading("marking", 30).await;
    let (expiring, _) = reading("expiring", 4).await;
    let rebalances = expiring.rebalances().await.unwrap();
    running.stop().await;

    marking.mark_processed(&record);
    expiring.mark_processed(&record);
    let after_expiry = async {
        let is_lost = rebalances.any(async |rebalance| matches!(rebalance, Rebalance::Lost(_)));
        assert!(timeout(PATIENCE, is_lost).await.unwrap());
        expiring.close().await
    };
    let (idle, marking, expired) = tokio::join!(idle.close(), marking.close(), after_expiry);
    assert!(idle.is_ok() && marking.is_err() && expired.is_err(), "{idle:?}, {marking:?}, {expired:?}");
}

/// Regression test: `close` returned `Ok` if the member had rejoined after its session expired.
#[tokio::test]
async fn close_fails_after_an_expired_session_unless_the_application_has_read_on() {
    let (running, client) = Running::with_topic("orders", 1).await;
    send(&client, [Record::to("orders").value("v")]).await;
    let client = Client::builder(running.broker.address().to_string()).session_thread(false).connect().await.unwrap();
    let session = Duration::from_secs(3);
    let reading = async |group| {
        let mut consumer = member(&client, group).session_timeout(session).build().await.unwrap();
        next(&mut consumer).await;
        let mut rebalances = consumer.rebalances().await.unwrap();
        // The first event shows that the stream is attached, and will report the loss.
        timeout(PATIENCE, rebalances.next()).await.unwrap();
        (consumer, rebalances)
    };
    let ((closing, first), (mut continuing, second), (failing, third)) =
        (reading("closing").await, reading("continuing").await, reading("failing").await);
    #[expect(clippy::disallowed_methods, reason = "blocks the runtime, like a pause of the process")]
    std::thread::sleep(session);
    for rebalances in [first, second, third] {
        let after_loss = rebalances.skip_while(|it| std::future::ready(!matches!(it, Rebalance::Lost(_))));
        let has_rejoined = after_loss.any(async |it| matches!(it, Rebalance::Assigned { .. }));
        assert!(timeout(PATIENCE, has_rejoined).await.unwrap());
    }

    let error = closing.close().await.unwrap_err();
    assert!(error.to_string().contains("session expired"), "{error}");
    assert_eq!(failing.close_after_failure().await, Ok(()), "it has processed nothing");
    assert_eq!(next(&mut continuing).await.offset.get(), 0);
    continuing.close().await.unwrap();
    assert_eq!(committed(&client, "continuing").await, 1);
    running.stop().await;
}

/// Regression test: a refused seek was committed, so the group skipped the records up to it once the log had grown.
#[tokio::test]
async fn a_seek_is_committed_only_if_its_offset_exists() {
    let (_running, client) = Running::with_topic("orders", 1).await;
    send(&client, [Record::to("orders"), Record::to("orders")]).await;
    let at = |offset| Position::Offset(tidelog_client::Offset::new(offset));
    let mut consumer = member(&client, "g").build().await.unwrap();
    next(&mut consumer).await;
    consumer.commit().await.unwrap();
    consumer.seek("orders", 0, at(500)).unwrap();
    let error = consumer.commit().await.unwrap_err();
    assert!(error.to_string().contains("offset 500 is out of range"), "{error}");
    timeout(PATIENCE, consumer.next()).await.unwrap().unwrap().unwrap_err();
    consumer.close().await.unwrap();
    assert_eq!(committed(&client, "g").await, 1);

    // The paused consumer does not learn of the new records, so a broker must confirm the offset.
    let mut consumer = member(&client, "g").build().await.unwrap();
    next(&mut consumer).await;
    consumer.pause("orders", 0).unwrap();
    send(&client, [Record::to("orders"), Record::to("orders"), Record::to("orders")]).await;
    consumer.seek("orders", 0, at(5)).unwrap();
    consumer.close().await.unwrap();
    assert_eq!(committed(&client, "g").await, 5);
}
