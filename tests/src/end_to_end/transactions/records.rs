//! Records in transactions, and conditional appends.

use futures_util::future::join_all;
use tidelog_client::{AppendError, Offset, Position, RecordRef, TransactionState};

use super::steps::{begin, committed, producer, record, stable, uncommitted, until};
use crate::running::{Running, create, next, send};

#[tokio::test]
async fn only_a_commit_makes_records_visible() {
    let (_running, client) = Running::with_topic("t", 2).await;
    let mut producer = producer(&client, "p").await;
    let both = |value| [record("t", 0, value), record("t", 1, value)];
    let mut waiting = client.consumer().assign([("t", 1, Position::Start)]).build().await.unwrap();

    begin(&mut producer, both("aborted")).await.abort().await.unwrap();
    drop(begin(&mut producer, both("dropped")).await);
    until("the dropped transaction is aborted", async || stable(&client, "t").await == 2).await;
    begin(&mut producer, []).await.commit().await.unwrap();
    let transaction = begin(&mut producer, both("kept")).await;
    assert_eq!(committed(&client, "t").await, "");
    transaction.commit().await.unwrap();

    assert_eq!(committed(&client, "t").await, "kept kept");
    assert_eq!(uncommitted(&client, "t").await, "aborted dropped kept aborted dropped kept");
    assert_eq!(next(&mut waiting).await.offset.get(), 2, "the ends of transactions take no offset");
}

#[tokio::test]
async fn batches_in_flight_at_an_abort_join_no_later_transaction() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let mut producer = producer(&client, "p").await;
    for round in 0..30 {
        let transaction = begin(&mut producer, []).await;
        for _ in 0..2 {
            transaction.send(record("t", 0, &round.to_string())).await.unwrap();
            tokio::task::yield_now().await;
        }
        match round % 3 {
            0 => drop(transaction),
            1 => transaction.abort().await.unwrap(),
            _ => transaction.commit().await.unwrap(),
        }
    }
    let expected: Vec<_> = (2..30).step_by(3).map(|round| format!("{round} {round}")).collect();
    assert_eq!(committed(&client, "t").await, expected.join(" "));
}

#[tokio::test]
async fn a_new_producer_fences_the_former_one_and_aborts_its_transaction() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let mut former = producer(&client, "p").await;
    let stale = begin(&mut former, [record("t", 0, "stale")]).await;
    let mut new = producer(&client, "p").await;
    assert_eq!(stable(&client, "t").await, 1);
    let transaction = begin(&mut new, [record("t", 0, "new")]).await;

    stale.send(record("t", 0, "late")).await.unwrap();
    let error = stale.commit().await.unwrap_err();
    assert!(error.is_fenced() && !error.is_outcome_unknown(), "{error}");
    assert!(former.begin().await.unwrap_err().is_fenced());
    transaction.commit().await.unwrap();
    assert_eq!(committed(&client, "t").await, "new");
}

#[tokio::test]
async fn a_refused_record_aborts_the_whole_transaction() {
    let (_running, client) = Running::with_topic("t", 2).await;
    let mut producer = producer(&client, "p").await;
    // The client refuses the first record, and the broker the second.
    for refused in [record("t", 2, "nowhere"), record("t", 1, "future").timestamp(i64::MAX / 2)] {
        let transaction = begin(&mut producer, [record("t", 0, "lost")]).await;
        drop(transaction.send(refused).await);
        let error = transaction.commit().await.unwrap_err();
        assert!(error.is_aborted() && !error.is_retriable(), "{error}");
    }
    begin(&mut producer, [record("t", 0, "a"), record("t", 1, "b")]).await.commit().await.unwrap();
    assert_eq!(committed(&client, "t").await, "a b");
}

#[tokio::test]
async fn a_transaction_ends_although_one_of_its_topics_is_deleted() {
    let (_running, client) = Running::with_topic("t", 1).await;
    create(&client, "gone", 1).await;
    let (admin, mut producer) = (client.admin(), producer(&client, "p").await);
    let transaction = begin(&mut producer, [record("t", 0, "a"), record("gone", 0, "b")]).await;
    admin.delete_topic("gone").await.unwrap();
    create(&client, "gone", 1).await;
    transaction.commit().await.unwrap();
    let has_ended = async || admin.describe_transaction("p").await.unwrap().state == TransactionState::Committed;
    until("the transaction has ended everywhere", has_ended).await;
    assert_eq!([committed(&client, "t").await, committed(&client, "gone").await], ["a", ""]);
}

#[tokio::test]
async fn of_the_writers_that_expect_one_offset_exactly_one_appends() {
    let (_running, client) = Running::with_topic("t", 1).await;
    send(&client, [record("t", 0, "first")]).await;
    let writers = join_all((0..4).map(async |_| client.producer().build().await.unwrap())).await;
    let pair = ["a", "b"].map(|value| RecordRef::new().value(value));
    for at in [1, 3, 5] {
        let results = join_all(writers.iter().map(|writer| writer.append_at("t", 0, Offset::new(at), &pair))).await;
        let after = Offset::new(at + 2);
        let lost = results.iter().filter(|it| matches!(it, Err(AppendError::Mismatch { end, .. }) if *end == after));
        assert!(lost.count() == 3 && results.contains(&Ok(after)), "{results:?}");
    }
    let ahead = writers[0].append_at("t", 0, Offset::new(8), &pair).await;
    assert!(matches!(ahead, Err(AppendError::Mismatch { .. })), "{ahead:?}");
    assert!(writers[0].append_at("t", 0, Offset::new(7), &[]).await.is_err());
    for writer in writers {
        writer.send(record("t", 0, "x")).await.unwrap().await.unwrap();
        writer.close().await.unwrap();
    }
    assert_eq!(committed(&client, "t").await, "first a b a b a b x x x x");
}
