//! Small synced appends share the append journal.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::test_logs::{
    DIR, Record, SEGMENT_BYTES, all_ok, append, config, done, frame, identity, open, run_until, run_until_taken, steps,
    syncs_of, values,
};
use crate::append_journal::overlay;
use crate::environment::simulated::{FaultTarget, SimulatedEnvironment};
use crate::environment::{Environment, OpenMode};
use crate::storage::{Durability, LogHandle, Request, Storage, StorageConfig, outcome};
use crate::{Log, LogConfig, OpenError, SegmentName};

const INTERVAL: Duration = Duration::from_secs(10);

struct Broker {
    machine: SimulatedEnvironment,
    storage: Storage,
    logs: Vec<LogHandle>,
}

impl Broker {
    fn new(logs: u32) -> Self {
        Self::start(SimulatedEnvironment::new(1), None, logs)
    }

    fn start(machine: SimulatedEnvironment, syncfs_files_min: Option<usize>, logs: u32) -> Self {
        machine.create_dir_all(Path::new(DIR)).unwrap();
        let config = StorageConfig { syncfs_files_min, checkpoint_interval_ms: 10_000, ..config() };
        let storage = Storage::start(Arc::new(machine.clone()), Path::new(DIR), config).unwrap();
        storage.append_journal().enable();
        let mut broker = Self { machine, storage, logs: Vec::new() };
        broker.logs =
            (0..logs).map(|partition| broker.storage.add(broker.open(partition).unwrap().writer).unwrap()).collect();
        broker.machine.run_until_idle();
        broker.machine.start_trace();
        broker
    }

    fn open(&self, partition: u32) -> Result<Log, OpenError> {
        Log::open_journaled(self.storage.append_journal(), identity(partition), LogConfig::default())
    }

    /// Appends entry `index` to all logs, and returns the trace.
    fn round(&self, index: u64, padding: usize) -> Vec<String> {
        let submit = |log: &LogHandle| {
            let (completion, appended) = outcome();
            log.append(vec![frame(log.identity(), index, index, padding)], Durability::Synced, completion).unwrap();
            appended
        };
        let outcomes: Vec<_> = self.logs.iter().map(submit).collect();
        self.machine.run_until_idle();
        all_ok(outcomes);
        self.machine.take_trace()
    }

    /// Lets a checkpoint interval pass, and returns the trace.
    fn wait(&self) -> Vec<String> {
        self.machine.advance(INTERVAL);
        self.storage.tick();
        self.machine.run_until_idle();
        self.machine.take_trace()
    }

    fn end(&mut self, request: Request) {
        self.logs.pop().unwrap().submit(request).unwrap();
        self.machine.run_until_idle();
    }
}

fn journal_files(machine: &SimulatedEnvironment) -> Vec<PathBuf> {
    machine.files().into_iter().filter(|file| file.to_string_lossy().contains("appends-")).collect()
}

fn count(trace: &[String], text: &str) -> usize {
    trace.iter().filter(|line| line.contains(text)).count()
}

/// Replaces the frames of a log by zeros, as if none had reached the disk.
fn lose_frames(machine: &SimulatedEnvironment, partition: u32) {
    let path = identity(partition).dir(Path::new(DIR)).join("00000000000000000000-0.log");
    machine.set_contents(&path, &machine.read_contents(&path).unwrap()[..64]);
}

fn recovered(machine: &SimulatedEnvironment, partition: u32) -> Vec<u64> {
    values(&open(Arc::new(machine.clone()), partition, SEGMENT_BYTES).reader).1
}

#[test]
fn round_of_many_logs_takes_one_write_and_one_sync() {
    for syncfs_files_min in [None, Some(2)] {
        let broker = Broker::start(SimulatedEnvironment::new(1), syncfs_files_min, 50);
        broker.round(0, 0);
        let trace = broker.round(1, 0);
        assert_eq!(count(&trace, " sync"), 1, "{trace:#?}");
        assert_eq!(count(&trace, " sync /data/appends-"), 1);
        assert_eq!(count(&trace, " write /data/appends-"), 1);
        let next = broker.machine.crash(1);
        (0..50).for_each(|partition| assert_eq!(recovered(&next, partition), [0, 1]));
    }
}

#[test]
fn large_appends_are_written_once() {
    let broker = Broker::new(2);
    let trace = broker.round(0, 40_000);
    assert_eq!([syncs_of(&trace, 0), syncs_of(&trace, 1)], [1, 1]);
    assert_eq!(journal_files(&broker.machine), [""; 0].map(PathBuf::from));
}

