//! One log of a storage thread: its writer, and the appends that wait for a sync.

use std::collections::VecDeque;
use std::io;

use tidelog_proto::frame::Frame;
use tidelog_proto::ids::RaftIndex;

use super::request::{Append, Completion, Durability};
use super::sync_job::Lane;
use super::work::{ReadyCompletion, Work};
use crate::append_journal::SegmentRange;
use crate::checkpoint::JournalKey;
use crate::identity::LogIdentity;
use crate::segment::write_buffer::WriteBuffer;
use crate::writer::{AppendError, Appended, LogWriter, PendingCheckpoint, PendingSync, PendingWriteOut, WriteError};

/// A log's writer, with the state of its unfinished requests and disk jobs.
pub(super) struct OwnedLog {
    writer: LogWriter,
    /// See [`StorageConfig`](super::StorageConfig).
    write_out_bytes: u64,
    /// Appends that were executed but whose callbacks have not run, oldest first. They complete strictly in this order.
    waiters: VecDeque<Waiter>,
    /// Number of this log's disk jobs (syncs, checkpoints and write-outs) whose outcomes have yet to be applied.
    jobs: u32,
    /// How many of these jobs are checkpoints.
    checkpoint_jobs: u32,
    /// How many of these jobs are in [`Lane::Journal`].
    journal_jobs: u32,
    /// Whether the log is in the next group commit.
    pub(super) in_round: bool,
    /// Whether the log could not join its group commit. It joins another once its current job or housekeeping has
    /// ended.
    pub(super) is_deferred: bool,
    /// Bytes that were written for the next group commit.
    pub(super) round_bytes: u64,
    /// Whether the next sync is a late sync. It must sync the segment, because its purpose is to free the append
    /// journal.
    pub(super) is_late: bool,
    /// Whether the log is listed in `GroupCommit::changed`, because it has changed since its last checkpoint started.
    pub(super) changed: bool,
    /// Whether the log is listed in `GroupCommit::checkpoints`.
    pub(super) in_checkpoints: bool,
    /// Whether a write-out (a flush of unsynced data ahead of the next sync) is queued or in flight for this log.
    pub(super) in_write_outs: bool,
    /// The write or sync error that made the log unusable. Kept until it is reported to a request.
    failure: Option<WriteError>,
    /// A request that was set aside because it must wait for this log's I/O. No later request of this log starts before
    /// it.
    parked: Option<Work>,
}

/// An append that was executed, but whose completion callback has not run yet.
struct Waiter {
    outcome: Result<Appended, AppendError>,
    durability: Durability,
    completion: Completion<Appended, AppendError>,
}

impl OwnedLog {
    /// Takes over a writer and syncs its earlier appends now, because a later sync might not report that their
    /// write-back failed.
    pub(super) fn new(mut writer: LogWriter, write_out_bytes: u64) -> Self {
        let failure = writer.sync().err();
        Self {
            writer,
            write_out_bytes,
            waiters: VecDeque::new(),
            jobs: 0,
            checkpoint_jobs: 0,
            journal_jobs: 0,
            in_round: false,
            is_deferred: false,
            round_bytes: 0,
            is_late: false,
            changed: false,
            in_checkpoints: false,
            in_write_outs: false,
            failure,
            parked: None,
        }
    }

    pub(super) fn identity(&self) -> LogIdentity {
        self.writer.identity()
    }

    pub(super) fn is_poisoned(&self) -> bool {
        self.writer.is_poisoned()
    }

    /// Returns whether the log has appended entries that are not durable yet.
    fn is_dirty(&self) -> bool {
        self.writer.safe_end() < self.writer.end_index()
    }

    /// Returns whether some entries are durable only in the append journal.
    pub(super) fn has_journaled_entries(&self) -> bool {
        self.writer.durable_end() < self.writer.safe_end()
    }

    /// See [`LogWriter::is_independent_of`].
    pub(super) fn is_independent_of(&self, key: JournalKey, end_index: RaftIndex) -> bool {
        self.writer.is_independent_of(key, end_index)
    }

    /// Returns whether the log has unsynced entries that no planned or running sync covers.
    pub(super) fn has_uncovered_entries(&self) -> bool {
        let is_covered = self.in_round || (self.jobs > self.checkpoint_jobs && !self.in_write_outs);
        self.is_dirty() && !self.is_poisoned() && self.waiters.is_empty() && !is_covered
    }

