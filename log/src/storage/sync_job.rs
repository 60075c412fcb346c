//! The jobs for the disk: a group commit, a checkpoint, or a write-out. [`ReadyJobs::take`] decides which is next.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use super::work::LogKey;
use crate::environment::{Environment, Filesystem, map_together};
use crate::writer::{PendingCheckpoint, PendingSync, PendingWriteOut};

/// `syncfs` writes all dirty pages on the file system, including unrelated ones. If more than this many dirty bytes are
/// unrelated to the group commit, `syncfs` would take too long and is not used.
const OTHER_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Under constant load, this many syncs may overtake a pending write-out (a background flush of unsynced data). If a
/// request is waiting for the write-out, only one sync may.
const SYNCS_PER_WRITE_OUT: u32 = 8;

/// After a sync that took this long, the next ones overlap. Starting a thread then costs little beside a sync.
const OVERLAP_AFTER: Duration = Duration::from_millis(1);

/// At most this many syncs overlap. Each needs a thread.
pub(super) const OVERLAPPING_MAX: usize = 64;

/// The disk on which a job runs.
pub(super) struct Disk<'a> {
    pub(super) environment: &'a dyn Environment,
    pub(super) filesystem: &'a dyn Filesystem,
    /// See [`StorageConfig`](super::StorageConfig).
    pub(super) syncfs_files_min: Option<usize>,
    /// How long the last step of a group commit took.
    pub(super) last_sync: Duration,
}

/// The jobs that are ready to run.
#[derive(Default)]
pub(super) struct ReadyJobs {
    /// The next group commit or checkpoint. More logs can join the group commit until a thread starts it.
    pub(super) sync: Option<SyncJob>,
    /// The next background flush of unsynced data. It has a lower priority than `sync`.
    pub(super) write_out: Option<SyncJob>,
    /// How many sync jobs have overtaken the pending `write_out`.
    syncs_before_write_out: u32,
}

impl ReadyJobs {
    pub(super) fn is_empty(&self) -> bool {
        self.sync.is_none() && self.write_out.is_none()
    }

    /// Takes the next job. Syncs go first, unless the pending write-out has already been overtaken too often.
    pub(super) fn take(&mut self) -> Option<SyncJob> {
        let is_due = |write_out: &SyncJob| self.syncs_before_write_out >= write_out.syncs_before();
        let is_write_out_due = self.write_out.as_ref().is_some_and(is_due);
        match self.sync.take_if(|_| !is_write_out_due) {
            None => {
                self.syncs_before_write_out = 0;
                self.write_out.take()
            }
            sync => {
                self.syncs_before_write_out += u32::from(self.write_out.is_some());
                sync
            }
        }
    }
}

/// A job for the disk: a group commit, a checkpoint or a write-out. After it has run, it also holds the outcome.
pub(super) enum SyncJob {
    Round(SyncRound),
    Checkpoint {
        key: LogKey,
        pending: PendingCheckpoint,
        outcome: io::Result<()>,
    },
    /// Writes unsynced appends to the disk early, so that a later sync has less to write.
    WriteOut {
        key: LogKey,
        pending: PendingWriteOut,
        /// Whether a request to the log is waiting for this write-out.
        is_awaited: bool,
        outcome: io::Result<()>,
    },
}

/// A group commit: logs that are synced together. More logs can join until a thread takes it.
#[derive(Default)]
pub(super) struct SyncRound {
    /// The syncs that have yet to run, one per log. If a log joins again, its newer sync replaces the older one.
    pub(super) waiting: BTreeMap<LogKey, PendingSync>,
    /// Bytes that were written to these logs since their last sync.
    pub(super) bytes: u64,
    /// The finished syncs.
    pub(super) done: Vec<LogSync>,
    /// Set if a single `syncfs` was used for all these logs, and it failed.
    pub(super) has_filesystem_failed: bool,
}

/// The sync of one log and its outcome.
pub(super) struct LogSync {
    pub(super) key: LogKey,
    pub(super) pending: PendingSync,
    pub(super) outcome: io::Result<()>,
}

impl LogSync {
    fn run((key, pending): (LogKey, PendingSync)) -> Self {
        let outcome = pending.run();
        Self { key, pending, outcome }
    }
}

impl SyncJob {
    pub(super) fn write_out(key: LogKey, pending: PendingWriteOut, is_awaited: bool) -> Self {
        Self::WriteOut { key, pending, is_awaited, outcome: Ok(()) }
    }

    /// Returns how many syncs may precede a write-out that is ready.
    fn syncs_before(&self) -> u32 {
        match self {
            Self::WriteOut { is_awaited: true, .. } => 1,
            Self::Round(_) | Self::Checkpoint { .. } | Self::WriteOut { .. } => SYNCS_PER_WRITE_OUT,
        }
    }

    /// Runs the job's next sync, or several that overlap, even if an earlier one failed. Returns whether the job is
    /// finished.
    pub(super) fn run_next(&mut self, disk: &Disk<'_>) -> bool {
        match self {
            Self::Round(round) => round.run_next(disk),
            Self::Checkpoint { pending, outcome, .. } => {
                *outcome = pending.run();
                true
            }
            Self::WriteOut { pending, outcome, .. } => {
                *outcome = pending.run();
                true
            }
        }
    }
}

impl SyncRound {
    fn run_next(&mut self, &Disk { environment, filesystem, syncfs_files_min, last_sync }: &Disk<'_>) -> bool {
        let is_begun = !self.done.is_empty();
        let is_large = syncfs_files_min.is_some_and(|min| self.waiting.len() >= min);
        let bytes_max = self.bytes + OTHER_BYTES_MAX;
        if !is_begun && is_large && filesystem.dirty_bytes().is_some_and(|dirty_bytes| dirty_bytes <= bytes_max) {
            self.sync_filesystem(filesystem);
        } else if self.waiting.len() > 1 && last_sync >= OVERLAP_AFTER {
            let syncs = std::iter::from_fn(|| self.waiting.pop_first()).take(OVERLAPPING_MAX).collect();
            self.done.extend(map_together(environment, syncs, LogSync::run));
        } else {
            self.done.extend(self.waiting.pop_first().map(LogSync::run));
        }
        self.waiting.is_empty()
    }

    fn sync_filesystem(&mut self, filesystem: &dyn Filesystem) {
        let outcome = filesystem.sync_all();
        self.has_filesystem_failed = outcome.is_err();
        for (key, pending) in std::mem::take(&mut self.waiting) {
            let outcome = outcome.as_ref().copied().map_err(same_error);
            self.done.push(LogSync { key, pending, outcome });
        }
    }
}

/// Copies an error, so that every log in a failed `syncfs` gets its own. `io::Error` does not implement `Clone`.
fn same_error(error: &io::Error) -> io::Error {
    error.raw_os_error().map_or_else(|| error.kind().into(), io::Error::from_raw_os_error)
}
