//! Tests that a repair replaces a damaged segment with another replica's copy of its entries, and rejects any other
//! entries.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{PartitionId, RaftIndex};

use crate::environment::simulated::SimulatedEnvironment;
use crate::sample_log::{self, DIR, FIRST_SEGMENT, IDENTITY, append, commit, compacting, crashes_during, scrub};
use crate::{Damage, Log, LogIdentity, Repair, RepairError};

fn open(machine: &SimulatedEnvironment) -> Log {
    sample_log::open(machine, compacting()).unwrap()
}

/// Returns a log with 40 committed entries in several segments.
fn log() -> (SimulatedEnvironment, Log) {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open(&machine);
    append(&mut log, 40);
    commit(&mut log).unwrap();
    (machine, log)
}

fn damaged(log: &Log) -> Vec<Damage> {
    scrub(&mut log.reader.scrubber(), u64::MAX).1
}

/// Returns the entries before the first damage.
fn entries(log: &Log) -> Vec<Frame> {
    log.reader.read_entries(RaftIndex::ZERO, log.reader.end_index(), u64::MAX).unwrap_or_default()
}

fn fill(repair: &mut Repair, other: &Log) {
    let mut source = other.reader.source(repair.missing());
    while let Some(part) = source.next_part(200).unwrap() {
        part.frames.iter().for_each(|frame| repair.add(frame).unwrap());
    }
    assert!(repair.missing().is_empty());
}

#[test]
fn every_segment_can_be_repaired_including_the_active_one() {
    let (_, other) = log();
    for number in 0..other.reader.segments().len() {
        let (machine, mut log) = log();
        let name = log.reader.segments()[number].name;
        machine.flip_bit(&name.path(Path::new(DIR), "log"), 150, 3);
        assert!(entries(&log).len() < 40, "damaged entries are not returned");
        let mut repair = log.writer.begin_repair(name.base_index).unwrap();
        assert!(matches!(log.writer.begin_repair(name.base_index), Err(RepairError::Compacting)), "one at a time");
        fill(&mut repair, &other);
        log.writer.install_repair(&repair.finish().unwrap()).unwrap();
        assert_eq!((damaged(&log), entries(&log)), (vec![], entries(&other)), "segment {number}");
        drop(log);
        assert_eq!(entries(&open(&machine)), entries(&other), "after a restart");
    }
}

#[test]
fn repair_accepts_only_the_entries_of_the_segment() {
    let (_, mut log) = log();
    let second = log.reader.segments()[1].name.base_index;
    let mut repair = log.writer.begin_repair(second).unwrap();
    let all = entries(&log);
    let at = |index: RaftIndex| &all[usize::try_from(index.get()).unwrap()];
    let next = at(second);
    let foreign = LogIdentity { partition: PartitionId::new(1), ..IDENTITY }.seed();
    let foreign = Frame::data(foreign, next.stamp(), next.batch().unwrap());
    for wrong in [at(second.next()), at(RaftIndex::ZERO), &foreign] {
        assert!(matches!(repair.add(wrong), Err(RepairError::OtherEntry { .. })));
    }
    repair.add(next).unwrap();
    assert!(matches!(repair.finish(), Err(RepairError::OtherEntry { .. })), "entries are missing");
    assert_eq!(entries(&log), all);
    assert!(matches!(log.writer.begin_repair(RaftIndex::new(40)), Err(RepairError::Gone)));
}

/// Repairs the first segment of a log with the entries of another one.
fn repair_first(log: &mut Log, other: &Log) -> Result<(), RepairError> {
    let mut repair = log.writer.begin_repair(RaftIndex::ZERO)?;
    let mut source = other.reader.source(repair.missing());
    while let Some(part) = source.next_part(u64::MAX).unwrap() {
        part.frames.iter().try_for_each(|frame| repair.add(frame))?;
    }
    Ok(log.writer.install_repair(&repair.finish()?)?)
}

#[test]
fn crash_at_any_step_leaves_the_damaged_or_the_repaired_segment() {
    let (_, other) = log();
    let damaged_log = || {
        let (machine, log) = log();
        machine.flip_bit(Path::new(FIRST_SEGMENT), 150, 3);
        (machine, log)
    };
    let (machine, mut log) = damaged_log();
    let (mut repaired, mut left) = (0, 0);
    for (number, point) in crashes_during(&machine, || repair_first(&mut log, &other).unwrap()) {
        let (machine, mut log) = damaged_log();
        machine.crash_at(number, point);
        let outcome = repair_first(&mut log, &other);
        assert!(outcome.is_err() || machine.is_down(), "operation {number} {point:?} did not crash");
        drop(log);
        let log = open(&machine.crash(number));
        log.reader.advance_committed(log.reader.end_index()).unwrap();
        match damaged(&log)[..] {
            [] => repaired += 1,
            [_] => left += 1,
            _ => panic!("operation {number} {point:?}"),
        }
        assert_eq!(log.reader.end_index(), other.reader.end_index());
    }
    assert!(repaired > 3 && left > 3, "{repaired} repaired, {left} left");
}
