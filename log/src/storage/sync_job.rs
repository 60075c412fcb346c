//! The jobs for the disk: a group commit, a checkpoint, or a write-out. They run in two [lanes](Lane), and
//! [`ReadyJobs::take`] decides which is next in each.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use parking_lot::Mutex;

use super::work::LogKey;
use crate::append_journal::{Generation, JournalFiles, SegmentRange};
use crate::environment::{Environment, Filesystem, map_together};
use crate::writer::{PendingCheckpoint, PendingSync, PendingWriteOut};

/// `syncfs` writes all dirty pages on the file system, including unrelated ones. If more than this many dirty bytes are
/// unrelated to the group commit, `syncfs` would take too long and is not used.
const OTHER_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// If a log has more new bytes than this, its share of a `syncfs` costs less than writing those bytes to the journal as
/// well.
pub(super) const SYNCFS_BYTES_MIN: u64 = 8 * 1024;

/// `syncfs` writes about this many files in the time of one `fdatasync`.
const FILES_PER_SYNC: usize = 8;

/// Under constant load, this many syncs may overtake a pending write-out (a background flush of unsynced data). If a
/// request is waiting for the write-out, only one sync may.
const SYNCS_PER_WRITE_OUT: u32 = 8;

/// Syncs run concurrently if they would take this long one after another. Waking threads then costs little in
/// comparison.
const OVERLAP_AFTER: Duration = Duration::from_micros(400);

/// At most this many syncs overlap. Each needs a thread.
pub(super) const OVERLAPPING_MAX: usize = 64;

/// A lane runs one job at a time, beside the job of the other lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Lane {
    /// Group commits of the smallest appends, which take one sync of the journal.
    Journal,
    /// All other jobs, which may take long.
    #[default]
    Segments,
}

/// The disk on which a job runs.
pub(super) struct Disk<'a> {
    pub(super) environment: &'a dyn Environment,
    pub(super) filesystem: &'a dyn Filesystem,
    pub(super) journal: &'a Mutex<JournalFiles>,
    /// See [`StorageConfig`](super::StorageConfig).
    pub(super) syncfs_files_min: Option<usize>,
    /// How long the last step of a group commit took.
    pub(super) last_sync: Duration,
}

/// The jobs that are ready to run.
#[derive(Default)]
pub(super) struct ReadyJobs {
    /// The next group commit of [`Lane::Journal`].
    pub(super) journal: Option<SyncJob>,
    /// The next group commit or checkpoint of the other lane. More logs can join the group commit until a thread starts it.
    pub(super) sync: Option<SyncJob>,
    /// The next background flush of unsynced data. It has a lower priority than `sync`.
    pub(super) write_out: Option<SyncJob>,
    /// How many sync jobs have overtaken the pending `write_out`.
    syncs_before_write_out: u32,
}

impl ReadyJobs {
    pub(super) fn has_job(&self, lane: Lane) -> bool {
        match lane {
            Lane::Journal => self.journal.is_some(),
            Lane::Segments => self.sync.is_some() || self.write_out.is_some(),
        }
    }

    /// Returns the place of the lane's next group commit.
    pub(super) fn place(&mut self, lane: Lane) -> &mut Option<SyncJob> {
        match lane {
            Lane::Journal => &mut self.journal,
            Lane::Segments => &mut self.sync,
        }
    }

    /// Returns the bytes that were written for the prepared group commits.
    pub(super) fn bytes(&self) -> u64 {
        let bytes_of = |job: &Option<SyncJob>| if let Some(SyncJob::Round(round)) = job { round.bytes } else { 0 };
        bytes_of(&self.journal) + bytes_of(&self.sync)
    }

