//! The guarantees of a storage thread, one per test.
#![allow(clippy::unwrap_used, reason = "tests")]

mod checkpoint_tests;
mod closing_tests;
mod crash_tests;
mod housekeeping_tests;
mod journal_crash_tests;
mod journal_tests;
mod parallel_tests;
mod plug_tests;
mod test_logs;
mod write_out_tests;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidelog_proto::ids::RaftIndex;

use self::test_logs::{
    DIR, Record, SEGMENT_BYTES, all_ok, append, append_on, config, done, frame, frames, identity, one_log, open,
    run_until, run_until_taken, start, steps, synced, syncs_of, values, values_after_crash,
};
use super::{Append, Durability, LogHandle, Request, ShutdownError, Storage, StorageConfig, SubmitError, outcome};
use crate::environment::simulated::{FaultTarget, SimulatedEnvironment};
use crate::environment::{Environment, RealEnvironment};
use crate::{AppendError, ChainError, Log, LogConfig, LogReader, WriteError};

#[test]
fn synced_append_completes_after_its_sync_and_a_written_one_before() {
    let machine = SimulatedEnvironment::new(1);
    let (_storage, handle, reader) = one_log(&machine, &config());
    machine.start_trace();
    assert_eq!(done(&machine, append(&handle, 0..2, Durability::Written)).end_index, RaftIndex::new(2));
    assert_eq!(syncs_of(&machine.take_trace(), 0), 0);

    assert_eq!(done(&machine, synced(&handle, 2..3)).end_index, RaftIndex::new(3));
    assert_eq!(syncs_of(&machine.take_trace(), 0), 1);
    assert_eq!(values(&reader), (0, vec![0, 1, 2]));
}

#[test]
fn append_during_a_sync_waits_for_the_next_sync() {
    let machine = SimulatedEnvironment::new(2);
    let (storage, handle, _) = one_log(&machine, &config());
    let first = synced(&handle, 0..1);
    run_until_taken(&machine, &storage);
    let second = synced(&handle, 1..2);
    run_until(&machine, || first.try_take().is_some());
    assert_eq!(syncs_of(&machine.take_trace(), 0), 1);
    assert!(second.try_take().is_none());
    machine.run_until_idle();
    assert_eq!(syncs_of(&machine.take_trace(), 0), 1);
    second.try_take().unwrap().unwrap();
}

#[test]
fn queued_appends_share_a_write_and_a_sync() {
    let machine = SimulatedEnvironment::new(3);
    let (_storage, logs) = start(&machine, &config(), 3, SEGMENT_BYTES);
    let mut outcomes = Vec::new();
    for index in 0..20 {
        outcomes.extend(logs.iter().map(|(handle, _)| synced(handle, index..index + 1)));
    }
    let before = machine.operations();
    machine.run_until_idle();
    all_ok(outcomes);
    // The sixty appends take only nine disk operations: one allocation, one write and one sync for each of the logs.
    assert_eq!(machine.operations() - before, 9);
}

#[test]
fn empty_synced_append_syncs_earlier_appends() {
    let machine = SimulatedEnvironment::new(4);
    let (_storage, handle, _) = one_log(&machine, &config());
    let written = append(&handle, 0..5, Durability::Written);
    let all = synced(&handle, 5..5);
    done(&machine, written);
    assert_eq!(all.try_take().unwrap().unwrap().end_index, RaftIndex::new(5));
    assert_eq!(values_after_crash(&machine, 1).1.len(), 5);
}

