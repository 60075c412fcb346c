//! Dead letters: browse, redrive, edit and discard.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidelog_client::{
    ChangeSummary, Failure, Offset, Pace, Position, QueueError, QueueStart, Record, RecordSelection, RecordState,
};
use tokio::time::timeout;

use super::steps::{accept, letters, next, number, open, produce, reaches, start, submit, total};
use crate::running::{PATIENCE, Running, create};

fn matching(filter: &str) -> RecordSelection {
    RecordSelection { filter: Some(filter.to_owned()), ..RecordSelection::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_keeps_failing_moves_to_the_dead_letter_topic() {
    let running = Running::start(&[]).await;
    let client = running.client().await;
    create(&client, "orders", 1).await;
    produce(&client, "orders", 0..6).await;
    let queue = client.queue("emails").topic("orders").start(QueueStart::Earliest);
    let queue = queue.config("attempts_max", "2").config("backoff_ms", "10ms").open().await.expect("a new queue");

    let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let worker = tokio::spawn(queue.worker().concurrency(4).run_until(async { drop(stopped.await) }, move |job| {
        let (value, report) = (number(Some(job.value())), report.clone());
        async move {
            report.send(value).expect("the test runs");
            match value {
                1 => Err(Failure::retry("the mail server is busy")),
                2 => Err(Failure::reject("not an address")),
                3 => panic!("a bug in the worker"),
                _ => Ok(()),
            }
        }
    }));
    let mut calls: BTreeMap<u32, usize> = BTreeMap::new();
    while calls.values().sum::<usize>() < 8 {
        let value = timeout(PATIENCE, reports.recv()).await.expect("the worker gets records").expect("it runs");
        *calls.entry(value).or_default() += 1;
    }
    assert_eq!(calls, BTreeMap::from([(0, 1), (1, 2), (2, 1), (3, 2), (4, 1), (5, 1)]));

    let mut dead =
        client.consumer().assign([("emails.dlq", 0, Position::Start)]).build().await.expect("valid settings");
    let mut causes = BTreeMap::new();
    while causes.len() < 3 {
        let record = timeout(PATIENCE, dead.next()).await.expect("a dead letter").expect("open").expect("readable");
        let header = |name: &str| {
            let header = record.headers.iter().find(|header| header.key == name).and_then(|header| header.value);
            String::from_utf8(header.unwrap_or_default().to_vec()).expect("text")
        };
        let value = number(record.value.as_deref());
        assert_eq!(header("tidelog-dlq-source"), format!("orders/0@{value}"));
        assert_eq!(header("n"), "1", "the record is unchanged");
        causes
            .insert(value, (header("tidelog-dlq-cause"), header("tidelog-dlq-reason"), header("tidelog-dlq-attempts")));
    }
    let text = |cause: &str, reason: &str, attempts: &str| (cause.to_owned(), reason.to_owned(), attempts.to_owned());
    assert_eq!(causes[&1], text("retry", "the mail server is busy", "2"));
    assert_eq!(causes[&2], text("rejected", "not an address", "1"));
    assert_eq!(causes[&3], text("retry", "the handler panicked: a bug in the worker", "2"));
    stop.send(()).expect("the worker runs");
    worker.await.expect("the worker ends").expect("the queue exists");
}

#[tokio::test]
async fn a_redrive_resets_the_selected_originals_at_its_rate() {
    let (_running, client, queue) = start(&[]).await;
    produce(&client, "orders", 0..6).await;
    let mut consumer = queue.consumer().build();
    consumer.next_batch(6, PATIENCE).await.unwrap().reject("down").await.unwrap();
    let first = letters(&queue, 6).await.remove(0);
    assert_eq!(first.source.as_ref().unwrap().to_string(), "orders/0@0");
    let dead = queue.dead_letters().await.unwrap();
    assert_eq!(dead.get(0, 0).await.unwrap(), Some(first));

    let dry = dead.redrive(matching("value < 3"), Pace { dry_run: true, ..Pace::default() }).await;
    assert_eq!(dry, Ok(ChangeSummary { selected: 3, changed: 0, copied: 0 }));
    let (started, moved, slow) = (Instant::now(), dead.clone(), Pace { rate: Some(10.0), ..Pace::default() });
    let redriven = tokio::spawn(async move { moved.redrive(matching("value < 3"), slow).await }).await.unwrap();
    assert_eq!(redriven, Ok(ChangeSummary { selected: 3, changed: 3, copied: 0 }));
    assert!(started.elapsed() >= Duration::from_millis(190));
    assert_eq!(accept(&mut consumer, 3).await, ["0", "1", "2"]);
    assert_eq!(total(&queue, |it| it.end_offset).await, 6, "other readers see no copy");
    assert_eq!(dead.get(0, 0).await, Ok(None));

    let discarded = dead.discard(RecordSelection::default(), Pace { limit: Some(2), ..Pace::default() }).await;
    assert_eq!(discarded.unwrap().changed, 2);
    assert_eq!(letters(&queue, 1).await[0].record.offset, Offset::new(5));
}

#[tokio::test]
async fn edited_and_deleted_records_return_as_copies_for_their_queue_only() {
    let (_running, client, queue) = start(&[]).await;
    let mut consumer = queue.consumer().build();
    for value in ["deleted", "typo"] {
        submit(&queue, Record::task(value).message_id(value).header("n", "1")).await;
        next(&mut consumer).await.reject("bad").await.unwrap();
    }
    let (typo, dead) = (letters(&queue, 2).await.remove(1), queue.dead_letters().await.unwrap());
    let other = open(&client, "audit", &[]).await;
    let id = dead.redrive_edited(&typo, typo.to_record().value("fixed")).await.unwrap();
    let job = next(&mut consumer).await;
    let headers: Vec<&str> = job.record().headers.iter().map(|header| header.key).collect();
    assert_eq!((id.offset, job.value(), headers), (2, &b"fixed"[..], vec!["n", "tidelog-only-for-queue"]));

    client.admin().delete_records("orders", 0, Offset::new(1)).await.unwrap();
    for (dry_run, changed) in [(true, 0), (false, 1)] {
        let redriven = dead.redrive(RecordSelection::default(), Pace { dry_run, ..Pace::default() }).await;
        assert_eq!(redriven, Ok(ChangeSummary { selected: 1, changed, copied: 1 }));
    }
    assert_eq!(accept(&mut consumer, 1).await, ["deleted"]);
    submit(&queue, Record::task("for all")).await;
    assert_eq!(accept(&mut other.consumer().build(), 1).await, ["for all"]);
}

#[tokio::test]
async fn a_dead_letter_blocks_its_key_until_it_is_redriven_or_discarded() {
    let (_running, client, queue) = start(&[("order", "key"), ("on_dead_letter", "block")]).await;
    submit(&queue, Record::task("first").key("a")).await;
    let second = submit(&queue, Record::task("second").key("a")).await;
    let (mut consumer, dead) = (queue.consumer().build(), queue.dead_letters().await.unwrap());
    next(&mut consumer).await.reject("bad").await.unwrap();
    letters(&queue, 1).await;
    dead.redrive(RecordSelection::default(), Pace::default()).await.unwrap();
    let job = next(&mut consumer).await;
    assert_eq!((job.value(), job.attempt()), (&b"first"[..], 1));
    job.reject("still bad").await.unwrap();
    assert_eq!(letters(&queue, 1).await[0].reason, "still bad");
    reaches(&second, RecordState::Blocked).await;
    dead.discard(RecordSelection::default(), Pace::default()).await.unwrap();
    assert_eq!(accept(&mut consumer, 1).await, ["second"]);

    let without = client.queue("lossy").topic("orders").dead_letter_topic(None).open().await.unwrap();
    assert_eq!(without.dead_letters().await.unwrap_err(), QueueError::NoDeadLetters { name: "lossy".to_owned() });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_discard_frees_the_key_of_a_dead_letter_that_a_worker_has_accepted() {
    let (_running, client, queue) = start(&[("order", "key"), ("on_dead_letter", "block")]).await;
    submit(&queue, Record::task("a").key("k")).await;
    let blocked = submit(&queue, Record::task("b").key("k")).await;
    let mut consumer = queue.consumer().build();
    next(&mut consumer).await.reject("no").await.expect("the lock is valid");
    let dead = client.queue("emails.dlq").open().await.expect("it exists");
    assert_eq!(accept(&mut dead.consumer().build(), 1).await, ["a"]);
    reaches(&blocked, RecordState::Blocked).await;

    let letters = queue.dead_letters().await.expect("the queue keeps dead letters");
    let summary = letters.discard(RecordSelection::default(), Pace::default()).await.expect("the leader responds");
    assert_eq!((summary.changed, accept(&mut consumer, 1).await), (0, vec!["b".to_owned()]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snoozed_task_runs_later_and_a_replay_leaves_out_its_duplicate() {
    let (_running, _client, queue) = start(&[("attempts_max", "1")]).await;
    for _ in 0..2 {
        submit(&queue, Record::task("pay").message_id("invoice")).await;
    }
    let (mut consumer, delay) = (queue.consumer().build(), Duration::from_millis(300));
    let (job, snoozed) = (next(&mut consumer).await, Instant::now());
    job.snooze(delay).await.expect("the lock is valid");
    let job = next(&mut consumer).await;
    assert_eq!((job.attempt(), job.delivery_count(), snoozed.elapsed() >= delay / 2), (1, 2, true));
    job.accept().await.expect("the lock is valid");
    let replayed = queue.replay(RecordSelection::default(), Pace::default()).await.expect("the leader responds");
    assert_eq!(replayed.changed, 1);
}
