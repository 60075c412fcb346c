//! Injects a failure into each operation of the simulated machine in turn. Acknowledged entries are never lost. If a
//! failure leaves the disk in an unknown state, the log refuses all writes until it is reopened.

use std::io;

use tidelog_log::environment::simulated::FaultTarget;
use tidelog_log::{AppendError, CompactionError, OpenError, ReadError, SmallFileError, WriteError};

use super::script::{SEGMENT_BYTES, prepare_run, steps};
use crate::log_fixture::tracked_log::{Ending, Failure, Step, TrackedLog};

const POWER_CUTS: u64 = 3;

#[test]
fn a_failed_write_poisons_the_log_and_loses_nothing_acknowledged() {
    fail_one_after_another(FaultTarget::Write);
}

#[test]
fn a_failed_sync_poisons_the_log_and_is_never_repeated() {
    fail_one_after_another(FaultTarget::Sync);
}

#[test]
fn a_failed_allocation_or_truncation_poisons_the_log_and_loses_nothing_acknowledged() {
    fail_one_after_another(FaultTarget::Resize);
}

#[test]
fn a_failed_create_rename_or_remove_poisons_the_log_and_loses_nothing_acknowledged() {
    fail_one_after_another(FaultTarget::Name);
}

#[test]
fn a_failed_read_changes_nothing() {
    fail_one_after_another(FaultTarget::Read);
}

/// Runs the same steps repeatedly: run N injects a failure into the Nth operation of the kind `target`.
fn fail_one_after_another(target: FaultTarget) {
    for segment_bytes in SEGMENT_BYTES {
        let mut number = 0;
        while fail_one(segment_bytes, target, number) {
            number += 1;
        }
        assert!(number > 20, "{number} failures are too few");
    }
}

/// Runs the steps, with a failure in operation `number` of kind `target`. Returns whether the run reached that
/// operation.
fn fail_one(segment_bytes: u64, target: FaultTarget, number: u64) -> bool {
    let mut tracked = prepare_run(segment_bytes);
    tracked.reads_may_fail = target == FaultTarget::Read;
    tracked.machine.start_trace();
    tracked.machine.fail(target, number..number + 1);
    let has_failed = run_to_failure(&mut tracked, target);
    let trace = tracked.machine.take_trace();
    let fault = trace.iter().find(|line| line.ends_with(": Fail"));
    let Some(fault) = fault else {
        assert!(!has_failed, "{number}: a step failed without a fault");
        return false;
    };
    // The log must report every injected failure, except a failed read. After a failed read, the log may just return
    // the data before the unreadable position.
    assert!(has_failed || target == FaultTarget::Read, "{number}: the log ignored a failure: {fault}");
    check_refusals(&mut tracked);
    check_readers(&mut tracked);
    check_endings(&tracked, fault.contains("sync directory"));
    true
}

/// Runs the steps, and returns whether one failed. Continues after a harmless failure, but stops if the log is poisoned
/// (refuses all further writes).
fn run_to_failure(tracked: &mut TrackedLog, target: FaultTarget) -> bool {
    let mut has_failed = false;
    if let Err(failure) = tracked.open(Ending::PowerCut) {
        check_failure(&failure);
        if target != FaultTarget::Read {
            return true;
        }
        has_failed = true;
        tracked.open(Ending::Killed).unwrap_or_else(|failure| panic!("only one operation fails: {failure}"));
    }
    for step in steps() {
        let Err(failure) = tracked.take(step) else { continue };
        assert!(!has_failed, "only one operation fails: {step:?}: {failure}");
        check_failure(&failure);
        has_failed = true;
        let again = match &tracked.log {
            Some(log) if log.writer.is_poisoned() => break,
            Some(_) => {
                assert!(changes_nothing(step, target), "{step:?} failed, but the log accepts writes: {failure}");
                tracked.check_ends();
                // Repeat the step, because later steps depend on it.
                tracked.take(step)
            }
            None if target == FaultTarget::Read => tracked.open(Ending::Killed),
            None => break,
        };
        again.unwrap_or_else(|failure| panic!("only one operation fails: {step:?}: {failure}"));
    }
    has_failed
}

