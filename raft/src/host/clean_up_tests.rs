//! Retention and compaction of idle partitions, with a simulated clock.

use std::time::Duration;

use tidelog_log::environment::Environment;
use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_log::storage::Durability;
use tidelog_log::{CleanupPolicy, LogConfig};
use tidelog_proto::batch::{DecodeLimits, ProducerStamp};
use tidelog_proto::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, RaftIndex, Sequence};
use tidelog_state::metadata::{ClusterId, Home};
use tidelog_state::tier::{ObjectBuilder, ObjectName, Row, TierEntry};

use crate::cluster_tests::machines::until;
use crate::partition::full_disk_tests::start;
use crate::partition::group::Group;
use crate::partition::group_tests::{append, batch, keyed, values};
use crate::replicated_log::ReplicatedLog;

const HOUR_MS: i64 = 60 * 60 * 1000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;

fn hourly() -> LogConfig {
    LogConfig { retention_ms: Some(HOUR_MS.unsigned_abs()), ..LogConfig::default() }
}

async fn clean_up(group: &Group, config: &LogConfig, now_ms: i64) {
    group.clean_up(config, now_ms, DecodeLimits::DEFAULT, crate::Hold::default()).await.expect("the cleanup succeeds");
    // Segments are deleted asynchronously. The barrier waits for that.
    group.read_barrier().await.expect("the replica is the leader");
}

fn log_bytes(group: &Group) -> u64 {
    group.reader().segments().iter().map(|segment| segment.log_bytes).sum()
}

/// Regression: segments were sealed only by appends, so an idle partition kept its records forever.
#[tokio::test]
async fn idle_partition_deletes_expired_records_once() {
    let (machine, _host, group) = start(SimulatedEnvironment::new(1)).await;
    group.set_config(hourly(), Durability::Synced).await.expect("the config is valid");
    append(&group, batch(&["a", "b"], None)).await.expect("the append succeeds");
    let now_ms = machine.machine.now_ms();
    clean_up(&group, &hourly(), now_ms + HOUR_MS).await;
    assert_eq!(values(&group), ["a", "b"], "the records are not older than an hour");
    clean_up(&group, &hourly(), now_ms + HOUR_MS + 10_000).await;
    assert_eq!(values(&group).len(), 0);

    clean_up(&group, &hourly(), now_ms + 2 * HOUR_MS).await;
    let (end_index, segments) = (group.reader().end_index(), group.reader().segments());
    assert_eq!(segments.len(), 1, "{segments:?}");
    for hours in 3..10 {
        clean_up(&group, &hourly(), now_ms + hours * HOUR_MS).await;
    }
    assert_eq!((group.reader().end_index(), group.reader().segments()), (end_index, segments));
    // The next record gets offset 2, which shows that the clean-up consumed no offset.
    assert_eq!(append(&group, batch(&["c"], None)).await.map(|at| at.base_offset), Ok(Offset::new(2)));
}

#[tokio::test]
async fn deleted_records_free_disk_space_without_an_append() {
    let (machine, host, group) = start(SimulatedEnvironment::new(2)).await;
    group.set_config(LogConfig::default(), Durability::Synced).await.expect("the config is valid");
    for _ in 0..10 {
        append(&group, batch(&["x".repeat(10_000).as_str()], None)).await.expect("the append succeeds");
    }
    assert!(log_bytes(&group) > 100_000);
    assert_eq!(group.delete_records(Offset::new(5)).await, Ok(Offset::new(5)));
    clean_up(&group, &LogConfig::default(), machine.machine.now_ms()).await;
    assert_eq!(values(&group).len(), 5, "the other records are still readable");
    assert_eq!(group.delete_records(Offset::new(10)).await, Ok(Offset::new(10)));
    clean_up(&group, &LogConfig::default(), machine.machine.now_ms()).await;
    assert!(log_bytes(&group) < 1_000, "{:?}", group.reader().segments());

    drop((group, host));
    let (_machine, _host, group) = start(machine.machine.crash(3)).await;
    assert_eq!(append(&group, batch(&["c"], None)).await.map(|at| at.base_offset), Ok(Offset::new(10)));
}

