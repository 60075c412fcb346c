//! Checkpoints are written when due, without blocking appends.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::test_logs::{
    DIR, SEGMENT_BYTES, append, append_on, config, done, identity, one_log, run_until, start, synced, syncs_of,
};
use crate::environment::simulated::SimulatedEnvironment;
use crate::storage::{Durability, StorageConfig};
use crate::{Log, LogConfig, OpenError};

#[test]
fn changed_log_writes_a_checkpoint_when_due_and_an_idle_one_writes_nothing() {
    let machine = SimulatedEnvironment::new(19);
    let config = StorageConfig { checkpoint_interval_ms: 1000, ..config() };
    let (storage, logs) = start(&machine, &config, 2, SEGMENT_BYTES);
    done(&machine, synced(&logs[0].0, 0..3));
    let tick = |after_ms: u64| {
        machine.advance(Duration::from_millis(after_ms));
        let before = machine.operations();
        storage.tick();
        machine.run_until_idle();
        machine.operations() - before
    };
    assert_eq!(tick(999), 0);
    assert!(tick(1) > 0, "the checkpoint");
    assert_eq!(tick(5000), 0);

    // Corrupt an entry that the checkpoint records as durable. Recovery must report damage instead of truncating it as
    // a torn tail.
    let log = identity(0).dir(Path::new(DIR)).join("00000000000000000000-0.log");
    let crashed = machine.crash(1);
    crashed.flip_bit(&log, 64 + 30, 0);
    let identity = identity(0);
    let opened = Log::open(Arc::new(crashed), &identity.dir(Path::new(DIR)), identity, LogConfig::default());
    assert!(matches!(opened, Err(OpenError::Damaged(_))), "{opened:?}");
}

#[test]
fn checkpoints_are_written_under_constant_load_without_blocking_appends() {
    let machine = SimulatedEnvironment::new(20);
    let config = StorageConfig { checkpoint_interval_ms: 1000, ..config() };
    let (_storage, logs) = start(&machine, &config, 8, SEGMENT_BYTES);
    for (handle, _) in &logs {
        (0..3).for_each(|index| append_on(handle.clone(), index, 3));
    }
    machine.start_trace();
    for _ in 0..20_000 {
        machine.advance(Duration::from_millis(1));
        machine.run_one();
    }
    let trace = machine.take_trace();
    let checkpoints = trace.iter().filter(|line| line.contains("rename")).count();
    let written = logs.iter().map(|(_, reader)| reader.end_index().get()).sum::<u64>();
    assert!((80..=8 * 20).contains(&checkpoints), "{checkpoints} checkpoints of 8 logs in 20 intervals");
    assert!(written > 3000, "{written} entries");
    machine.power_off();
}

#[test]
fn checkpoint_that_failed_on_a_full_disk_is_retried() {
    let machine = SimulatedEnvironment::new(23);
    let config = StorageConfig { checkpoint_interval_ms: 1000, ..config() };
    let (storage, handle, _) = one_log(&machine, &config);
    done(&machine, synced(&handle, 0..3));
    let checkpoints = |capacity_bytes| {
        machine.set_capacity_bytes(capacity_bytes);
        machine.advance(Duration::from_secs(1));
        machine.start_trace();
        storage.tick();
        machine.run_until_idle();
        machine.take_trace().iter().filter(|line| line.contains("rename")).count()
    };
    assert_eq!(checkpoints(0), 0);
    assert_eq!(checkpoints(u64::MAX), 1);
    done(&machine, synced(&handle, 3..4));
}

#[test]
fn checkpoints_of_many_logs_pause_for_appends_but_due_syncs_do_not() {
    let machine = SimulatedEnvironment::new(24);
    let config = StorageConfig { checkpoint_interval_ms: 10_000, ..config() };
    let (storage, logs) = start(&machine, &config, 202, SEGMENT_BYTES);
    for (handle, _) in &logs[..200] {
        done(&machine, synced(handle, 0..1));
    }
    done(&machine, append(&logs[200].0, 0..1, Durability::Written));
    let checkpoints = |trace: &[String]| trace.iter().filter(|line| line.contains("rename")).count();

    machine.advance(Duration::from_secs(10));
    machine.start_trace();
    for index in 0..1000 {
        let appended = synced(&logs[201].0, index..index + 1);
        run_until(&machine, || appended.try_take().is_some());
        machine.advance(Duration::from_millis(1));
    }
    let trace = machine.take_trace();
    assert!((5..=40).contains(&checkpoints(&trace)), "{} checkpoints in a busy second", checkpoints(&trace));
    assert_eq!(syncs_of(&trace, 200), 1);

    machine.start_trace();
    machine.advance(Duration::from_secs(1));
    storage.tick();
    machine.run_until_idle();
    assert_eq!(checkpoints(&trace) + checkpoints(&machine.take_trace()), 201);
}
