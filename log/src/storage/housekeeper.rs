//! The task for work that syncs files of its own: appends that roll a segment or claim a log, exclusive requests, and
//! closes. It runs beside the group commits, and overlaps the work of up to 64 logs. A job starts whenever another
//! has ended, so a slow one keeps no other waiting.

mod backlog;

use std::collections::BTreeSet;
use std::iter::from_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

pub(super) use self::backlog::Backlog;
use super::owned_log::OwnedLog;
use super::shared::HOUSEKEEPER;
use super::storage_task::TaskParts;
use super::sync_job::OVERLAPPING_MAX;
use super::work::{LogKey, ReadyCompletion, Work};
use crate::environment::{DiskWork, Step, Task};
use crate::segment::write_buffer::WriteBuffer;

/// More jobs than this at once are a wave, whose last jobs may wait for long.
const CALM_JOBS_MAX: usize = 8;

/// A log that has no disk job in flight, and its work.
pub(super) struct Housekeeping {
    pub(super) key: LogKey,
    pub(super) log: OwnedLog,
    pub(super) work: Work,
}

/// A log on its way back to the group commit.
pub(super) struct FinishedHousekeeping {
    pub(super) key: LogKey,
    /// `None` if the work has ended the log.
    pub(super) log: Option<OwnedLog>,
    /// The size of the appended frames.
    pub(super) bytes: u64,
    pub(super) completions: Vec<ReadyCompletion>,
}

/// The jobs that have started, and have not given their logs back.
#[derive(Default)]
pub(super) struct RunningJobs {
    /// The jobs are numbered in the order of their starts.
    numbers: BTreeSet<u64>,
    last_number: u64,
    /// When the oldest job of a wave has last ended. Later jobs do not count, because they would hide one that hangs.
    pub(super) wave_progress: Option<Duration>,
}

pub(super) struct Housekeeper {
    parts: Arc<TaskParts>,
}

impl RunningJobs {
    fn room(&self) -> usize {
        OVERLAPPING_MAX - self.numbers.len()
    }

    /// Returns the number of the new job.
    fn start(&mut self) -> u64 {
        self.last_number += 1;
        self.numbers.insert(self.last_number);
        self.last_number
    }

    fn end(&mut self, number: u64, now: Duration) {
        if self.numbers.len() > CALM_JOBS_MAX && self.numbers.first() == Some(&number) {
            self.wave_progress = Some(now);
        }
        self.numbers.remove(&number);
    }
}

impl Housekeeping {
    fn run(self) -> FinishedHousekeeping {
        let Self { key, log, work } = self;
        let bytes = work.frame_bytes();
        let mut completions = Vec::new();
        let log = log.execute(work, &mut WriteBuffer::new(), &mut completions);
        FinishedHousekeeping { key, log, bytes, completions }
    }
}

impl Housekeeper {
    pub(super) fn new(parts: TaskParts) -> Self {
        Self { parts: Arc::new(parts) }
    }

    fn job(&self, number: u64, housekeeping: Housekeeping) -> DiskWork {
        let parts = Arc::clone(&self.parts);
        Box::new(move || {
            // A log that is lost in a panic could never be closed.
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run_and_return(&parts, number, housekeeping))) {
                parts.shared.end();
                resume_unwind(panic);
            }
        })
    }
}

/// Runs a job, and gives its log back to the group commit.
fn run_and_return(parts: &TaskParts, number: u64, housekeeping: Housekeeping) {
    let begun = parts.environment.monotonic();
    let finished = housekeeping.run();
    let ended = parts.environment.monotonic();
    if finished.bytes > 0 {
        parts.metrics.note_write(finished.bytes, ended - begun);
    }
    let mut state = parts.shared.lock();
    if state.has_ended {
        // Dropping the completions may run code that takes the lock.
        drop(state);
        return;
    }
    state.housekeeping_jobs.end(number, ended);
    state.returning.push(finished);
    let has_more = !state.housekeeping.is_empty();
    parts.shared.announce(state);
    if has_more {
        parts.shared.wake(HOUSEKEEPER);
    }
}

impl Task for Housekeeper {
    fn step(&mut self) -> Step {
        let mut state = self.parts.shared.lock();
        if state.has_ended {
            return Step::Done;
        }
        let room = state.housekeeping_jobs.room();
        let due: Vec<_> = from_fn(|| state.housekeeping.pop()).take(room).collect();
        if due.is_empty() {
            return Step::Wait;
        }
        let jobs = due.into_iter().map(|work| self.job(state.housekeeping_jobs.start(), work)).collect();
        drop(state);
        self.parts.environment.start_paced(jobs);
        Step::Again
    }
}

impl Drop for Housekeeper {
    fn drop(&mut self) {
        self.parts.shared.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rolls of one topic hid 30 hanging jobs of another, whose leaders moved after 120 s instead of 5.
    #[test]
    fn wave_makes_no_progress_while_its_oldest_job_hangs() {
        let mut jobs = RunningJobs::default();
        let numbers: Vec<_> = (0..30).map(|_| jobs.start()).collect();
        for &number in &numbers[1..10] {
            jobs.end(number, Duration::from_secs(1));
        }
        assert_eq!(jobs.wave_progress, None);
        jobs.end(numbers[0], Duration::from_secs(2));
        assert_eq!(jobs.wave_progress, Some(Duration::from_secs(2)));
        jobs.end(numbers[10], Duration::from_secs(3));
        assert_eq!(jobs.wave_progress, Some(Duration::from_secs(3)));
    }
}