/// Regression: a clean-up that kept more entries than the pending purge of the previous one chose an older snapshot.
/// The leader then sent that snapshot to followers in a loop, and stopped once its file was deleted.
#[tokio::test]
async fn the_snapshot_covers_a_purge_that_was_pending_during_the_next_clean_up() {
    let (machine, host, group) = start(SimulatedEnvironment::new(6)).await;
    for offset in 1..=3 {
        append(&group, batch(&["a"], None)).await.expect("the append succeeds");
        group.delete_records(Offset::new(offset)).await.expect("the record is committed");
    }
    let (config, now_ms) = (LogConfig::default(), machine.machine.now_ms());
    let second_segment = group.reader().segments()[1].name.base_index;
    for index in [None, Some(second_segment)] {
        let hold = crate::Hold { offset: None, index };
        group.clean_up(&config, now_ms, DecodeLimits::DEFAULT, hold).await.expect("the clean-up succeeds");
    }
    // The log handles requests in order, so the purge is done once a later append is.
    append(&group, batch(&["b"], None)).await.expect("the append succeeds");
    assert!(group.reader().raft_start() > second_segment);
    let raft = host.peers().groups().all()[&group.identity()].raft.clone();
    let snapshot = raft.get_snapshot().await.expect("the group runs").expect("a snapshot covers the purge");
    let snapshot_end = snapshot.meta.last_log_id.map(|last| RaftIndex::new(last.index() + 1));
    assert_eq!(snapshot_end, Some(group.reader().raft_start()));
}

#[tokio::test]
async fn idle_partition_is_compacted_when_its_segment_is_due() {
    compacts_after_an_hour(LogConfig { segment_ms: HOUR_MS.unsigned_abs(), ..LogConfig::default() }).await;
}

#[tokio::test]
async fn overwritten_values_are_removed_after_the_maximum_compaction_lag() {
    let max_compaction_lag_ms = Some(HOUR_MS.unsigned_abs());
    compacts_after_an_hour(LogConfig { max_compaction_lag_ms, ..LogConfig::default() }).await;
}

async fn compacts_after_an_hour(config: LogConfig) {
    let (machine, _host, group) = start(SimulatedEnvironment::new(4)).await;
    let config = LogConfig { cleanup_policy: CleanupPolicy::Compact, min_cleanable_dirty_ratio: 0.9, ..config };
    group.set_config(config.clone(), Durability::Synced).await.expect("the config is valid");
    let now_ms = machine.machine.now_ms();
    let mut written_ms = now_ms;
    // Compaction must also run in the second round, although the new records are then only a small part of the log.
    for expected in [["1", "3"], ["1", "4"]] {
        for (key, value) in [("a", "1"), ("b", "2"), ("b", expected[1])] {
            if expected[1] == "4" && key == "a" {
                continue;
            }
            let value = if value == "1" { "1".repeat(5_000) } else { value.to_owned() };
            append(&group, keyed(key, &value)).await.expect("the append succeeds");
        }
        clean_up(&group, &config, written_ms + HOUR_MS / 2).await;
        assert!(values(&group).iter().any(|value| value == "2"), "{expected:?}: compaction is not due yet");
        for _ in 0..3 {
            clean_up(&group, &config, written_ms + HOUR_MS + 10_000).await;
        }
        let left: Vec<_> = values(&group).iter().map(|value| value[..1].to_owned()).collect();
        assert_eq!(left, expected);
        written_ms += 2 * HOUR_MS;
        machine.machine.set_now_ms(written_ms);
    }
    let end_index = group.reader().end_index();
    for hours in 5..10 {
        clean_up(&group, &config, now_ms + hours * HOUR_MS).await;
    }
    assert_eq!(group.reader().end_index(), end_index, "cleanup appends nothing more");
}

