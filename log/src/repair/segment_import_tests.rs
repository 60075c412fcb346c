//! A log can be replaced by the log of another replica, compacted or not.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;

use tidelog_proto::batch::{DecodeLimits, RecordBatch};
use tidelog_proto::ids::{Offset, RaftIndex};

use crate::environment::Environment;
use crate::environment::simulated::SimulatedEnvironment;
use crate::sample_log::{self, DIR, commit, compacting, crashes_during};
use crate::{Log, RepairError, SegmentName, inspect};

/// Prints the findings.
struct Findings;

impl inspect::Observer for Findings {
    fn found(&mut self, finding: inspect::Finding) {
        eprintln!("{finding:?}");
    }
}

fn open(machine: &SimulatedEnvironment) -> Log {
    sample_log::open(machine, compacting()).unwrap()
}

fn append(log: &mut Log, entries: u64) {
    sample_log::append(log, entries);
    commit(log).unwrap();
}

/// Returns a log that is mostly compacted, and the start of its last segment.
fn compacted() -> (Log, SegmentName) {
    let machine = SimulatedEnvironment::new(1);
    let mut log = open(&machine);
    append(&mut log, 60);
    let start = log.reader.segments().last().unwrap().name;
    log.writer.advance_start(Offset::ZERO, start.base_index).unwrap();
    let plan = log.writer.plan_compaction(machine.now_ms(), DecodeLimits::default()).unwrap();
    log.writer.install_compaction(plan.run().unwrap()).unwrap();
    assert!(records(&log).len() < 20);
    (log, start)
}

/// Returns the offsets of the surviving records in all segments but the last.
fn records(log: &Log) -> Vec<Offset> {
    let end = log.reader.segments().last().unwrap().name.base_offset;
    let read = log.reader.read(log.reader.log_start_offset(), end, u64::MAX).unwrap();
    assert_eq!(read.next_offset, end);
    let records = |batch: &RecordBatch| {
        let records = batch.records(DecodeLimits::default()).unwrap();
        records.map(|record| record.unwrap().offset).collect::<Vec<_>>()
    };
    read.batches.iter().flat_map(records).collect()
}

fn import_and_reset(log: &mut Log, other: &Log, start: SegmentName) -> Result<(), RepairError> {
    let mut import = log.writer.begin_import(other.reader.log_start_offset())?;
    let mut source = other.reader.source(RaftIndex::ZERO..start.base_index);
    while let Some(part) = source.next_part(300).unwrap() {
        import.add(&part)?;
    }
    let _guard = import.finish(start)?;
    Ok(log.writer.reset_to(start)?)
}

#[test]
fn reset_log_has_all_records_of_the_other_replica() {
    let (other, start) = compacted();
    let machine = SimulatedEnvironment::new(2);
    let mut log = open(&machine);
    append(&mut log, 5);
    import_and_reset(&mut log, &other, start).unwrap();
    assert_eq!(records(&log), records(&other));
    assert_eq!((log.reader.raft_start(), log.reader.end_index()), (start.base_index, start.base_index));
    append(&mut log, 30);
    let kept = records(&log);
    drop(log);
    let log = open(&machine);
    assert_eq!(records(&log), kept);
    assert_eq!(log.report.unknown_files, Vec::<String>::new());
    let summaries = |log: &Log| log.reader.segments()[0].summary.unwrap();
    assert!(summaries(&log).is_compacted);
    assert_eq!(summaries(&log).tombstones_since_ms, summaries(&other).tombstones_since_ms);
}

#[test]
fn import_for_another_start_is_not_installed() {
    let (other, start) = compacted();
    let machine = SimulatedEnvironment::new(3);
    let mut log = open(&machine);
    let mut import = log.writer.begin_import(Offset::ZERO).unwrap();
    let part = other.reader.source(RaftIndex::ZERO..start.base_index).next_part(u64::MAX).unwrap().unwrap();
    import.add(&part).unwrap();
    assert!(import.finish(start).is_err(), "it does not end there");
    import_and_reset(&mut log, &other, start).unwrap();
    let later = SegmentName { base_offset: start.base_offset + 10, base_index: start.base_index + 10 };
    log.writer.reset_to(later).unwrap();
    assert_eq!(log.reader.log_start_offset(), later.base_offset);
}

#[test]
fn crash_at_any_step_leaves_the_old_log_or_the_complete_new_one() {
    let (other, start) = compacted();
    let old = || {
        let machine = SimulatedEnvironment::new(4);
        let mut log = open(&machine);
        append(&mut log, 20);
        (machine, log)
    };
    let (machine, mut log) = old();
    let (mut new, mut kept) = (0, 0);
    for (number, point) in crashes_during(&machine, || import_and_reset(&mut log, &other, start).unwrap()) {
        let (machine, mut log) = old();
        machine.crash_at(number, point);
        assert!(import_and_reset(&mut log, &other, start).is_err() || machine.is_down());
        drop(log);
        let machine = machine.crash(number);
        let environment: Arc<dyn Environment> = Arc::new(machine.clone());
        let verified = inspect::verify(&environment, Path::new(DIR), &mut Findings).unwrap();
        assert_eq!(verified.damages, 0, "operation {number} {point:?}");
        let mut log = open(&machine);
        if log.reader.end_index() == start.base_index {
            assert_eq!(records(&log), records(&other), "operation {number} {point:?}");
            new += 1;
        } else {
            assert_eq!(log.reader.end_index(), RaftIndex::new(20), "operation {number} {point:?}");
            import_and_reset(&mut log, &other, start).unwrap();
            assert_eq!(records(&log), records(&other), "operation {number} {point:?}");
            kept += 1;
        }
    }
    assert!(new > 3 && kept > 3, "{new} new, {kept} kept");
}
