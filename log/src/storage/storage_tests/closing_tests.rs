//! What happens to waiting requests when a log is closed or the storage threads stop.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::test_logs::{
    Record, SEGMENT_BYTES, all_ok, config, done, frames, one_log, open, start, steps, synced, values,
    values_after_crash,
};
use crate::environment::Environment;
use crate::environment::simulated::{FaultTarget, SimulatedEnvironment};
use crate::storage::{Durability, LogHandle, Request, ShutdownError, StorageConfig, SubmitError};

#[test]
fn abandoned_log_is_not_written_and_is_recovered_as_after_a_crash() {
    let machine = SimulatedEnvironment::new(15);
    let (_storage, handle, _) = one_log(&machine, &config());
    let record = Record::default();
    handle.append(frames(&handle, 0..3), Durability::Synced, record.note(0)).unwrap();
    machine.run_until_idle();
    let before = machine.operations();
    handle.submit(Request::Abandon(Box::new(record.note(1)))).unwrap();
    assert!(matches!(handle.with_writer(|_| ()), Err(SubmitError::Closed(_))));
    machine.run_until_idle();
    assert_eq!((record.take(), machine.operations() - before), (vec![(0, true), (1, true)], 0));
    assert_eq!(values_after_crash(&machine, 1), (0, vec![0, 1, 2]));
}

#[test]
fn close_completes_earlier_requests_and_the_next_opening_is_clean() {
    let machine = SimulatedEnvironment::new(14);
    let (storage, handle, _) = one_log(&machine, &config());
    let record = Record::default();
    handle.append(frames(&handle, 0..3), Durability::Synced, record.note(0)).unwrap();
    handle.append(frames(&handle, 3..5), Durability::Written, record.note(1)).unwrap();
    handle.close(record.note(2)).unwrap();
    assert!(matches!(handle.with_writer(|_| ()), Err(SubmitError::Closed(_))));
    machine.run_until_idle();
    assert_eq!(record.take(), [(0, true), (1, true), (2, true)]);
    let log = open(Arc::new(machine.clone()), 0, SEGMENT_BYTES);
    assert!(log.report.clean);
    // The log can be added to the same storage thread again.
    let handle = storage.add(log.writer).unwrap();
    handle.append(frames(&handle, 5..6), Durability::Synced, record.note(3)).unwrap();
    storage.shutdown().unwrap();
    assert_eq!(record.take(), [(3, true)]);
}

/// Returns how long it takes to close `count` logs, to append to them after that, and to shut down.
fn times_of_a_restart(count: u32) -> [Duration; 3] {
    let machine = SimulatedEnvironment::new(16);
    machine.set_processors(8);
    let timed = |work: &mut dyn FnMut()| {
        let begun = machine.monotonic();
        work();
        machine.run_until_idle();
        machine.monotonic() - begun
    };
    let (storage, logs) = start(&machine, &config(), count, SEGMENT_BYTES);
    machine.set_sync_time(Duration::from_millis(300));
    let record = Record::default();
    let closing = timed(&mut || logs.iter().for_each(|(handle, _)| handle.close(record.note(0)).unwrap()));
    let reopen = |number| storage.add(open(Arc::new(machine.clone()), number, SEGMENT_BYTES).writer).unwrap();
    let handles: Vec<_> = (0..count).map(reopen).collect();
    let append = |handle: &LogHandle| handle.append(frames(handle, 0..1), Durability::Written, record.note(1)).unwrap();
    let appending = timed(&mut || handles.iter().for_each(append));
    assert!(record.all_ok() && record.len() == 2 * count as usize);
    let mut storage = Some(storage);
    [closing, appending, timed(&mut || storage.take().unwrap().shutdown().unwrap())]
}