/// Regression: a single append made while the clock was a year ahead stopped retention for a year.
#[tokio::test]
async fn retention_resumes_after_a_clock_that_was_ahead_is_corrected() {
    let (machine, _host, group) = start(SimulatedEnvironment::new(5)).await;
    group.set_config(hourly(), Durability::Synced).await.expect("the config is valid");
    let begun_ms = machine.machine.now_ms();
    append(&group, batch(&["before"], None)).await.expect("the append succeeds");
    machine.machine.set_now_ms(begun_ms + YEAR_MS);
    append(&group, batch(&["ahead"], None)).await.expect("the append succeeds");
    machine.machine.set_now_ms(begun_ms + 1_000);
    append(&group, batch(&["after"], None)).await.expect("the append succeeds");
    let lag_since_ms = group.reader().append_time_ms(Offset::new(2), Offset::new(3)).expect("the log is readable");
    assert!(lag_since_ms.is_some_and(|since_ms| since_ms <= begun_ms + 1_000), "{lag_since_ms:?}");

    clean_up(&group, &hourly(), begun_ms + 2_000).await;
    assert_eq!(values(&group), ["before", "ahead", "after"], "no record is older than an hour");
    // Clean up every minute for three hours, with an append every 30 minutes.
    let mut kept = Vec::new();
    for minutes in 1..180 {
        let now_ms = begun_ms + minutes * 60_000;
        machine.machine.advance(Duration::from_secs(60));
        if minutes % 30 == 0 {
            append(&group, batch(&[&minutes.to_string()], None)).await.expect("the append succeeds");
        }
        clean_up(&group, &hourly(), now_ms).await;
        kept = values(&group);
        assert!(minutes >= 60 || kept.len() >= 3, "{minutes}: {kept:?}");
    }
    assert!(kept.iter().any(|value| value == "150"), "{kept:?}");
    assert!(!kept.iter().any(|value| ["before", "ahead", "after", "30"].contains(&value.as_str())), "{kept:?}");
    assert!(group.reader().end_index() < RaftIndex::new(60), "{}", group.reader().end_index());
}

/// Regression: while append times were ahead, retention believed the file times of a broker whose clock was behind.
#[tokio::test]
async fn file_time_alone_expires_no_record() {
    const NOW_MS: i64 = 1_700_000_000_000;
    let (machine, host, group) = start(SimulatedEnvironment::new(5)).await;
    group.set_config(hourly(), Durability::Synced).await.expect("the config is valid");
    for (error_ms, value) in [(YEAR_MS, "ahead"), (-YEAR_MS, "behind")] {
        machine.machine.set_now_ms(NOW_MS + error_ms);
        append(&group, batch(&[value], None)).await.expect("the append succeeds");
    }
    for _ in 0..2 {
        machine.machine.advance(Duration::from_secs(20 * 60));
        clean_up(&group, &LogConfig { segment_ms: 1, ..hourly() }, NOW_MS).await;
        assert_eq!(values(&group), ["ahead", "behind"]);
    }

    drop((group, host));
    let (machine, _host, group) = start(machine.machine.crash(1)).await;
    clean_up(&group, &hourly(), NOW_MS).await;
    assert_eq!(values(&group), ["ahead", "behind"]);
    machine.machine.advance(Duration::from_secs(61 * 60));
    clean_up(&group, &hourly(), NOW_MS + HOUR_MS).await;
    assert_eq!(values(&group), [""; 0]);
}

/// Sends the first batch of a producer, and returns whether it counted as a duplicate.
async fn is_repeat(group: &Group, producer: u64) -> bool {
    let (id, epoch) = (ProducerId::new(producer), ProducerEpoch::new(0));
    let stamp = ProducerStamp { id, epoch, base_sequence: Some(Sequence::new(0)) };
    append(group, batch(&["x"], Some(stamp))).await.expect("the append succeeds").is_duplicate
}

