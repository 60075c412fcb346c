//! `Client::replay`, in the ways that the command does not use it.

use std::time::{Duration, Instant, UNIX_EPOCH};

use tidelog_client::{
    Client, ConsumeError, IsolationLevel, Offset, Position, Replay, ReplayBound, ReplayBuilder, ReplayCursor,
    ReplayError,
};
use tidelog_testkit::poll;

use super::{broker, broker_with};
use crate::broker::Broker;
use crate::transactions;

async fn connect(broker: &Broker) -> Client {
    Client::connect(&broker.address).await.unwrap()
}

/// Returns the values of up to `count` records, without the `v` before their numbers.
async fn take(replay: &mut Replay, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    while values.len() < count
        && let Some(record) = replay.next().await
    {
        let value = record.unwrap().value.unwrap_or_default();
        values.push(String::from_utf8_lossy(&value).trim_start_matches('v').to_owned());
    }
    values
}

/// Runs a replay merged and unmerged, checks that both have the same records, and returns the merged values.
async fn replayed(builder: impl Fn() -> ReplayBuilder) -> String {
    let mut results = Vec::new();
    for builder in [builder(), builder().merge_by_time()] {
        let mut replay = builder.build().await.unwrap();
        results.push(take(&mut replay, usize::MAX).await);
        assert!(replay.cursor().is_finished() && replay.progress().fraction() == 1.0, "{:?}", replay.progress());
    }
    let merged = results[1].join(" ");
    results.iter_mut().for_each(|values| values.sort());
    assert_eq!(results[0], results[1]);
    merged
}

