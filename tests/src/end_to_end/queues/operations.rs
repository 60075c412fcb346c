//! Operating a queue: list, change, seek, replay, pause and delete.

use std::time::Duration;

use tidelog_client::{
    ErrorCode, Interruption, Offset, Pace, Position, Queue, Record, RecordAction, RecordSelection, RecordState,
    SettleError,
};
use tokio::time::timeout;

use super::steps::{HOUR, accept, letters, next, open, produce, start, submit, total, until};
use crate::running::{PATIENCE, Running, send};

async fn offsets(queue: &Queue, selection: RecordSelection) -> Vec<u64> {
    let records = queue.records(selection).collect(usize::MAX).await.expect("a valid selection");
    records.iter().map(|listed| listed.record.offset.get()).collect()
}

fn in_state(state: RecordState) -> RecordSelection {
    RecordSelection { states: vec![state], ..RecordSelection::default() }
}

#[tokio::test]
async fn records_are_listed_by_state_filter_and_member_and_changed_without_a_lock() {
    let (_running, client, queue) = start(&[]).await;
    produce(&client, "orders", 0..6).await;
    let mut consumer = queue.consumer().prefetch(1).client_id("mailer").build();
    accept(&mut consumer, 1).await;
    next(&mut consumer).await.retry_after(HOUR, "busy").await.unwrap();
    let (held, all) = (next(&mut consumer).await, RecordSelection::default);
    assert_eq!(offsets(&queue, all()).await, [1, 2, 3, 4, 5]);
    assert_eq!(offsets(&queue, in_state(RecordState::Backoff)).await, [1]);
    assert_eq!(offsets(&queue, RecordSelection { filter: Some("value > 3".to_owned()), ..all() }).await, [4, 5]);
    for member in ["mailer", consumer.member_id()] {
        assert_eq!(offsets(&queue, RecordSelection { member: Some(member.to_owned()), ..all() }).await, [2]);
    }
    let member = queue.describe().await.unwrap().members.remove(0);
    assert_eq!((&*member.member_id, &*member.client_id, member.acquired), (consumer.member_id(), "mailer", 1));

    for (offset, action) in [(3, RecordAction::Cancel), (4, RecordAction::DeadLetter), (2, RecordAction::Settle)] {
        assert_eq!(queue.change_records(0, &[0, offset], action).await.unwrap().changed, [offset]);
    }
    assert_eq!(timeout(PATIENCE, held.interrupted()).await, Ok(Interruption::Revoked));
    assert_eq!(accept(&mut consumer, 1).await, ["5"]);
    assert_eq!(letters(&queue, 1).await[0].source.as_ref().unwrap().offset, 4);
    assert_eq!(offsets(&queue, in_state(RecordState::Done)).await, [0, 2, 5]);
    assert_eq!(offsets(&queue, in_state(RecordState::Cancelled)).await, [3]);
}

#[tokio::test]
async fn pages_and_changes_span_partitions_and_calls() {
    let (_running, client) = Running::with_topic("orders", 2).await;
    let queue = open(&client, "emails", &[]).await;
    send(&client, (0..8).map(|number| Record::to("orders").partition(number % 2))).await;
    let (mut pages, mut seen) = (queue.records(RecordSelection::default()).page_size(3).resume_at(0, 2), Vec::new());
    while let Some(page) = pages.next().await.unwrap() {
        seen.push((page[0].record.partition.get(), page[0].record.offset.get(), page.len()));
    }
    assert_eq!(seen, [(0, 2, 2), (1, 0, 3), (1, 3, 1)]);
    produce(&client, "orders", 8..2500).await;
    let many: Vec<u64> = (0..1100).collect();
    assert_eq!(queue.change_records(0, &many, RecordAction::Cancel).await.unwrap().changed, many);
    let rest = queue.change_selected(RecordSelection::default(), RecordAction::Cancel, Pace::default()).await;
    assert_eq!((rest.unwrap().changed, total(&queue, |it| it.cancelled).await), (1400, 2500));
}

#[tokio::test]
async fn a_replay_repeats_a_selection_and_a_seek_everything_after_its_position() {
    let (_running, client, queue) = start(&[]).await;
    produce(&client, "orders", 0..5).await;
    let mut consumer = queue.consumer().build();
    accept(&mut consumer, 4).await;
    let (held, at) = (next(&mut consumer).await, |offset| Position::Offset(Offset::new(offset)));
    let selection = RecordSelection { from: Some(at(1)), filter: Some("value != 2".to_owned()), ..Default::default() };
    for (dry_run, changed) in [(true, 0), (false, 2)] {
        let replayed = queue.replay(selection.clone(), Pace { dry_run, ..Pace::default() }).await.unwrap();
        assert_eq!((replayed.selected, replayed.changed), (2, changed));
    }
    assert_eq!(accept(&mut consumer, 2).await, ["1", "3"]);
    assert_eq!(queue.seek(at(2)).await.unwrap(), [2]);
    assert!(matches!(held.accept().await, Err(SettleError::Refused(_))), "the seek has revoked the lock");
    assert_eq!(accept(&mut consumer, 3).await, ["2", "3", "4"]);
}

#[tokio::test]
async fn a_paused_queue_takes_outcomes_but_delivers_nothing() {
    let (_running, _client, queue) = start(&[]).await;
    submit(&queue, Record::task("before")).await;
    let mut consumer = queue.consumer().build();
    let held = next(&mut consumer).await;
    queue.pause().await.unwrap();
    held.accept().await.unwrap();
    submit(&queue, Record::task("after")).await;
    assert!(timeout(Duration::from_millis(100), consumer.next()).await.is_err());
    queue.resume().await.unwrap();
    assert_eq!(accept(&mut consumer, 1).await, ["after"]);
}

#[tokio::test]
async fn consumers_end_when_their_queue_or_their_topic_is_deleted() {
    let (running, client, queue) = start(&[]).await;
    submit(&queue, Record::task("a")).await;
    let listing = client.queues().await.unwrap().remove(0);
    let mut consumer = running.client().await.listed_queue(listing).unwrap().consumer().build();
    let held = next(&mut consumer).await;
    queue.delete().await.unwrap();
    let error = timeout(PATIENCE, consumer.next()).await.unwrap().unwrap().unwrap_err();
    assert_eq!((error.code(), held.interruption()), (Some(ErrorCode::GroupIdNotFound), Some(Interruption::Revoked)));
    assert!(consumer.next().await.is_none() && client.queues().await.unwrap().is_empty());

    // Regression test: if the topic was already deleted, a new consumer waited forever instead of failing.
    let queue = open(&client, "audit", &[]).await;
    client.admin().delete_topic("orders").await.unwrap();
    until("the client knows of the deletion", async || queue.describe().await.is_err()).await;
    let error = timeout(PATIENCE, queue.consumer().build().next()).await.unwrap().unwrap().unwrap_err();
    assert_eq!(error.to_string(), "topic \"orders\" of the queue cannot be used: it is deleted");
}
