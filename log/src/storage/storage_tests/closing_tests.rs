//! What happens to waiting requests when a log is closed or the storage threads stop.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::test_logs::{
    Record, SEGMENT_BYTES, all_ok, config, done, frames, one_log, open, start, steps, synced, values,
    values_after_crash,
};
use crate::environment::simulated::SimulatedEnvironment;
use crate::storage::{Durability, Request, ShutdownError, StorageConfig, SubmitError};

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