/// With syncs of 300 ms, 100 partitions took 155 s to stop, and a minute until they accepted records again.
#[test]
fn many_logs_close_and_resume_as_quickly_as_one() {
    let of_one = times_of_a_restart(1);
    assert!(of_one.iter().all(|time| !time.is_zero()));
    assert_eq!(times_of_a_restart(50), of_one);
    assert_eq!(times_of_a_restart(192), of_one.map(|time| 3 * time), "at most 64 threads sync at once");
}

#[test]
fn failure_to_clear_a_clean_shutdown_fails_only_that_log() {
    let machine = SimulatedEnvironment::new(17);
    start(&machine, &config(), 3, SEGMENT_BYTES).0.shutdown().unwrap();
    let (_storage, logs) = start(&machine, &config(), 3, SEGMENT_BYTES);
    let outcomes: Vec<_> = logs.iter().map(|(handle, _)| synced(handle, 0..1)).collect();
    // Each log syncs its checkpoint and its directory.
    machine.fail(FaultTarget::Sync, 2..3);
    machine.run_until_idle();
    let are_stored: Vec<_> = outcomes.iter().map(|outcome| outcome.try_take().unwrap().is_ok()).collect();
    assert_eq!(are_stored, [true, false, true]);
}

#[test]
fn shutdown_completes_accepted_requests_and_closes_every_log() {
    for seed in 0..50 {
        let machine = SimulatedEnvironment::new(seed);
        let (storage, logs) = start(&machine, &StorageConfig { round_bytes_max: 100, ..config() }, 4, 512);
        let outcomes: Vec<_> =
            (0..10).flat_map(|index| logs.iter().map(move |(handle, _)| synced(handle, index..index + 1))).collect();
        steps(&machine, seed);
        storage.shutdown().unwrap();
        all_ok(outcomes);
        assert!(!machine.run_one(), "both tasks are done");
        assert!(matches!(logs[0].0.with_writer(|_| ()), Err(SubmitError::Closed(_))));
        for partition in 0..4 {
            let log = open(Arc::new(machine.crash(seed)), partition, 512);
            assert!(log.report.clean);
            assert_eq!(values(&log.reader), (0, (0..10).collect()));
        }
    }
}

#[test]
fn drop_of_the_storage_does_not_block_and_loses_nothing() {
    let machine = SimulatedEnvironment::new(15);
    let (storage, handle, _) = one_log(&machine, &config());
    let appended = synced(&handle, 0..3);
    drop(storage);
    assert!(appended.try_take().is_none());
    assert!(matches!(handle.with_writer(|_| ()), Err(SubmitError::Closed(_))));
    done(&machine, appended);
    assert!(open(Arc::new(machine.clone()), 0, SEGMENT_BYTES).report.clean);
}

#[test]
fn requests_to_a_stopped_storage_thread_fail_without_blocking() {
    let machine = SimulatedEnvironment::new(16);
    let (storage, handle, _) = one_log(&machine, &config());
    let appended = synced(&handle, 0..1);
    machine.power_off();
    assert!(appended.wait().is_none());
    assert!(matches!(handle.with_writer(|_| ()), Err(SubmitError::Closed(_))));
    let log = open(Arc::new(machine.crash(1)), 0, SEGMENT_BYTES);
    assert!(storage.add(log.writer).is_err());
    assert!(matches!(storage.shutdown(), Err(ShutdownError::Panicked)));
}

#[test]
fn panic_in_a_completion_ends_the_storage_thread_but_not_its_callers() {
    let machine = SimulatedEnvironment::new(17);
    let (storage, handle, _) = one_log(&machine, &config());
    handle.with_writer(|_| panic!("on purpose, in a test")).unwrap();
    let later = synced(&handle, 0..1);
    assert!(catch_unwind(AssertUnwindSafe(|| machine.run_until_idle())).is_err());
    machine.run_until_idle();
    assert!(later.wait().is_none());
    assert!(matches!(handle.with_writer(|_| ()), Err(SubmitError::Closed(_))));
    assert!(matches!(storage.shutdown(), Err(ShutdownError::Panicked)));
}