#[test]
fn failed_sync_poisons_only_its_log_and_is_never_retried() {
    let machine = SimulatedEnvironment::new(5);
    let (storage, logs) = start(&machine, &config(), 3, SEGMENT_BYTES);
    let outcomes: Vec<_> = logs.iter().flat_map(|(handle, _)| [synced(handle, 0..1), synced(handle, 1..2)]).collect();
    machine.start_trace();
    machine.fail(FaultTarget::Sync, 1..2);
    machine.run_until_idle();
    let outcomes: Vec<_> = outcomes.into_iter().map(|outcome| outcome.try_take().unwrap()).collect();
    assert!(matches!(&outcomes[2], Err(AppendError::Write(WriteError::Io { .. }))), "{outcomes:?}");
    assert!(matches!(&outcomes[3], Err(AppendError::Write(WriteError::Poisoned))), "{outcomes:?}");
    assert!(outcomes[..2].iter().chain(&outcomes[4..]).all(Result::is_ok), "{outcomes:?}");

    let refused = logs[1].0.append(Vec::new(), Durability::Synced, |_| panic!("it was rejected")).unwrap_err();
    assert!(matches!(refused, SubmitError::Poisoned(Request::Append(_))) && !refused.retriable());
    let (completion, closed) = outcome();
    logs[1].0.close(completion).unwrap();
    let others = [synced(&logs[0].0, 2..3), synced(&logs[2].0, 2..3)];
    machine.run_until_idle();
    assert!(matches!(closed.try_take().unwrap(), Err(WriteError::Poisoned)));
    all_ok(others);
    storage.shutdown().unwrap();
    assert_eq!(syncs_of(&machine.take_trace(), 1), 1);
}

/// On XFS with NVMe, a request for 24 partitions took longer than on a disk whose syncs were five times slower.
#[test]
fn many_fast_syncs_overlap() {
    const SYNC: Duration = Duration::from_micros(200);
    let machine = SimulatedEnvironment::new(5);
    let (_storage, logs) = start(&machine, &config(), 24, SEGMENT_BYTES);
    machine.set_sync_time(SYNC);
    let outcomes: Vec<_> = logs.iter().map(|(handle, _)| synced(handle, 0..1)).collect();
    let begun = machine.monotonic();
    machine.run_until_idle();
    all_ok(outcomes);
    assert_eq!(machine.monotonic() - begun, 2 * SYNC);
}

/// Without `syncfs`, one write to each of 100 partitions took 30 s on a disk with syncs of 300 ms.
#[test]
fn slow_syncs_overlap_and_a_failed_one_poisons_only_its_log() {
    const SYNC: Duration = Duration::from_millis(300);
    let machine = SimulatedEnvironment::new(5);
    let (_storage, logs) = start(&machine, &config(), 100, SEGMENT_BYTES);
    machine.set_sync_time(SYNC);
    let outcomes: Vec<_> = logs.iter().map(|(handle, _)| synced(handle, 0..1)).collect();
    machine.start_trace();
    machine.fail(FaultTarget::Sync, 70..71);
    let begun = machine.monotonic();
    machine.run_until_idle();
    // The first sync shows that the disk is slow. Then 64 overlap, and the other 35.
    assert_eq!(machine.monotonic() - begun, 3 * SYNC);
    let failed: Vec<_> = (0..100).filter(|&log| outcomes[log].try_take().unwrap().is_err()).collect();
    assert_eq!(failed, [70]);
    let trace = machine.take_trace();
    assert!((0..100).all(|log| syncs_of(&trace, log) == 1));
}

#[test]
fn failed_write_poisons_its_log_and_fails_all_waiting_appends() {
    let machine = SimulatedEnvironment::new(6);
    let (storage, logs) = start(&machine, &config(), 2, SEGMENT_BYTES);
    let (handle, reader) = &logs[0];
    let waiting = synced(handle, 0..1);
    run_until(&machine, || reader.end_index() == RaftIndex::new(1));
    machine.fail(FaultTarget::Write, 0..1);
    let failing = synced(handle, 1..2);
    let later = synced(handle, 2..3);
    machine.run_until_idle();
    drop(waiting.try_take().unwrap());
    assert!(matches!(failing.try_take().unwrap(), Err(AppendError::Write(WriteError::Io { .. }))));
    assert!(matches!(later.try_take().unwrap(), Err(AppendError::Write(WriteError::Poisoned))));
    done(&machine, synced(&logs[1].0, 0..1));
    let error = storage.shutdown().unwrap_err();
    assert!(matches!(&error, ShutdownError::Logs(failures) if failures.len() == 1), "{error}");
}

/// Appends to two logs. Returns how many file system syncs and how many single-file syncs the appends caused.
fn syncs_of_two(machine: &SimulatedEnvironment, logs: &[(LogHandle, LogReader)], index: u64) -> (usize, usize) {
    machine.start_trace();
    let appended: Vec<_> = logs[..2].iter().map(|(handle, _)| synced(handle, index..index + 1)).collect();
    machine.run_until_idle();
    all_ok(appended);
    let trace = machine.take_trace();
    (trace.iter().filter(|line| line.contains(" sync all")).count(), syncs_of(&trace, 0) + syncs_of(&trace, 1))
}

