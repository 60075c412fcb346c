//! The task for work that syncs files of its own: appends that roll a segment or claim a log, exclusive requests, and
//! closes. It runs beside the group commits, and overlaps the work of up to 64 logs.

mod backlog;

use std::sync::Arc;

pub(super) use self::backlog::Backlog;
use super::owned_log::OwnedLog;
use super::storage_task::TaskParts;
use super::sync_job::OVERLAPPING_MAX;
use super::work::{LogKey, ReadyCompletion, Work};
use crate::environment::{DiskWork, Step, Task};
use crate::segment::write_buffer::Staging;

/// More jobs than this are a wave, and run at the lowest priority. Creating files takes processor time, and so many
/// threads would leave little of it to those that serve the other logs. A few jobs keep their priority, so that they are
/// quick on a busy broker.
const FOREGROUND_JOBS_MAX: usize = 8;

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
    pub(super) due: Vec<ReadyCompletion>,
}

pub(super) struct Housekeeper {
    parts: Arc<TaskParts>,
}

impl Housekeeping {
    fn run(self) -> FinishedHousekeeping {
        let Self { key, log, work } = self;
        let bytes = work.frame_bytes();
        let mut due = Vec::new();
        let log = log.execute(work, &mut Staging::new(), &mut due);
        FinishedHousekeeping { key, log, bytes, due }
    }
}

impl Housekeeper {
    pub(super) fn new(parts: TaskParts) -> Self {
        Self { parts: Arc::new(parts) }
    }

    /// Returns a job that gives its log back at once, without waiting for the others that overlap with it.
    fn job(&self, housekeeping: Housekeeping, is_wave: bool) -> DiskWork {
        let parts = Arc::clone(&self.parts);
        Box::new(move || {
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
            if is_wave {
                state.wave_progress = Some(ended);
            }
            state.returning.push(finished);
            parts.shared.announce(state);
        })
    }
}

impl Task for Housekeeper {
    fn step(&mut self) -> Step {
        let mut state = self.parts.shared.lock();
        if state.has_ended {
            return Step::Done;
        }
        let taken: Vec<_> = std::iter::from_fn(|| state.housekeeping.pop()).take(OVERLAPPING_MAX).collect();
        drop(state);
        if taken.is_empty() {
            return Step::Wait;
        }
        let is_wave = taken.len() > FOREGROUND_JOBS_MAX;
        let jobs = taken.into_iter().map(|housekeeping| self.job(housekeeping, is_wave)).collect();
        if is_wave {
            self.parts.environment.run_in_background(jobs);
        } else {
            self.parts.environment.run_overlapping(jobs);
        }
        Step::Again
    }
}

impl Drop for Housekeeper {
    fn drop(&mut self) {
        self.parts.shared.end();
    }
}
