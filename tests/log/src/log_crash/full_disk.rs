//! Fills the disk at every point of a run. The log must return a typed error, keep no partial data, and work again once
//! there is space.

use std::io;

use tidelog_log::environment::Environment;
use tidelog_log::{AppendError, CompactionError, OpenError, ReadError, SmallFileError, WriteError};

use super::script::{SEGMENT_BYTES, prepare_run, steps};
use crate::log_fixture::DIR;
use crate::log_fixture::seeds::for_each_seed;
use crate::log_fixture::tracked_log::{Ending, Failure, Step, TrackedLog};

/// More space than any run needs.
const AMPLE_BYTES: u64 = 1 << 40;

const PAGE_BYTES: u64 = 4_096;

#[test]
fn a_full_disk_has_its_own_error_and_writes_resume_once_there_is_space() {
    let cases: Vec<(u64, u64, usize)> = SEGMENT_BYTES
        .into_iter()
        .flat_map(|segment_bytes| {
            let pages = pages_needed(segment_bytes);
            let from_the_start = (0..pages).map(move |pages| (segment_bytes, pages, 0));
            // In these cases the disk starts with ample space, and is left with only a few free pages when `step`
            // begins.
            let later = (0..steps().len()).flat_map(move |step| (0..12).map(move |pages| (segment_bytes, pages, step)));
            from_the_start.chain(later)
        })
        .collect();
    for_each_seed(cases.len() as u64, None, |number| {
        let (segment_bytes, free_pages, from_step) = cases[usize::try_from(number).expect("it numbers a case")];
        fill(segment_bytes, free_pages, from_step);
    });
}

/// Runs the steps, and limits the free space to `free_pages` when step `from_step` begins. Lifts the limit after the
/// first error.
fn fill(segment_bytes: u64, free_pages: u64, from_step: usize) {
    let mut tracked = prepare_run(segment_bytes);
    if from_step == 0 {
        tracked.machine.set_capacity_bytes(free_pages * PAGE_BYTES);
    }
    if let Err(failure) = tracked.open(Ending::PowerCut) {
        check_failure(&failure);
        tracked.machine.set_capacity_bytes(AMPLE_BYTES);
        tracked.open(Ending::Killed).unwrap_or_else(|failure| panic!("there is space again: {failure}"));
    }
    for (number, step) in steps().into_iter().enumerate() {
        if number == from_step && from_step > 0 {
            tracked.machine.set_capacity_bytes(used_bytes(&tracked) + free_pages * PAGE_BYTES);
        }
        let Err(failure) = tracked.take(step) else { continue };
        check_failure(&failure);
        retry_with_space(&mut tracked, step, &failure);
    }
    tracked.machine.set_capacity_bytes(AMPLE_BYTES);
    tracked.take_all(&[Step::ReadAll, Step::PowerCut]).unwrap_or_else(|failure| panic!("{failure}"));
}

/// Checks the state after a failed step, frees disk space and repeats the step.
fn retry_with_space(tracked: &mut TrackedLog, step: Step, failure: &Failure) {
    if tracked.log.is_some() {
        assert!(!tracked.log().writer.is_poisoned(), "{step:?} poisoned the log: {failure}");
        tracked.check_everything().unwrap_or_else(|failure| panic!("reads work on a full disk: {failure}"));
    }
    tracked.machine.set_capacity_bytes(AMPLE_BYTES);
    let outcome = match tracked.log {
        Some(_) => tracked.take(step),
        // The log could not be closed, so it opens like after a crash.
        None => tracked.open(Ending::Killed),
    };
    outcome.unwrap_or_else(|failure| panic!("{step:?}, but there is space again: {failure}"));
}

fn check_failure(failure: &Failure) {
    let error: &io::Error = match failure {
        Failure::Append(AppendError::DiskFull { .. } | AppendError::Write(WriteError::DiskFull { .. }))
        | Failure::Write(WriteError::DiskFull { .. })
        | Failure::Open(OpenError::Write(WriteError::DiskFull { .. })) => return,
        Failure::Open(OpenError::Io { error, .. } | OpenError::SmallFile(SmallFileError::Io { error, .. }))
        | Failure::Read(ReadError::Io { error, .. })
        | Failure::Compaction(CompactionError::Io { error, .. }) => error,
        other => panic!("a full disk is reported as: {other:?}"),
    };
    assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
}

/// Returns the used bytes of the disk.
fn used_bytes(tracked: &TrackedLog) -> u64 {
    let free = tracked.machine.free_bytes(DIR.as_ref()).expect("the directory exists");
    AMPLE_BYTES.saturating_sub(free)
}

/// Runs all steps, and returns their peak disk usage in pages.
fn pages_needed(segment_bytes: u64) -> u64 {
    let mut tracked = prepare_run(segment_bytes);
    tracked.open(Ending::PowerCut).unwrap_or_else(|failure| panic!("{failure}"));
    let mut used = 0;
    for step in steps() {
        tracked.take(step).unwrap_or_else(|failure| panic!("{failure}"));
        used = used.max(used_bytes(&tracked));
    }
    used / PAGE_BYTES
}