#[test]
fn logs_are_synced_together_unless_other_processes_have_many_dirty_bytes() {
    let machine = SimulatedEnvironment::new(9);
    let (_storage, logs) = start(&machine, &StorageConfig { syncfs_files_min: Some(2), ..config() }, 3, SEGMENT_BYTES);
    for (index, dirty_elsewhere, expected) in [(0, 0, (1, 0)), (1, 1 << 30, (0, 2)), (2, 0, (1, 0))] {
        machine.set_dirty_elsewhere(dirty_elsewhere);
        assert_eq!(syncs_of_two(&machine, &logs, index), expected);
    }
}

/// Regression: the `syncfs` of the data directory counted for a topic that was linked from a second disk.
#[test]
fn logs_on_another_file_system_are_synced_there() {
    let machine = SimulatedEnvironment::new(9);
    machine.link_files_elsewhere();
    let (_storage, logs) = start(&machine, &StorageConfig { syncfs_files_min: Some(2), ..config() }, 3, SEGMENT_BYTES);
    assert_eq!(syncs_of_two(&machine, &logs, 0).1, 2);
    for seed in 0..10 {
        let log = open(Arc::new(machine.crash(seed)), 0, SEGMENT_BYTES);
        assert_eq!(values(&log.reader), (0, vec![0]));
    }
}

#[test]
fn logs_are_synced_one_by_one_if_syncfs_does_not_report_failures() {
    let machine = SimulatedEnvironment::new(9);
    machine.silence_syncfs();
    let (_storage, logs) = start(&machine, &StorageConfig { syncfs_files_min: Some(2), ..config() }, 3, SEGMENT_BYTES);
    assert_eq!(syncs_of_two(&machine, &logs, 0), (0, 2));
}

#[test]
fn failed_syncfs_poisons_every_log() {
    let machine = SimulatedEnvironment::new(7);
    let (_storage, logs) = start(&machine, &StorageConfig { syncfs_files_min: Some(2), ..config() }, 3, SEGMENT_BYTES);
    let outcomes: Vec<_> = logs[..2].iter().map(|(handle, _)| synced(handle, 0..1)).collect();
    machine.start_trace();
    machine.fail(FaultTarget::Sync, 0..1);
    machine.run_until_idle();
    assert!(machine.take_trace().iter().any(|line| line.contains("sync all: Fail")));
    assert!(outcomes.iter().all(|appended| appended.try_take().unwrap().is_err()));
    for (handle, _) in &logs {
        let refused = handle.with_writer(|_| panic!("it was rejected")).unwrap_err();
        assert!(matches!(refused, SubmitError::Poisoned(Request::Exclusive(_))));
    }
}

#[test]
fn adding_a_log_syncs_its_volatile_entries() {
    let machine = SimulatedEnvironment::new(8);
    let (storage, _) = start(&machine, &config(), 0, SEGMENT_BYTES);
    let mut log = open(Arc::new(machine.clone()), 0, SEGMENT_BYTES);
    log.writer.append(&[frame(identity(0), 0, 0, 0)]).unwrap();
    machine.fail(FaultTarget::Sync, 0..1);
    let handle = storage.add(log.writer).unwrap();
    machine.run_until_idle();
    assert!(matches!(handle.with_writer(|_| ()), Err(SubmitError::Poisoned(_))));
    let (completion, closed) = outcome();
    handle.close(completion).unwrap();
    machine.run_until_idle();
    assert!(matches!(closed.try_take().unwrap(), Err(WriteError::Io { .. })), "the cause is reported");
}

#[test]
fn rejected_append_fails_alone_and_in_order() {
    let machine = SimulatedEnvironment::new(9);
    let (_storage, handle, reader) = one_log(&machine, &config());
    let record = Record::default();
    let foreign = frame(identity(9), 2, 2, 0);
    let requests = [
        frames(&handle, 0..2),
        vec![foreign],
        frames(&handle, 7..8),
        frames(&handle, 2..4),
        Vec::new(),
        frames(&handle, 4..5),
    ];
    for (number, frames) in (0..).zip(requests) {
        handle.append(frames, Durability::Synced, record.note(number)).unwrap();
    }
    machine.run_until_idle();
    assert_eq!(record.take(), [(0, true), (1, false), (2, false), (3, true), (4, true), (5, true)]);
    assert_eq!(values(&reader), (0, (0..5).collect()));
}