#[tokio::test]
async fn trim_drops_the_oldest_producers_and_a_replay_agrees() {
    let (machine, host, group) = start(SimulatedEnvironment::new(7)).await;
    group.set_config(LogConfig::default(), Durability::Synced).await.expect("the config is valid");
    for producer in 0..5 {
        assert!(!is_repeat(&group, producer).await);
    }
    assert_eq!(group.trim_producers(2, machine.machine.now_ms()).await, Ok(3));
    assert_eq!(group.producer_count(), 2);

    drop((group, host));
    let (_machine, _host, group) = start(machine.machine.crash(1)).await;
    assert_eq!(group.producer_count(), 2);
    assert!(is_repeat(&group, 3).await && is_repeat(&group, 4).await && !is_repeat(&group, 2).await);
}

/// Regression: only a later batch expired producers, so an idle partition kept them forever.
#[tokio::test]
async fn idle_partition_expires_its_producers_once() {
    let (machine, _host, group) = start(SimulatedEnvironment::new(8)).await;
    assert!(!is_repeat(&group, 1).await);
    let (written_ms, end_index) = (machine.machine.now_ms(), group.reader().end_index());
    for (hours, producers, entries) in [(23, 1, 0), (26, 0, 1), (99, 0, 1)] {
        machine.machine.set_now_ms(written_ms + hours * HOUR_MS);
        assert_eq!(group.trim_producers(usize::MAX, machine.machine.now_ms()).await, Ok(0));
        assert_eq!((group.producer_count(), group.reader().end_index()), (producers, end_index + entries));
    }
}

/// Regression: every run listed the snapshots of every partition and queued a request for its writer. A runtime
/// with one thread would run blocking work inline, and so hide it.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clean_up_with_nothing_to_do_waits_for_no_other_thread() {
    let (machine, _host, group) = start(SimulatedEnvironment::new(9)).await;
    for _ in 0..5 {
        append(&group, batch(&["x".repeat(600).as_str()], None)).await.expect("the append succeeds");
    }
    let (config, now_ms) = (hourly(), machine.machine.now_ms());
    let run = group.clean_up(&config, now_ms, DecodeLimits::DEFAULT, crate::Hold::default());
    assert!(matches!(futures_util::FutureExt::now_or_never(run), Some(Ok(()))));
}

/// Appends a record to an empty log, seals its segment, and returns the row of an object with the entries up to there.
async fn first_object(group: &Group) -> Row {
    append(group, batch(&["a"], None)).await.expect("the append succeeds");
    group.seal_segment().await.expect("the replica is the leader");
    let reader = group.reader();
    let mut sealed = reader.segments().into_iter().filter_map(|segment| segment.summary);
    let end = sealed.find(|summary| summary.end_offset > Offset::ZERO).expect("the record is in a sealed segment");
    let mut builder = ObjectBuilder::new(0);
    for frame in reader.read_entries(reader.raft_start(), end.end_index, u64::MAX).expect("the log is readable") {
        assert!(builder.push(&frame, false));
    }
    let home = Home { cluster_id: ClusterId::new([1; 16]), topic_id: group.identity().topic_id };
    let name = ObjectName { end_offset: end.end_offset, recovery: 0, epoch: epoch_of(group), random: 0 };
    builder.finish().expect("the object has entries").row(home, name)
}

fn epoch_of(group: &Group) -> LeaderEpoch {
    group.leadership().borrow().epoch
}

/// The sweep of a leader in between may have deleted the object.
#[tokio::test]
async fn an_object_of_an_earlier_epoch_is_not_added() {
    let (_machine, _host, group) = start(SimulatedEnvironment::new(7)).await;
    let add = TierEntry::Add { row: first_object(&group).await };
    let epoch = epoch_of(&group);
    let outcome = group.change_tier(&add, LeaderEpoch::new(epoch.get() - 1)).await;
    assert!(outcome.is_err() && group.tier_state().rows.is_empty(), "the stale entry was applied");
    assert_eq!(group.change_tier(&add, epoch).await, Ok(true));
}