    /// Returns whether the log must be in the next group commit.
    pub(super) fn wants_sync(&self) -> bool {
        self.is_dirty() && !self.is_poisoned() && !self.waiters.is_empty()
    }

    /// Returns the number of bytes that a sync would have to write.
    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.writer.unflushed_bytes()
    }

    /// Returns whether enough unsynced data has accumulated to write a piece of it to the disk ahead of the next sync.
    pub(super) fn wants_write_out(&self) -> bool {
        !self.is_poisoned() && !self.wants_sync() && self.writer.unflushed_bytes() >= self.write_out_bytes
    }

    // Executing requests, in the order of their submission.

    /// Returns whether `work` can run now. `held_back_bytes_max` is the limit on this log's unflushed bytes.
    ///
    /// Work other than appends needs exclusive access to the log. So does an append that causes a roll, because it
    /// syncs the old segment. A concurrent sync of that segment could hide a failure, because the kernel reports a
    /// failed write-back to only one of the two syncs.
    ///
    /// A roll, a close and most exclusive requests sync the segment. To keep that sync short, because it delays those of
    /// other logs, such work waits until most of the log's data has been flushed in the background.
    pub(super) fn can_do(&self, work: &Work, held_back_bytes_max: u64) -> bool {
        let is_alone = self.jobs == 0 && self.waiters.is_empty();
        let is_written_out = !self.in_write_outs || self.writer.unflushed_bytes() < self.write_out_bytes;
        match work {
            Work::Abandon(_) => is_alone,
            Work::Exclusive(_) | Work::Close(_) => is_alone && is_written_out,
            Work::Appends(appends) => {
                let has_small_backlog = is_written_out || self.writer.unflushed_bytes() < held_back_bytes_max;
                let frames = appends.iter().flat_map(|append| &append.frames);
                (self.jobs == 0 && is_written_out) || (has_small_backlog && self.writer.fits_active_segment(frames))
            }
        }
    }

    /// Returns whether `work`, which can run now, may sync files. The housekeeper then runs it.
    pub(super) fn needs_housekeeping(&self, work: &Work) -> bool {
        match work {
            Work::Abandon(_) => false,
            Work::Exclusive(_) | Work::Close(_) => true,
            Work::Appends(appends) => {
                let frames = appends.iter().flat_map(|append| &append.frames);
                let may_sync = || self.writer.is_unclaimed() || !self.writer.fits_active_segment(frames);
                self.jobs == 0 && !self.is_poisoned() && may_sync()
            }
        }
    }

    /// Executes work of any kind. Returns the log, unless the work has ended it.
    pub(super) fn execute(
        mut self,
        work: Work,
        write_buffer: &mut WriteBuffer,
        completions: &mut Vec<ReadyCompletion>,
    ) -> Option<Self> {
        match work {
            Work::Appends(appends) => self.append(appends, write_buffer, completions),
            Work::Exclusive(exclusive) => exclusive(&mut self.writer),
            Work::Close(completion) => {
                completions.push(ReadyCompletion::Close(completion, self.close()));
                return None;
            }
            Work::Abandon(completion) => {
                completions.push(ReadyCompletion::Close(completion, Ok(())));
                return None;
            }
        }
        Some(self)
    }

    pub(super) fn park(&mut self, work: Work) {
        assert!(self.parked.is_none(), "a log with parked work gets no other work");
        self.parked = Some(work);
    }

    pub(super) fn is_parked(&self) -> bool {
        self.parked.is_some()
    }

    /// Returns the work that was waiting for this log's I/O, if it can run now.
    pub(super) fn unpark(&mut self, held_back_bytes_max: u64) -> Option<Work> {
        let can_do = self.parked.as_ref().is_some_and(|work| self.can_do(work, held_back_bytes_max));
        if can_do { self.parked.take() } else { None }
    }

    /// Executes consecutive appends to this log. If an append fails or needs no sync, its callback is added to
    /// `completions` immediately, unless an earlier append still waits for a sync.
    pub(super) fn append(
        &mut self,
        appends: Vec<Append>,
        write_buffer: &mut WriteBuffer,
        completions: &mut Vec<ReadyCompletion>,
    ) {
        self.writer.swap_write_buffer(write_buffer);
        match appends.len() {
            1 => appends.into_iter().for_each(|append| self.append_one(append)),
            _ => self.append_together(appends),
        }
        self.writer.swap_write_buffer(write_buffer);
        self.complete_settled(completions);
    }

    fn append_one(&mut self, append: Append) {
        let outcome = self.writer.append(&append.frames);
        self.waiters.push_back(append.waiter(outcome));
    }

    /// Combines the appends into one write. If that fails, each append gets the same result as if it had run
    /// separately.
    fn append_together(&mut self, mut appends: Vec<Append>) {
        let lens: Vec<usize> = appends.iter().map(|append| append.frames.len()).collect();
        let mut end = Appended { end_offset: self.writer.end_offset(), end_index: self.writer.end_index() };
        let mut frames = Vec::with_capacity(lens.iter().sum());
        appends.iter_mut().for_each(|append| frames.append(&mut append.frames));
        let outcome = self.writer.append(&frames);

        let (written, needed_bytes, shortage) = match &outcome {
            Ok(_) => (frames.len(), 0, None),
            Err(AppendError::DiskFull { appended, needed_bytes }) => (*appended, *needed_bytes, None),
            Err(AppendError::Shortage { appended, shortage }) => (*appended, 0, Some(*shortage)),
            Err(
                AppendError::Chain { .. }
                | AppendError::ForeignFrame { .. }
                | AppendError::Frame { .. }
                | AppendError::Write(_),
            ) => (0, 0, None),
        };

        // An append succeeded if all its frames were written. One that was written in part gets the error. The first
        // unwritten append gets a write error, if there was one. The others are tried again separately, so that one
        // invalid frame fails only its own append.
        let mut failure = outcome.err().filter(|error| matches!(error, AppendError::Write(_)));
        let mut start = 0;
        for (append, len) in appends.into_iter().zip(lens) {
            let own = &frames[start..start + len];
            let outcome = if start + len <= written {
                end = own.last().map_or(end, end_after);
                Ok(end)
            } else if start < written {
                let appended = written - start;
                Err(match shortage {
                    Some(shortage) => AppendError::Shortage { appended, shortage },
                    None => AppendError::DiskFull { appended, needed_bytes },
                })
            } else {
                failure.take().map_or_else(|| self.writer.append(own), Err)
            };
            self.waiters.push_back(append.waiter(outcome));
            start += len;
        }
    }

    /// Closes the log. After a failed write or sync, returns an error instead, and the log is recovered when it is next
    /// opened.
    pub(super) fn close(self) -> Result<(), WriteError> {
        self.failure.map_or_else(|| self.writer.close(), Err)
    }

    // Syncs and checkpoints.

    /// Starts a sync, if any bytes need one. If the log is already in a group commit that has not started, the new sync
    /// replaces its earlier one. Also returns the new frames, if the append journal may take them instead.
    pub(super) fn begin_sync(&mut self) -> Option<(PendingSync, Option<SegmentRange>)> {
        self.in_round = false;
        let is_late = std::mem::take(&mut self.is_late);
        if self.is_poisoned() || !self.is_dirty() && !is_late {
            return None;
        }
        Some(self.writer.begin_group_sync(self.wants_sync() && !is_late))
    }

    /// Returns the size of the frames that the next sync could copy to the journal; `None` if it must sync the segment.
    pub(super) fn journal_bytes(&self) -> Option<u64> {
        self.writer.journal_bytes().filter(|_| self.wants_sync() && !self.is_late)
    }

    /// Returns whether the log may get a sync or write-out in `lane`, which requires that it has none in the other
    /// lane. Each sync relies on the outcome of the earlier ones, and the kernel reports a failed write-back to only
    /// one of two concurrent syncs.
    pub(super) fn may_join(&self, lane: Lane) -> bool {
        match lane {
            Lane::Journal => self.jobs == self.journal_jobs + self.checkpoint_jobs,
            Lane::Segments => self.journal_jobs == 0,
        }
    }

    /// Notes that one more group commit involves this log.
    pub(super) fn join(&mut self, lane: Lane) {
        self.jobs += 1;
        self.journal_jobs += u32::from(lane == Lane::Journal);
    }

    /// Notes that a group commit of this log has ended.
    pub(super) fn leave(&mut self, lane: Lane) {
        self.jobs -= 1;
        self.journal_jobs -= u32::from(lane == Lane::Journal);
    }

    pub(super) fn finish_sync(
        &mut self,
        pending: &PendingSync,
        outcome: io::Result<()>,
        completions: &mut Vec<ReadyCompletion>,
    ) {
        let outcome = self.writer.finish_sync(pending, outcome);
        self.note_failure(outcome, completions);
    }

    pub(super) fn finish_journaled(&mut self, pending: &PendingSync, completions: &mut Vec<ReadyCompletion>) {
        let outcome = self.writer.finish_journaled(pending);
        self.note_failure(outcome, completions);
    }

    /// Starts to write `write_out_bytes` of unsynced data to the disk. Returns `None` if fewer bytes are left.
    pub(super) fn begin_write_out(&mut self) -> Option<PendingWriteOut> {
        let pending = self.writer.begin_write_out(self.write_out_bytes)?;
        self.jobs += 1;
        Some(pending)
    }

    pub(super) fn finish_write_out(&mut self, outcome: io::Result<()>, completions: &mut Vec<ReadyCompletion>) {
        self.jobs -= 1;
        let outcome = self.writer.finish_write_out(outcome);
        self.note_failure(outcome, completions);
    }

    /// Starts to write a checkpoint, unless the one on disk is up to date or another one is in flight.
    pub(super) fn begin_checkpoint(&mut self) -> Option<PendingCheckpoint> {
        // Two concurrent checkpoints could choose different journal keys. Skipping this one loses nothing: when the
        // first one ends, it lists the log again if the log has grown.
        if self.checkpoint_jobs > 0 {
            return None;
        }
        let pending = self.writer.begin_checkpoint()?;
        self.jobs += 1;
        self.checkpoint_jobs += 1;
        Some(pending)
    }

    /// Applies the outcome of a checkpoint write. Returns whether the checkpoint is up to date: the log has not grown
    /// meanwhile, and neither space nor descriptors were short.
    pub(super) fn finish_checkpoint(
        &mut self,
        pending: &PendingCheckpoint,
        outcome: io::Result<()>,
        completions: &mut Vec<ReadyCompletion>,
    ) -> bool {
        self.jobs -= 1;
        self.checkpoint_jobs -= 1;
        let outcome = self.writer.finish_checkpoint(pending, outcome);
        let is_done = outcome.is_ok() && pending.durable_end() == self.writer.end_index();
        self.note_failure(outcome, completions);
        is_done
    }

    /// Marks the log as failed after an error that its writer did not see, such as a failed `syncfs`.
    pub(super) fn poison(&mut self, completions: &mut Vec<ReadyCompletion>) {
        self.writer.poison();
        self.complete_settled(completions);
    }

    fn note_failure(&mut self, outcome: Result<(), WriteError>, completions: &mut Vec<ReadyCompletion>) {
        if self.is_poisoned() {
            self.failure = self.failure.take().or(outcome.err());
        }
        self.complete_settled(completions);
    }

    /// Moves the callbacks of finished appends to `completions`, oldest first, and stops at the first append that still
    /// waits for a sync. If the log is poisoned, all waiting appends fail.
    fn complete_settled(&mut self, completions: &mut Vec<ReadyCompletion>) {
        if self.is_poisoned() {
            for waiter in self.waiters.iter_mut().filter(|waiter| waiter.outcome.is_ok()) {
                waiter.outcome = Err(self.failure.take().unwrap_or(WriteError::Poisoned).into());
            }
        }

        let durable_end = self.writer.safe_end();
        while self.waiters.front().is_some_and(|waiter| waiter.is_settled(durable_end)) {
            completions.extend(
                self.waiters.pop_front().map(|waiter| ReadyCompletion::Append(waiter.completion, waiter.outcome)),
            );
        }
    }
}

impl Append {
    fn waiter(self, outcome: Result<Appended, AppendError>) -> Waiter {
        if let (Some(written), Ok(_)) = (self.written, &outcome) {
            written();
        }
        Waiter { outcome, durability: self.durability, completion: self.completion }
    }
}

impl Waiter {
    fn is_settled(&self, durable_end: RaftIndex) -> bool {
        match (&self.outcome, self.durability) {
            (Err(_), _) | (Ok(_), Durability::Written) => true,
            (Ok(appended), Durability::Synced) => appended.end_index <= durable_end,
        }
    }
}

fn end_after(frame: &Frame) -> Appended {
    Appended { end_offset: frame.next_offset(), end_index: frame.stamp().index.next() }
}