#[test]
fn on_a_full_disk_each_append_has_the_same_outcome_as_alone() {
    let machine = SimulatedEnvironment::new(10);
    let (_storage, logs) = start(&machine, &config(), 1, 4096);
    let (handle, reader) = &logs[0];
    // The first segment has one page allocated, and these frames fill it. So the next segment needs new disk space.
    let padded = |indexes: std::ops::Range<u64>| -> Vec<_> {
        indexes.map(|index| frame(handle.identity(), index, index, 900)).collect()
    };
    machine.set_capacity_bytes(0);
    let free = machine.free_bytes(Path::new(DIR)).unwrap();
    assert_eq!(free, 0);
    let outcomes: Vec<_> = [0..1, 1..4, 4..6, 6..7]
        .into_iter()
        .map(|indexes| {
            let (completion, appended) = outcome();
            handle.append(padded(indexes), Durability::Synced, completion).unwrap();
            appended
        })
        .collect();
    machine.run_until_idle();
    let outcomes: Vec<_> = outcomes.into_iter().map(|appended| appended.try_take().unwrap()).collect();
    assert!(outcomes[0].is_ok() && outcomes[1].is_ok(), "{outcomes:?}");
    assert!(matches!(outcomes[2], Err(AppendError::DiskFull { appended: 0, .. })), "{outcomes:?}");
    assert!(matches!(outcomes[3], Err(AppendError::Chain { error: ChainError::Index { .. }, .. })), "{outcomes:?}");
    machine.set_capacity_bytes(u64::MAX);
    done(&machine, synced(handle, 4..6));
    assert_eq!(values(reader), (0, (0..6).collect()));
}

#[test]
fn full_queue_returns_the_request_and_leaves_room_for_other_logs() {
    let machine = SimulatedEnvironment::new(11);
    let bytes = frame(identity(0), 0, 0, 0).frame_bytes() as u64;
    for config in
        [StorageConfig { queue_bytes_max: bytes * 8, ..config() }, StorageConfig { queue_requests_max: 8, ..config() }]
    {
        let machine = machine.crash(1);
        let (storage, logs) = start(&machine, &config, 5, SEGMENT_BYTES);
        let mut outcomes = Vec::new();
        for (handle, _) in &logs[..4] {
            outcomes.extend([synced(handle, 0..1), synced(handle, 1..2)]);
            let refused = handle.append(frames(handle, 2..3), Durability::Synced, |_| panic!("rejected")).unwrap_err();
            assert!(refused.retriable(), "{refused}");
            let Request::Append(Append { frames, .. }) = refused.into_request() else { panic!("it was an append") };
            assert_eq!(frames[0].stamp().index, RaftIndex::new(2));
        }
        // No log exceeds its share, but together they fill the queue. A close is accepted nevertheless.
        assert!(matches!(logs[4].0.with_writer(|_| ()), Err(SubmitError::Full(_))));
        logs[4].0.close(Result::unwrap).unwrap();
        assert!(matches!(logs[4].0.with_writer(|_| ()), Err(SubmitError::Closed(_))));
        machine.run_until_idle();
        all_ok(outcomes);
        done(&machine, synced(&logs[0].0, 2..3));
        storage.shutdown().unwrap();
    }
}

#[test]
fn append_larger_than_the_queue_is_accepted_if_the_queue_is_empty() {
    let machine = SimulatedEnvironment::new(12);
    let config = StorageConfig { queue_bytes_max: 10, round_bytes_max: 1, ..config() };
    let (_storage, handle, _) = one_log(&machine, &config);
    let large = synced(&handle, 0..50);
    assert!(matches!(handle.with_writer(|_| ()), Err(SubmitError::Full(_))));
    done(&machine, large);
}