/// Such a segment ends at the local start, but it may have changes of queues that no object has yet.
#[tokio::test]
async fn a_segment_without_records_stays_until_its_upload() {
    let (_machine, _host, group) = start(SimulatedEnvironment::new(8)).await;
    let row = first_object(&group).await;
    let uploaded = row.span.end;
    for entry in [TierEntry::Add { row }, TierEntry::LocalStart { offset: uploaded.offset }] {
        assert_eq!(group.change_tier(&entry, row.name.epoch).await, Ok(true));
    }
    group.seal_segment().await.expect("the replica is the leader");
    append(&group, batch(&["b"], None)).await.expect("the append succeeds");
    let mut sealed = group.reader().segments().into_iter().filter_map(|segment| segment.summary);
    assert!(sealed.any(|summary| summary.end_offset == uploaded.offset && summary.end_index > uploaded.index));

    group.release_uploaded().await.expect("the release succeeds");
    // The log handles requests in order, so the purge is done once a later append is.
    append(&group, batch(&["c"], None)).await.expect("the append succeeds");
    assert_eq!(group.reader().raft_start(), uploaded.index, "only uploaded entries are released");
}

/// Regression: a round kept all rewritten segments until its end, so it needed room for the whole partition again.
#[tokio::test]
async fn compaction_needs_room_for_about_one_segment() {
    const SEGMENT_BYTES: u64 = 64 * 1024;
    let (machine, host, group) = start(SimulatedEnvironment::new(7)).await;
    let config =
        LogConfig { segment_bytes: SEGMENT_BYTES, cleanup_policy: CleanupPolicy::Compact, ..LogConfig::default() };
    group.set_config(config.clone(), Durability::Synced).await.expect("the config is valid");
    // Each segment has a value that a later one replaces, so all are rewritten.
    for key in (0..200).chain((0..200).step_by(5)) {
        append(&group, keyed(&format!("key-{key}"), &"x".repeat(8000))).await.expect("the append succeeds");
    }
    let before = log_bytes(&group);
    let disk = &machine.machine;
    let used_bytes = disk.total_bytes(host.path()).expect("it runs") - disk.free_bytes(host.path()).expect("it runs");
    disk.set_capacity_bytes(used_bytes + 3 * SEGMENT_BYTES);
    until("the log is compacted", async || {
        clean_up(&group, &config, disk.now_ms()).await;
        log_bytes(&group) < before - 30 * 8000
    })
    .await;
}

/// Regression: the first segment did not fit, so the round never reached those that would have freed the disk.
#[tokio::test]
async fn compaction_passes_a_segment_for_which_it_has_no_room() {
    const SEGMENT_BYTES: u64 = 256 * 1024;
    let (machine, host, group) = start(SimulatedEnvironment::new(8)).await;
    let config =
        LogConfig { segment_bytes: SEGMENT_BYTES, cleanup_policy: CleanupPolicy::Compact, ..LogConfig::default() };
    group.set_config(config.clone(), Durability::Synced).await.expect("the config is valid");
    for key in (0..30).chain([0; 150]) {
        append(&group, keyed(&format!("key-{key}"), &"x".repeat(8000))).await.expect("the append succeeds");
    }
    let disk = &machine.machine;
    let used_bytes = disk.total_bytes(host.path()).expect("it runs") - disk.free_bytes(host.path()).expect("it runs");
    disk.set_capacity_bytes(used_bytes + SEGMENT_BYTES / 2);
    until("the log is compacted", async || {
        // The first round reports the segment that it has passed.
        drop(group.clean_up(&config, disk.now_ms(), DecodeLimits::DEFAULT, crate::Hold::default()).await);
        log_bytes(&group) < 2 * SEGMENT_BYTES + 30 * 8000
    })
    .await;
}