#[test]
fn small_append_does_not_wait_for_the_syncs_of_large_ones() {
    for seed in 0..20 {
        let broker = Broker::start(SimulatedEnvironment::new(seed), None, 25);
        let (quiet, bulk) = broker.logs.split_first().unwrap();
        let completed = Record::default();
        for log in bulk {
            log.append(vec![frame(log.identity(), 0, 0, 40_000)], Durability::Synced, completed.note(0)).unwrap();
        }
        run_until_taken(&broker.machine, &broker.storage);
        quiet.append(vec![frame(identity(0), 0, 0, 0)], Durability::Synced, completed.note(1)).unwrap();
        run_until(&broker.machine, || completed.len() > 0);
        assert_eq!(completed.take(), [(1, true)], "seed {seed}");
    }
}

/// The journal has only the second entry, so its record is useless until the segment has the first.
#[test]
fn small_append_waits_for_the_sync_of_a_large_one_in_its_log() {
    for seed in 0..50 {
        let broker = Broker::start(SimulatedEnvironment::new(seed), None, 1);
        broker.logs[0].append(vec![frame(identity(0), 0, 0, 40_000)], Durability::Synced, drop).unwrap();
        run_until_taken(&broker.machine, &broker.storage);
        let small = append(&broker.logs[0], 1..2, Durability::Synced);
        run_until(&broker.machine, || small.try_take().is_some());
        assert_eq!(recovered(&broker.machine.crash(seed), 0), [0, 1], "seed {seed}");
    }
}

#[test]
fn medium_appends_use_the_journal_only_without_syncfs() {
    for (syncfs_files_min, sync) in [(None, " sync /data/appends-"), (Some(2), " sync all")] {
        let broker = Broker::start(SimulatedEnvironment::new(1), syncfs_files_min, 20);
        broker.round(0, 0);
        let trace = broker.round(1, 16_000);
        assert_eq!([count(&trace, " sync"), count(&trace, sync)], [1, 1], "{trace:#?}");
    }
}

#[test]
fn busy_log_syncs_its_segment_for_each_256_kibibytes() {
    let broker = Broker::new(1);
    let syncs: usize = (0..250).map(|index| syncs_of(&broker.round(index, 10_000), 0)).sum();
    assert_eq!(syncs, 9);
}

#[test]
fn log_uses_the_journal_from_its_first_checkpoint_after_that_is_enabled() {
    let machine = SimulatedEnvironment::new(1);
    machine.create_dir_all(Path::new(DIR)).unwrap();
    let config = StorageConfig { checkpoint_interval_ms: 10_000, ..config() };
    let storage = Storage::start(Arc::new(machine.clone()), Path::new(DIR), config).unwrap();
    let mut broker = Broker { machine, storage, logs: Vec::new() };
    broker.logs.push(broker.storage.add(broker.open(0).unwrap().writer).unwrap());
    broker.machine.start_trace();
    let checkpoint = identity(0).dir(Path::new(DIR)).join("checkpoint");
    let released_bytes = 16 + 77 + 4;

    broker.round(0, 0);
    broker.wait();
    assert_eq!(syncs_of(&broker.round(1, 0), 0), 1);
    assert_eq!(broker.machine.read_contents(&checkpoint).unwrap().len(), released_bytes);

    broker.storage.append_journal().enable();
    broker.wait();
    assert_eq!(syncs_of(&broker.round(2, 0), 0), 0);

    broker.storage.shutdown().unwrap();
    assert_eq!(broker.machine.read_contents(&checkpoint).unwrap().len(), released_bytes);
    assert_eq!(journal_files(&broker.machine), [""; 0].map(PathBuf::from), "a clean shutdown leaves no journal");
}

#[test]
fn segments_are_synced_late_and_checkpointed_and_then_the_disk_rests() {
    let broker = Broker::new(40);
    broker.round(0, 0);
    let trace = broker.wait();
    (0..40).for_each(|partition| assert_eq!(syncs_of(&trace, partition), 1));
    assert_eq!(count(&broker.wait(), " rename "), 40);
    let operations = broker.machine.operations();
    broker.wait();
    assert_eq!(broker.machine.operations(), operations);
}

#[test]
fn late_syncs_are_spread_while_appends_wait_for_them() {
    let broker = Broker::new(40);
    let mut late_syncs = Vec::new();
    for index in 0..160 {
        let trace = broker.round(index, 0);
        late_syncs.push((0..40).map(|partition| syncs_of(&trace, partition)).sum::<usize>());
        broker.machine.advance(INTERVAL / 100);
    }
    assert_eq!(late_syncs.iter().sum::<usize>(), 40);
    assert!(late_syncs.iter().all(|syncs| *syncs <= 2), "{late_syncs:?}");
}