#[test]
fn busy_log_does_not_delay_others() {
    let machine = SimulatedEnvironment::new(13);
    let (_storage, logs) = start(&machine, &config(), 2, 1 << 30);
    let record = Record::default();
    let large = 700 * 1024;
    for index in 0..22 {
        let frame = frame(logs[0].0.identity(), index, index, large);
        logs[0].0.append(vec![frame], Durability::Synced, record.note(index)).unwrap();
    }
    logs[1].0.append(frames(&logs[1].0, 0..1), Durability::Synced, record.note(100)).unwrap();
    machine.run_until_idle();
    let place = record.take().iter().position(|(number, _)| *number == 100).unwrap();
    // The quiet log's append may be delayed by at most one group commit of the busy log's appends.
    assert!(place <= 13, "it waited for {place} appends of the other log");
}

#[test]
fn truncation_waits_for_the_sync_in_flight_and_later_appends_for_the_truncation() {
    for seed in 0..200 {
        let machine = SimulatedEnvironment::new(seed);
        let (_storage, handle, reader) = one_log(&machine, &config());
        let record = Record::default();
        handle.append(frames(&handle, 0..4), Durability::Synced, record.note(0)).unwrap();
        steps(&machine, seed % 7);
        handle.append(frames(&handle, 4..5), Durability::Synced, record.note(1)).unwrap();
        handle.truncate_suffix(RaftIndex::new(2), record.note(2)).unwrap();
        let replacement = vec![frame(handle.identity(), 2, 77, 0)];
        handle.append(replacement, Durability::Synced, record.note(3)).unwrap();
        machine.run_until_idle();
        assert_eq!(record.take(), [(0, true), (1, true), (2, true), (3, true)], "seed {seed}");
        assert_eq!(values(&reader), (0, vec![0, 1, 77]), "seed {seed}");
        assert_eq!(values_after_crash(&machine, seed), (0, vec![0, 1, 77]), "seed {seed}");
    }
}

#[test]
fn completion_may_submit_the_next_request() {
    let machine = SimulatedEnvironment::new(18);
    let (_storage, handle, reader) = one_log(&machine, &config());
    append_on(handle, 0, 1);
    run_until(&machine, || reader.end_index() == RaftIndex::new(10));
    assert_eq!(values(&reader), (0, (0..10).collect()));
    machine.power_off();
}

#[test]
fn segment_is_not_sealed_while_a_sync_of_it_is_in_flight() {
    for seed in 0..50 {
        let machine = SimulatedEnvironment::new(seed);
        let (_storage, logs) = start(&machine, &config(), 1, 512);
        let (handle, reader) = &logs[0];
        machine.start_trace();
        let first = synced(handle, 0..1);
        run_until(&machine, || reader.end_index() == RaftIndex::new(1));
        let rolling: Vec<_> = (1..20).map(|index| synced(handle, index..index + 1)).collect();
        machine.run_until_idle();
        all_ok(rolling.into_iter().chain([first]));
        let trace = machine.take_trace();
        let place = |what: &str| trace.iter().position(|line| line.contains(what) && line.contains("-0.log")).unwrap();
        assert!(place(" sync ") < place(" set length "), "seed {seed}");
    }
}

#[test]
fn next_round_is_written_while_a_sync_is_in_flight() {
    let is_written_before_sync = |seed| {
        let machine = SimulatedEnvironment::new(seed);
        // Each append fills a group commit.
        let (_storage, logs) = start(&machine, &StorageConfig { round_bytes_max: 1, ..config() }, 2, SEGMENT_BYTES);
        machine.start_trace();
        let outcomes = [synced(&logs[0].0, 0..1), synced(&logs[1].0, 0..1)];
        run_until(&machine, || logs[1].1.end_index() == RaftIndex::new(1));
        let is_synced = syncs_of(&machine.take_trace(), 0) > 0;
        machine.run_until_idle();
        all_ok(outcomes);
        !is_synced
    };
    assert!((0..50).any(is_written_before_sync));
}