    /// Takes the next job of a lane. Syncs go first, unless the pending write-out has already been overtaken too often.
    pub(super) fn take(&mut self, lane: Lane) -> Option<SyncJob> {
        if lane == Lane::Journal {
            return self.journal.take();
        }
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
    pub(super) lane: Lane,
    /// The syncs that have yet to run, one per log. If a log joins again, its newer sync replaces the older one.
    pub(super) waiting: BTreeMap<LogKey, PendingSync>,
    /// The logs with small appends, whose new frames have yet to be copied to the append journal.
    pub(super) small: BTreeMap<LogKey, SmallSync>,
    /// The generation of the journal that has room for them.
    pub(super) generation: Generation,
    /// About how many segments have unsynced records of the journal. A `syncfs` would write them all.
    pub(super) unsynced_logs: usize,
    /// Bytes that were written to these logs since their last sync.
    pub(super) bytes: u64,
    /// The finished syncs.
    pub(super) done: Vec<LogSync>,
    /// The logs whose entries the journal has made durable.
    pub(super) journaled: Vec<(LogKey, PendingSync)>,
    /// Set if the journal failed, so that their segments were synced instead.
    pub(super) has_journal_failed: bool,
    /// Set if a single `syncfs` was used for all these logs, and it failed.
    pub(super) has_filesystem_failed: bool,
    has_synced_filesystem: bool,
}

/// The new frames of a log, and the sync that makes them durable if the journal does not.
pub(super) struct SmallSync {
    pub(super) pending: PendingSync,
    pub(super) range: SegmentRange,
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
    pub(super) fn new(lane: Lane) -> Self {
        Self { lane, ..Self::default() }
    }

    fn is_finished(&self) -> bool {
        self.waiting.is_empty() && self.small.is_empty()
    }

    fn run_next(&mut self, disk: &Disk<'_>) -> bool {
        let is_begun = !self.done.is_empty() || !self.journaled.is_empty();
        if !is_begun && !self.has_synced_filesystem && self.prefers_syncfs(disk) {
            self.has_synced_filesystem = true;
            self.sync_filesystem(disk.filesystem);
        } else if !self.small.is_empty() {
            self.write_journal(&mut disk.journal.lock());
        } else if self.is_worth_overlapping(disk.last_sync) {
            let syncs = std::iter::from_fn(|| self.waiting.pop_first()).take(OVERLAPPING_MAX).collect();
            self.done.extend(map_together(disk.environment, syncs, LogSync::run));
        } else {
            self.done.extend(self.waiting.pop_first().map(LogSync::run));
        }
        self.is_finished()
    }

    fn is_worth_overlapping(&self, last_sync: Duration) -> bool {
        let count = u32::try_from(self.waiting.len()).unwrap_or(u32::MAX);
        count > 1 && last_sync.saturating_mul(count) >= OVERLAP_AFTER
    }

    /// Returns whether one `syncfs` is cheaper than the journal and the syncs of the other segments.
    fn prefers_syncfs(&self, disk: &Disk<'_>) -> bool {
        // Only one lane may use `syncfs`, because the kernel reports a failure to only one of two concurrent calls.
        if self.lane == Lane::Journal {
            return false;
        }

        let has_enough = disk.syncfs_files_min.is_some_and(|min| self.waiting.len() + self.small.len() >= min);
        let large = self.small.values().filter(|small| small.range.frames_bytes() > SYNCFS_BYTES_MIN);
        let large = self.waiting.len() + large.count();
        let saves_syncs = large > 0 && large * FILES_PER_SYNC >= self.unsynced_logs;
        let bytes_max = self.bytes + OTHER_BYTES_MAX;
        has_enough && saves_syncs && disk.filesystem.dirty_bytes().is_some_and(|dirty_bytes| dirty_bytes <= bytes_max)
    }

    fn write_journal(&mut self, journal: &mut JournalFiles) {
        if journal.append(self.generation, self.small.values().map(|small| &small.range)) {
            self.journaled = self.take_small().collect();
        } else {
            self.has_journal_failed = true;
            self.skip_journal();
        }
    }

    /// Makes the logs with small appends sync their segments.
    fn skip_journal(&mut self) {
        let small = self.take_small();
        self.waiting.extend(small);
    }

    fn take_small(&mut self) -> impl Iterator<Item = (LogKey, PendingSync)> + use<> {
        std::mem::take(&mut self.small).into_iter().map(|(key, small)| (key, small.pending))
    }

    fn sync_filesystem(&mut self, filesystem: &dyn Filesystem) {
        self.skip_journal();
        let outcome = filesystem.sync_all();
        self.has_filesystem_failed = outcome.is_err();

        // A log that is linked or mounted from another file system still waits for a sync of its own.
        let device = filesystem.device();
        for (key, pending) in self.waiting.extract_if(.., |_, pending| device.is_some() && pending.device() == device) {
            let outcome = outcome.as_ref().copied().map_err(same_error);
            self.done.push(LogSync { key, pending, outcome });
        }
    }
}

/// Copies an error, so that every log in a failed `syncfs` gets its own. `io::Error` does not implement `Clone`.
fn same_error(error: &io::Error) -> io::Error {
    error.raw_os_error().map_or_else(|| error.kind().into(), io::Error::from_raw_os_error)
}