#[tokio::test]
async fn every_kind_of_bound_starts_and_ends_a_replay() {
    let broker = broker();
    // The new partition stays empty.
    broker.done("topic add-partitions t 3");
    broker.run("group seek g --topics t -p 0 --to 3");
    let client = connect(&broker).await;
    let all = || client.replay("t");
    let at = |ms| UNIX_EPOCH + Duration::from_millis(ms);
    assert_eq!(replayed(all).await, "0 1 2 3 4 5 6 7 8 9");
    assert_eq!(replayed(|| all().from(Offset::new(1)).to(Offset::new(3))).await, "2 3 4 5");
    assert_eq!(replayed(|| all().from(at(250)).to(at(600))).await, "3 4 5");
    assert_eq!(replayed(|| all().from(at(850)).to(Offset::MAX)).await, "9");
    assert_eq!(replayed(|| all().from(ReplayBound::group("g"))).await, "1 3 5 6 7 8 9");
    assert_eq!(replayed(|| all().to(ReplayBound::group("g"))).await, "0 2 4");
    assert_eq!(replayed(|| all().partitions([1, 0]).from(ReplayBound::offsets([(0, 4), (1, 3)]))).await, "7 8 9");
    assert_eq!(replayed(|| all().from(at(100)).filter(r#"key == "k0" || key == "k7""#)).await, "7");
    assert_eq!(replayed(|| all().from(Position::End)).await, "");
    assert_eq!(replayed(|| all().partitions([2])).await, "");

    broker.done("topic create other");
    for (builder, expected) in [
        (client.replay("missing"), "missing"),
        (all().partitions([7]), "has no partition 7"),
        (all().from(Offset::new(6)), "offset 6 is beyond the log end, which is 5"),
        (all().partitions([0, 1]).from(ReplayBound::offsets([(0, 6), (1, 0)])), "t/0: offset 6 is beyond the log end"),
        (all().from(ReplayBound::offsets([(0, 1)])), "there is no offset for t/1"),
        (all().from(at(2)).to(at(1)), "ends before it starts"),
        (client.replay("other").from(ReplayBound::group("g")), "group g has no committed offsets in topic other"),
        (all().records_per_second(0.0), "records_per_second must be above 0"),
        (all().buffer_bytes(1), "buffer_bytes is 1"),
    ] {
        let error = builder.build().await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_cursor_resumes_after_any_record_and_keeps_its_range() {
    // The timestamp of v3 is out of order, and lies before the range.
    let records = [(0, 10), (1, 20), (0, 30), (0, 5), (1, 90), (1, 40), (0, 50)];
    let lines = records.iter().enumerate().map(|(number, (partition, ms))| format!("{partition} {ms} v{number}\n"));
    let broker = broker_with("%p %T %v", lines);
    let client = connect(&broker).await;
    let range = || client.replay("t").from(ReplayBound::Timestamp(10)).to(ReplayBound::Timestamp(60)).merge_by_time();
    let mut stored = None;
    let mut values = Vec::new();
    while !stored.as_ref().is_some_and(ReplayCursor::is_finished) {
        let mut replay = range().resume(stored).build().await.unwrap();
        values.extend(take(&mut replay, 1).await);
        assert_eq!(replay.progress().offsets_total, 7);
        stored = Some(replay.cursor().to_string().parse().unwrap());
        broker.produce("t -f '%T %v'", "20 late\n");
    }
    assert_eq!(values, ["0", "1", "2", "5", "6"]);

    broker.done("topic create other");
    let error = client.replay("other").resume(stored.clone()).build().await.unwrap_err();
    assert!(matches!(error, ReplayError::OtherTopic { .. }), "{error}");
    broker.done("topic delete t --yes");
    broker.done("topic create t -p 2");
    let error = range().resume(stored).build().await.unwrap_err();
    assert!(matches!(error, ReplayError::TopicRecreated { .. }), "{error}");
    assert_eq!(replayed(range).await, "");
}

/// Starts a broker with 2,000 records of 1,000 bytes in small batches. A buffer of 64 KiB holds few of them.
fn broker_with_many_batches() -> Broker {
    let broker = Broker::start();
    broker.done("topic create t -p 2");
    let padding = "x".repeat(1000);
    let lines: String = (0..2000).map(|number| format!("{} {number} {padding} {number}\n", number % 2)).collect();
    broker.produce("t -f '%p %T %k %v' --batch-bytes 8192", lines);
    broker
}

#[tokio::test]
async fn records_that_are_deleted_during_a_replay_are_reported_after_the_earlier_ones() {
    for merges in [false, true] {
        let broker = broker_with_many_batches();
        let client = connect(&broker).await;
        let builder = || client.replay("t").buffer_bytes(64 * 1024);
        let mut replay = if merges { builder().merge_by_time() } else { builder() }.build().await.unwrap();
        let mut next = [0, 0];
        let mut lost = Vec::new();
        while let Some(found) = replay.next().await {
            if replay.progress().records == 1 && found.is_ok() {
                broker.done("topic delete-records t/1 --before 900");
            }
            match found {
                Ok(record) => {
                    assert_eq!(record.offset.get(), next[record.partition.get() as usize]);
                    next[record.partition.get() as usize] += 1;
                }
                Err(ReplayError::RecordsDeleted { partition, offsets, .. }) => {
                    assert_eq!((partition.get(), offsets.start.get()), (1, next[1]));
                    next[1] = offsets.end.get();
                    lost.push(replay.cursor().clone());
                }
                Err(error) => panic!("{error}"),
            }
        }
        assert_eq!((next, lost.len(), replay.progress().offsets_left), ([1000, 1000], 1, 0));

        // A program that stops at the error has not passed the gap.
        let mut resumed = builder().merge_by_time().resume(lost.pop()).build().await.unwrap();
        assert!(matches!(resumed.next().await, Some(Err(ReplayError::RecordsDeleted { .. }))));
    }
}

#[tokio::test]
async fn a_topic_that_is_created_again_during_a_replay_ends_it_with_an_error() {
    let broker = broker_with_many_batches();
    let client = connect(&broker).await;
    let mut replay = client.replay("t").buffer_bytes(64 * 1024).merge_by_time().build().await.unwrap();
    take(&mut replay, 1).await;
    broker.done("topic delete t --yes");
    broker.done("topic create t -p 2");
    broker.produce("t --partitioner round-robin", "new\n".repeat(4000));
    let error = loop {
        match replay.next().await.unwrap() {
            Ok(record) => assert_ne!(record.value.unwrap(), "new"),
            Err(error) => break error,
        }
    };
    let is_gone =
        matches!(error, ReplayError::TopicRecreated { .. } | ReplayError::Consume(ConsumeError::Refused { .. }));
    assert!(is_gone, "{error}");
    assert!(replay.next().await.is_none() && !replay.cursor().is_finished());
}

#[tokio::test]
async fn a_replay_passes_aborted_records_and_ends_before_an_open_transaction() {
    let broker = broker_with("%p %T %v", ["0 1 v0\n", "1 2 v1\n"].into_iter().map(str::to_owned));
    drop(transactions::open(&broker, "aborted"));
    broker.done("transaction abort import");
    broker.produce("t -p 0 --atomic", "v2\n");
    let _open = transactions::open(&broker, "open");
    let client = connect(&broker).await;
    assert_eq!(replayed(|| client.replay("t")).await, "0 1 2");
    let uncommitted = || client.replay("t").isolation_level(IsolationLevel::ReadUncommitted);
    assert_eq!(replayed(uncommitted).await, "0 1 aborted 2 open");
}

#[tokio::test]
async fn a_replay_passes_the_gaps_of_a_compacted_topic() {
    let broker = Broker::with("cleanup_interval_ms=100");
    broker.done("topic create t -p 2 -c cleanup_policy=compact -c max_compaction_lag_ms=100");
    let lines: String =
        (0..3000).map(|number| format!("{} {number} k{} v{number}\n", number % 2, number % 4)).collect();
    broker.produce("t -f '%p %T %k %v' --batch-bytes 1024", lines);
    poll("the topic is compacted", || (broker.done("consume t -o :end").lines().count() == 4).then_some(()));
    let client = connect(&broker).await;
    assert_eq!(replayed(|| client.replay("t")).await, "2996 2997 2998 2999");
    assert_eq!(replayed(|| client.replay("t").to(Offset::new(700))).await, "");
}

#[tokio::test]
async fn a_paced_replay_loses_no_record_when_its_wait_is_cancelled() {
    let broker = broker();
    let client = connect(&broker).await;
    let started = Instant::now();
    // A web server builds and reads its replays on any thread.
    let mut replay = tokio::spawn(client.replay("t").speed(3.0).build()).await.unwrap().unwrap();
    let mut timestamps = Vec::new();
    while !replay.cursor().is_finished() {
        if let Ok(record) = tokio::time::timeout(Duration::from_millis(1), replay.next()).await {
            timestamps.push(record.unwrap().unwrap().timestamp_ms);
        }
        assert_eq!(replay.progress().offsets_left, 10 - timestamps.len() as u64);
    }
    assert_eq!(timestamps, Vec::from_iter((0..10).map(|number| 100 * number)));
    assert!(started.elapsed() >= Duration::from_millis(299));
}
