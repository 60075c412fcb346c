//! Tests of recovery after a failed sync. Such a sync leaves pages in the page cache that are marked clean but never
//! reached the disk.

use super::*;
use crate::environment::simulated::FaultTarget;

/// Opens the log, appends and syncs more entries, cuts the power, and checks that all entries survive.
fn append_and_lose_power(machine: &SimulatedEnvironment, seed: u64, end: u64) {
    let mut log = open_large(machine);
    let found = log.writer.durable_end().get();
    assert_eq!(found, end, "seed {seed}: entries in the page cache are kept");
    append(&mut log, found..found + 43);
    log.writer.sync().unwrap();
    let log = open_large(&machine.crash(seed));
    assert_eq!(entries(&log), (0..found + 43).collect::<Vec<_>>(), "seed {seed}");
}

/// Regression test: after a failed sync, the restarted process trusted pages that were only in the page cache. A power
/// loss then left a hole before entries that this process had acknowledged.
#[test]
fn opening_rewrites_entries_after_a_failed_sync() {
    for seed in 0..100 {
        let machine = SimulatedEnvironment::new(seed);
        let mut log = open_large(&machine);
        append(&mut log, 0..200);
        machine.fail(FaultTarget::Sync, 0..1);
        log.writer.sync().unwrap_err();
        append_and_lose_power(&machine, seed, 200);
    }
}

#[test]
fn log_can_be_opened_again_after_a_sync_failed_during_opening() {
    for seed in 0..100 {
        let machine = SimulatedEnvironment::new(seed);
        let mut log = open_large(&machine);
        append(&mut log, 0..200);
        drop(log);
        let machine = machine.kill();
        machine.fail(FaultTarget::Sync, 0..1);
        assert!(try_open(&machine, 1 << 20).unwrap_err().retriable());
        append_and_lose_power(&machine, seed, 200);
    }
}

/// Regression test: a truncation overwrites entries with zeros. After a failed sync, those zeros were only in the page
/// cache, so the truncated entries reappeared behind newer ones.
#[test]
fn opening_rewrites_the_zeros_of_a_truncation_whose_sync_failed() {
    for seed in 0..100 {
        let machine = SimulatedEnvironment::new(seed);
        let mut log = open_large(&machine);
        append(&mut log, 0..200);
        log.writer.sync().unwrap();
        machine.fail(FaultTarget::Sync, 0..1);
        log.writer.truncate_suffix(RaftIndex::new(20)).unwrap_err();
        append_and_lose_power(&machine, seed, 20);
    }
}