#[test]
fn sync_is_not_delayed_by_constant_writes_to_other_logs() {
    const FRAME_BYTES: usize = 100_000;
    for seed in 0..20 {
        let machine = SimulatedEnvironment::new(seed);
        let (_storage, logs) = start(&machine, &config(), 3, 1 << 30);
        let mut written = [0, 0];
        let mut write_on = || {
            for ((handle, _), index) in logs[..2].iter().zip(&mut written) {
                let frame = frame(handle.identity(), *index, *index, FRAME_BYTES);
                handle.append(vec![frame], Durability::Written, |outcome| assert!(outcome.is_ok())).unwrap();
                *index += 1;
            }
        };
        (0..3).for_each(|_| write_on());
        let waiting = synced(&logs[2].0, 0..1);
        while waiting.try_take().is_none() {
            write_on();
            assert!(machine.run_one());
        }
        let bytes = logs[..2].iter().map(|(_, reader)| reader.end_index().get()).sum::<u64>() * FRAME_BYTES as u64;
        assert!(bytes < 4 << 20, "seed {seed}: {bytes} bytes were written before");
    }
}

#[test]
fn full_round_waits_for_the_previous_sync() {
    for seed in 0..50 {
        let machine = SimulatedEnvironment::new(seed);
        let (storage, handle, reader) = one_log(&machine, &StorageConfig { round_bytes_max: 100, ..config() });
        let first = synced(&handle, 0..1);
        run_until_taken(&machine, &storage);
        // This append fills the second group commit.
        let second = synced(&handle, 1..5);
        run_until(&machine, || reader.end_index() == RaftIndex::new(5));
        let third = synced(&handle, 5..6);
        run_until(&machine, || reader.end_index() == RaftIndex::new(6));
        assert!(syncs_of(&machine.take_trace(), 0) >= 1, "seed {seed}");
        machine.run_until_idle();
        all_ok([first, second, third]);
    }
}

#[test]
fn real_threads_and_disks_behave_the_same() {
    const LOGS: u32 = 12;
    const APPENDS: u64 = 50;
    let dir = tempfile::tempdir().unwrap();
    let environment: Arc<dyn Environment> = Arc::new(RealEnvironment::new());
    let open = |partition| {
        let config = LogConfig { segment_bytes: 4096, ..LogConfig::default() };
        let identity = identity(partition);
        Log::open(Arc::clone(&environment), &identity.dir(dir.path()), identity, config).unwrap()
    };
    // With this configuration, every append that needs no sync is written to the disk immediately.
    let config = StorageConfig { syncfs_files_min: Some(4), write_out_bytes: 1, ..StorageConfig::default() };
    let storage = Storage::start(Arc::clone(&environment), dir.path(), config).unwrap();
    let handles: Vec<_> = (0..LOGS).map(|partition| storage.add(open(partition).writer).unwrap()).collect();
    let orders = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for handle in &handles {
            scope.spawn(|| {
                let record = Record::default();
                for index in 0..APPENDS {
                    handle.append(frames(handle, index..index + 1), Durability::Synced, record.note(index)).unwrap();
                }
                synced(handle, APPENDS..APPENDS).wait().unwrap().unwrap();
                orders.lock().unwrap().push(record.take());
            });
        }
    });
    let in_order: Vec<_> = (0..APPENDS).map(|index| (index, true)).collect();
    assert!(orders.into_inner().unwrap().iter().all(|order| *order == in_order));
    let written = |handle| append(handle, APPENDS..APPENDS + 1, Durability::Written);
    for outcome in handles.iter().map(written) {
        outcome.wait().unwrap().unwrap();
    }
    storage.shutdown().unwrap();
    for partition in 0..LOGS {
        let log = open(partition);
        assert!(log.report.clean);
        assert_eq!(values(&log.reader), (0, (0..=APPENDS).collect()));
    }
}

#[test]
fn written_callback_runs_before_the_sync() {
    let machine = SimulatedEnvironment::new(1);
    let (storage, handle, _) = one_log(&machine, &config());
    let (is_written, (completion, appended)) = (Arc::new(AtomicBool::new(false)), outcome());
    let notified = Arc::clone(&is_written);
    let append = Append {
        frames: frames(&handle, 0..3),
        durability: Durability::Synced,
        written: Some(Box::new(move || notified.store(true, Ordering::Relaxed))),
        completion: Box::new(completion),
    };
    handle.submit(Request::Append(append)).unwrap();
    run_until(&machine, || is_written.load(Ordering::Relaxed));
    assert!(appended.try_take().is_none());
    machine.run_until_idle();
    all_ok([appended]);
    drop(storage);
}
