//! Operations that fail for lack of descriptors or mappings. Each leaves the log usable, and succeeds when repeated.

use tidelog_proto::batch::DecodeLimits;

use super::*;
use crate::environment::simulated::FaultTarget;
use crate::{CompactionError, RepairError};

/// Lets all opens or mappings of `act` fail from the first one on, then from the second one on, and so on. After each
/// failure, lifts the fault and repeats `act`, which returns whether it succeeded. The log must then hold `expected`,
/// before and after a power loss.
fn fail_at_each_step(prepare: fn(&SimulatedEnvironment) -> Log, act: fn(&mut Log) -> bool, expected: &[u64]) {
    let mut failures = 0;
    for target in [FaultTarget::Open, FaultTarget::Map] {
        for first in 0.. {
            let machine = SimulatedEnvironment::new(first);
            let mut log = prepare(&machine);
            log.reader.on_damage(|damage| panic!("a shortage was taken for damage: {damage}"));
            machine.fail(target, first..u64::MAX);
            let is_done = act(&mut log);
            machine.clear_faults();
            assert!(!log.writer.is_poisoned(), "{target:?} {first}");
            assert!(is_done || act(&mut log), "{target:?} {first}");
            log.writer.sync().unwrap();
            assert_eq!(entries(&log), expected, "{target:?} {first}");
            assert_eq!(entries(&open(&machine.crash(first))), expected, "{target:?} {first}");
            if is_done {
                break;
            }
            failures += 1;
        }
    }
    assert!(failures > 0);
}

/// Returns a reopened log of 30 entries in several segments.
fn thirty(machine: &SimulatedEnvironment) -> Log {
    let mut log = open(machine);
    append(&mut log, 0..30);
    log.writer.close().unwrap();
    open(machine)
}

fn committed(machine: &SimulatedEnvironment) -> Log {
    let mut log = thirty(machine);
    sample_log::commit(&mut log).unwrap();
    log
}

fn is_done<T>(outcome: Result<T, WriteError>) -> bool {
    outcome.inspect_err(|error| assert!(matches!(error, WriteError::Shortage { .. }), "{error}")).is_ok()
}

fn numbers(range: std::ops::Range<u64>) -> Vec<u64> {
    range.collect()
}

/// Regression test: a roll that could not open its files poisoned the log, which stopped the replica for good.
#[test]
fn append_that_rolls_waits_out_a_shortage() {
    let act = |log: &mut Log| {
        let from = log.writer.end_index().get();
        match log.writer.append(&(from..60).map(no_op).collect::<Vec<_>>()) {
            Ok(_) => return true,
            Err(AppendError::Shortage { appended, .. }) => {
                assert_eq!(log.writer.end_index().get(), from + appended as u64);
            }
            Err(error) => panic!("{error}"),
        }
        false
    };
    fail_at_each_step(thirty, act, &numbers(0..60));
}

#[test]
fn truncation_of_sealed_segments_waits_out_a_shortage() {
    fail_at_each_step(thirty, |log| is_done(log.writer.truncate_suffix(RaftIndex::new(5))), &numbers(0..5));
}

#[test]
fn deletion_of_segments_waits_out_a_shortage() {
    let act = |log: &mut Log| {
        let is_done = is_done(log.writer.advance_start(Offset::new(0), RaftIndex::new(25)));
        assert!(!is_done || log.reader.segments()[0].name.base_index > RaftIndex::new(10));
        is_done
    };
    fail_at_each_step(committed, act, &numbers(25..30));
}

#[test]
fn read_waits_out_a_shortage() {
    let act = |log: &mut Log| {
        let read = log.reader.read_entries(RaftIndex::new(3), RaftIndex::new(4), 1);
        read.inspect_err(|error| assert!(error.shortage().is_some(), "{error}")).is_ok()
    };
    fail_at_each_step(committed, act, &numbers(0..30));
}

/// Regression test: a repair that could not create its file counted as impossible, and the replica was rebuilt.
#[test]
fn repair_waits_out_a_shortage() {
    let act = |log: &mut Log| {
        let mut repair = || -> Result<(), RepairError> {
            let mut repair = log.writer.begin_repair(RaftIndex::new(3))?;
            while !repair.missing().is_empty() {
                repair.add(&no_op(repair.missing().start.get()))?;
            }
            Ok(log.writer.install_repair(&repair.finish()?)?)
        };
        repair().inspect_err(|error| assert!(error.retriable(), "{error}")).is_ok()
    };
    fail_at_each_step(committed, act, &numbers(0..30));
}

#[test]
fn compaction_waits_out_a_shortage() {
    for first in 0.. {
        let machine = SimulatedEnvironment::new(first);
        let mut log = sample_log::open(&machine, sample_log::compacting()).unwrap();
        sample_log::append(&mut log, 40);
        sample_log::commit(&mut log).unwrap();
        log.writer.advance_start(Offset::new(0), log.writer.end_index()).unwrap();
        let plan = log.writer.plan_compaction(machine.now_ms(), DecodeLimits::default()).unwrap();
        machine.fail(FaultTarget::Open, first..u64::MAX);
        let compaction = plan.run().inspect_err(|error| assert!(matches!(error, CompactionError::Io { .. })));
        let is_done = compaction.is_ok_and(|compaction| is_done(log.writer.install_compaction(compaction)));
        machine.clear_faults();
        assert_eq!(log.reader.may_need_compaction(), !is_done);
        sample_log::compact(&mut log, &machine).unwrap();
        assert!(!log.reader.may_need_compaction() && log.reader.take_freed().1 > 0);
        let last = log.reader.read(Offset::new(39), Offset::new(40), 1).unwrap();
        assert_eq!(last.next_offset, Offset::new(40));
        if is_done {
            return assert!(first > 0);
        }
    }
}

#[test]
fn indexes_stay_in_memory_until_their_files_can_be_opened() {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open_large(&machine);
    append(&mut log, 0..10);
    log.writer.close().unwrap();
    let mut log = open_large(&machine);
    append(&mut log, 10..11);
    let indexes = log.writer.segments[0].indexes().unwrap();
    machine.fail(FaultTarget::Open, 0..u64::MAX);
    append(&mut log, 11..5000);
    machine.clear_faults();
    assert!(indexes.offsets.pending_bytes() > 16 * 1024);
    append(&mut log, 5000..5010);
    assert!(indexes.offsets.pending_bytes() < 1024);
    log.writer.close().unwrap();
    assert_eq!(entries(&open_large(&machine)), numbers(0..5010));
}