#[test]
fn journal_stays_within_two_files_and_its_share_of_the_disk() {
    const DISK_BYTES: u64 = 8 * 1024 * 1024;
    let machine = SimulatedEnvironment::new(1);
    machine.set_capacity_bytes(DISK_BYTES);
    let broker = Broker::start(machine, None, 3);
    for index in 0..300 {
        broker.round(index, 1000);
    }
    assert!(broker.storage.append_journal().written_bytes().get() > DISK_BYTES / 10);
    let files = journal_files(&broker.machine);
    assert_eq!(files.len(), 2);
    for file in files {
        assert!(broker.machine.read_contents(&file).unwrap().len() as u64 <= DISK_BYTES / 64);
    }
}

#[test]
fn failure_of_the_journal_fails_no_append_and_passes() {
    for (target, requests_before) in [(FaultTarget::Sync, 0), (FaultTarget::Write, 2), (FaultTarget::Read, 0)] {
        let broker = Broker::new(2);
        broker.round(0, 0);
        broker.machine.fail(target, requests_before..requests_before + 1);
        assert_eq!(syncs_of(&broker.round(1, 0), 1), 1, "{target:?}");
        assert!(broker.storage.append_journal().take_failure().is_some());
        assert_eq!(count(&broker.round(2, 0), "appends-"), 0, "the journal rests");
        broker.wait();
        assert_eq!(syncs_of(&broker.round(3, 0), 1), 0, "{target:?}");
        assert!(broker.storage.append_journal().take_failure().is_none());
        assert_eq!(recovered(&broker.machine.crash(1), 1), [0, 1, 2, 3]);
    }
}

#[test]
fn full_disk_stops_the_journal_but_not_the_allocated_segments() {
    let broker = Broker::new(1);
    broker.round(0, 0);
    broker.machine.set_capacity_bytes(0);
    for index in 1..20 {
        broker.round(index, 1000);
    }
    let failure = broker.storage.append_journal().take_failure().unwrap();
    assert_eq!(failure.kind(), std::io::ErrorKind::StorageFull);
    assert_eq!(recovered(&broker.machine.crash(1), 0).len(), 20);
}

#[test]
fn frames_that_the_page_cache_has_lost_are_not_journaled() {
    let broker = Broker::new(1);
    done(&broker.machine, append(&broker.logs[0], 0..1, Durability::Written));
    broker.machine.flip_bit(&identity(0).dir(Path::new(DIR)).join("00000000000000000000-0.log"), 100, 0);
    assert_eq!(syncs_of(&broker.round(1, 0), 0), 1, "only a sync of the segment can report the failed write-back");
}

#[test]
fn entries_outlast_a_failed_late_sync_while_their_log_is_open_or_closed() {
    for is_closed in [false, true] {
        let mut broker = Broker::new(2);
        broker.round(0, 0);
        broker.machine.fail(FaultTarget::Sync, 1..2);
        broker.wait();
        lose_frames(&broker.machine, 1);
        if is_closed {
            broker.end(Request::Close(Box::new(|outcome| assert!(outcome.is_err()))));
        } else {
            broker.logs.pop();
        }
        for index in 1..5 {
            broker.round(index, 0);
            broker.wait();
        }
        assert_eq!(recovered(&broker.machine.crash(1), 1), [0], "closed: {is_closed}");
    }
}

#[test]
fn reopened_log_gets_what_its_failed_late_sync_has_lost() {
    let mut broker = Broker::new(1);
    broker.round(0, 0);
    broker.machine.fail(FaultTarget::Sync, 0..1);
    broker.wait();
    broker.end(Request::Close(Box::new(drop)));
    lose_frames(&broker.machine, 0);
    broker.machine.fail(FaultTarget::Sync, 0..1);
    assert!(broker.open(0).unwrap_err().retriable());
    assert_eq!(values(&broker.open(0).unwrap().reader).1, [0]);
}

#[test]
fn sync_that_succeeds_behind_a_failed_one_releases_no_record() {
    for seed in 0..30 {
        let mut broker = Broker::start(SimulatedEnvironment::new(seed), None, 1);
        broker.round(0, 0);
        broker.machine.fail(FaultTarget::Sync, 0..1);
        broker.machine.advance(INTERVAL);
        broker.storage.tick();
        run_until_taken(&broker.machine, &broker.storage);
        // With some seeds, the sync of this append is prepared before the late sync has failed.
        broker.logs[0].append(vec![frame(identity(0), 1, 1, 40_000)], Durability::Synced, drop).unwrap();
        broker.end(Request::Close(Box::new(drop)));
        lose_frames(&broker.machine, 0);
        assert_eq!(values(&broker.open(0).unwrap().reader).1, [0], "seed {seed}");
    }
}