/// Returns whether a failed step leaves the log unchanged.
fn changes_nothing(step: Step, target: FaultTarget) -> bool {
    target == FaultTarget::Read || matches!(step, Step::Compact(_))
}

/// Checks that the log has passed on the injected I/O error unchanged.
fn check_failure(failure: &Failure) {
    let error: &io::Error = match failure {
        Failure::Open(OpenError::Io { error, .. } | OpenError::Write(WriteError::Io { error, .. }))
        | Failure::Open(OpenError::SmallFile(SmallFileError::Io { error, .. }))
        | Failure::Append(AppendError::Write(WriteError::Io { error, .. }))
        | Failure::Write(WriteError::Io { error, .. })
        | Failure::Read(ReadError::Io { error, .. })
        | Failure::Compaction(CompactionError::Io { error, .. }) => error,
        other => panic!("an I/O error is reported as: {other:?}"),
    };
    assert_eq!(error.raw_os_error(), Some(5), "{error}");
}

/// Checks that a log poisoned by an I/O error refuses all writes without touching the disk.
fn check_refusals(tracked: &mut TrackedLog) {
    let operations = tracked.machine.operations();
    let end = tracked.model.end_index();
    let frames = tracked.maker.frames(&tracked.model, 2, 0);
    let Some(log) = &mut tracked.log else { return };
    if !log.writer.is_poisoned() {
        return;
    }
    let writer = &mut log.writer;
    let start = (log.reader.log_start_offset(), log.reader.raft_start());
    let refusals = [
        writer.append(&frames).map(drop).map_err(|error| match error {
            AppendError::Write(error) => error,
            error => panic!("{error}"),
        }),
        writer.sync(),
        writer.roll(),
        writer.write_checkpoint(),
        writer.truncate_suffix(end),
        writer.advance_start(start.0, start.1),
    ];
    for refusal in refusals {
        assert!(matches!(refusal, Err(WriteError::Poisoned)), "{refusal:?}");
    }
    assert_eq!(tracked.machine.operations(), operations, "a poisoned log accesses the disk");
}

/// Checks that readers of a poisoned log still work, and return only written entries.
fn check_readers(tracked: &mut TrackedLog) {
    let Some(log) = tracked.log.as_ref().filter(|log| log.writer.is_poisoned()) else { return };
    let (start, end) = (log.reader.raft_start(), log.reader.end_index());
    let found = log.reader.read_entries(start, end, u64::MAX).unwrap_or_else(|error| panic!("a reader fails: {error}"));
    assert_eq!(start + found.len() as u64, end, "entries are missing");
    let expected = &tracked.model.entries[tracked.model.number_of(start)..];
    assert!(
        expected.iter().map(|entry| &entry.frame).take(found.len()).eq(&found),
        "a read returned entries that were not written"
    );
}

/// Simulates several power cuts and a process kill, and checks the data that survives each. `of_directory` is true if
/// the injected failure hit a directory sync.
fn check_endings(tracked: &TrackedLog, of_directory: bool) {
    for seed in 1..=POWER_CUTS {
        let mut next = tracked.after_crash(Ending::PowerCut, seed);
        next.open_and_use(Ending::PowerCut).unwrap_or_else(|failure| panic!("power cut {seed}: {failure}"));
    }
    let mut next = tracked.after_crash(Ending::Killed, 0);
    next.open(Ending::Killed).unwrap_or_else(|failure| panic!("killed: {failure}"));
    // Skip further writes if a directory sync has failed. The simulated directory then cannot be synced again, as on a
    // file system that has aborted its journal.
    if !of_directory {
        let steps = [Step::Append(2), Step::Sync, Step::PowerCut];
        next.take_all(&steps).unwrap_or_else(|failure| panic!("killed, then power cut: {failure}"));
    }
}