#[test]
fn checkpoints_that_fall_due_together_choose_one_key() {
    for seed in 0..30 {
        let mut broker = Broker::start(SimulatedEnvironment::new(seed), None, 1);
        // A reset leaves the log without a key.
        broker.logs[0].with_writer(|writer| writer.reset_to(SegmentName::FIRST).unwrap()).unwrap();
        broker.round(0, 0);
        for index in 1..10 {
            append(&broker.logs[0], index..index + 1, Durability::Written);
            broker.machine.advance(INTERVAL);
            steps(&broker.machine, 2);
        }
        broker.round(10, 0);
        broker.end(Request::Abandon(Box::new(drop)));
        assert_eq!(recovered(&broker.machine.crash(seed), 0).len(), 11, "seed {seed}");
    }
}

#[test]
fn deleted_log_holds_up_nothing() {
    let mut broker = Broker::new(2);
    broker.round(0, 0);
    broker.end(Request::Abandon(Box::new(drop)));
    let dir = identity(1).dir(Path::new(DIR));
    for name in broker.machine.list_files(&dir).unwrap() {
        broker.machine.remove_file(&dir.join(name)).unwrap();
    }
    for index in 1..4 {
        broker.wait();
        assert_eq!(syncs_of(&broker.round(index, 0), 0), 0);
    }
}

#[test]
fn records_after_a_torn_tail_do_not_replace_later_entries() {
    let broker = Broker::new(1);
    (0..3).for_each(|index| drop(broker.round(index, 0)));
    let machine = broker.machine.crash(1);
    lose_frames(&machine, 0);
    // Without the second record, recovery truncates the third.
    machine.flip_bit(&journal_files(&machine)[0], 64 + 56 + 70, 0);
    let broker = Broker::start(machine, None, 1);
    broker.round(1, 40_000);
    assert_eq!(recovered(&broker.machine.crash(2), 0), [0, 1]);
}

/// The journal had the only copy of these entries, and was overwritten soon after the start.
#[test]
fn segment_of_a_damaged_checkpoint_is_completed_but_never_overwritten() {
    let broker = Broker::new(2);
    (0..3).for_each(|index| drop(broker.round(index, 0)));
    let machine = broker.machine.kill();
    let path = |partition, name| identity(partition).dir(Path::new(DIR)).join(name);
    let segments = [0, 1].map(|partition| path(partition, "00000000000000000000-0.log"));
    let whole = machine.read_contents(&segments[0]).unwrap();
    lose_frames(&machine, 0);
    machine.set_contents(&segments[1], &[7; 1000]);
    (0..2).for_each(|partition| machine.set_contents(&path(partition, "checkpoint"), b"damaged"));

    for failed_syncs in [0, 1] {
        let machine = machine.duplicate();
        machine.fail(FaultTarget::Sync, 0..failed_syncs);
        let broker = Broker::start(machine, None, 0);
        assert!(broker.open(0).is_err());
        let machine = broker.machine.crash(1);
        assert_eq!(machine.read_contents(&segments[0]).unwrap(), whole[..64 + 3 * 56]);
        assert_eq!(machine.read_contents(&segments[1]).unwrap(), [7; 1000]);
    }
}

#[test]
fn inspection_sees_the_entries_that_only_the_journal_has() {
    let broker = Broker::new(2);
    (0..25).for_each(|index| drop(broker.round(index, 9000)));
    let whole = broker.machine.kill();
    let machine = whole.duplicate();
    lose_frames(&machine, 1);
    let operations = machine.operations();
    let completed = overlay(Arc::new(machine.clone()), Path::new(DIR)).unwrap();

    let path = identity(1).dir(Path::new(DIR)).join("00000000000000000000-0.log");
    let file = completed.open_file(&path, OpenMode::Read).unwrap();
    let len = usize::try_from(file.len_bytes().unwrap()).unwrap();
    assert_eq!(len, 64 + 25 * 9056);
    let expected = whole.read_contents(&path).unwrap();
    for range in [0..len, 10..20, 60..70, 9000..30_000, len - 1..len] {
        let mut found = vec![7; range.len()];
        file.read_exact_at(&mut found, range.start as u64).unwrap();
        assert!(found == expected[range.clone()], "{range:?}");
    }
    assert!(file.read_exact_at(&mut [0; 2], len as u64 - 1).is_err());
    assert_eq!(machine.operations(), operations, "nothing is changed");
}
