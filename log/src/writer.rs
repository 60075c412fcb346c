//! Writing a log. A log has exactly one writer.
//!
//! This file has the writer's state, and all that makes entries durable: syncs, checkpoints, write-outs and the log's
//! part in the append journal. Each operation that changes which entries the log has is in a module of its own:
//! `append`, `truncate` and `start`.

mod append;
mod error;
mod start;
mod truncate;
pub(crate) mod turn;

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

pub use append::Appended;
pub use error::{AppendError, WriteError};

use crate::append_journal::{AppendJournal, SegmentRange};
use crate::checkpoint::{Checkpoint, CleanEnd, JournalKey};
use crate::config::{ConfigError, LogConfig, RollLimits};
use crate::continuity::FrameChain;
use crate::environment::shortage::is_transient;
use crate::environment::{Directory, StorageFile};
use crate::identity::{LogIdentity, SegmentName};
use crate::reader::LogReader;
use crate::segment::committed_end::CommittedEnd;
use crate::segment::scan::create_file;
use crate::segment::tail::{SegmentMark, SegmentTail};
use crate::segment::write_buffer::WriteBuffer;
use crate::segment::{Segment, SegmentContext, SegmentIndexes};
use crate::view::{CurrentView, LogEnd, LogView, SharedLog};
use crate::writer::turn::CompactionTurns;

/// Once a segment has this many unsynced bytes, the segment is synced instead of the journal. Appends wait for that
/// sync on all replicas at the same time, so it must be short.
const UNSYNCED_BYTES_MAX: u64 = 256 * 1024;

/// Pages are evicted in aligned steps of this size, which is the size of the kernel's largest page. At least one step
/// stays cached, for the consumers that arrive if the replica becomes the leader.
const EVICTION_STEP_BYTES: u64 = 2 * 1024 * 1024;

/// Appends to one partition's log, truncates it, and advances its start.
///
/// Appended entries are visible to readers immediately and durable after [`LogWriter::sync`]. A failed write or sync
/// poisons the log, because the content of the disk is then unknown: every later call fails until the log is opened
/// again. A full disk, or a lack of descriptors or memory, fails only the call that meets it.
#[derive(Debug)]
pub struct LogWriter {
    pub(crate) context: Arc<SegmentContext>,
    config: LogConfig,
    roll_limits: RollLimits,
    pub(crate) shared: Arc<SharedLog>,
    /// The log's segments. Readers see the same list in their view.
    pub(crate) segments: Vec<Arc<Segment>>,
    active: ActiveSegment,
    /// A copy of the checkpoint that is on disk.
    pub(crate) checkpoint: Checkpoint,
    /// Every entry below this index is durable in its segment. Later entries may be durable in the append journal.
    durable_end: RaftIndex,
    journal_use: JournalUse,
    /// How often the log has been truncated. Readers see the same count in their view.
    truncations: u64,
    write_buffer: WriteBuffer,
    pub(crate) compaction_turns: CompactionTurns,
    /// Set by the first failed write or sync. Never cleared.
    poisoned: bool,
}

/// What the writer tracks about the active segment.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) file: Arc<dyn StorageFile>,
    pub(crate) indexes: Arc<SegmentIndexes>,
    pub(crate) tail: SegmentTail,
    /// Length of the file, including the space preallocated after the last frame.
    pub(crate) allocated_bytes: u64,
    /// All bytes below this position are covered by a sync or write-out, which may still be running.
    written_out_bytes: u64,
    /// All bytes below this mark are durable, or belong to a group commit that will make them so.
    covered: SegmentMark,
    /// The position up to which pages were either evicted from the page cache, or left there for readers.
    evicted_bytes: u64,
}

/// A prepared sync. It can run on another thread while the writer continues to append.
#[derive(Debug)]
pub struct PendingSync {
    file: Arc<dyn StorageFile>,
    end_index: RaftIndex,
    end_bytes: u64,
    truncations: u64,
}

impl PendingSync {
    /// Identifies the file system of the segment.
    pub(crate) fn device(&self) -> Option<u64> {
        self.file.device()
    }

    /// Syncs everything written before [`LogWriter::begin_sync`]. Call it once: a failed sync is never retried.
    ///
    /// # Errors
    /// The sync failed. Pass the error to [`LogWriter::finish_sync`].
    pub fn run(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// A prepared checkpoint. It can be written on another thread while the writer continues to append.
#[derive(Debug)]
pub(crate) struct PendingCheckpoint {
    context: Arc<SegmentContext>,
    checkpoint: Checkpoint,
    key: Option<JournalKey>,
}

impl PendingCheckpoint {
    /// Replaces the checkpoint on disk. Call it once: a failed sync is never retried.
    pub(crate) fn run(&self) -> io::Result<()> {
        self.checkpoint.write(self.context.environment.as_ref(), &self.context.dir, self.key)
    }

    /// Returns the first index that the checkpoint does not cover.
    pub(crate) fn durable_end(&self) -> RaftIndex {
        self.checkpoint.durable_end
    }
}

/// A prepared write-out: a piece of the active segment to flush ahead of a sync. It can run on another thread while the
/// writer continues to append.
#[derive(Debug)]
pub(crate) struct PendingWriteOut {
    file: Arc<dyn StorageFile>,
    range: Range<u64>,
}

impl PendingWriteOut {
    /// Waits until the piece is on the disk. Call it once: a failure is never retried.
    ///
    /// # Errors
    /// The write-out failed. Pass the error to [`LogWriter::finish_write_out`].
    pub(crate) fn run(&self) -> io::Result<()> {
        self.file.write_out(self.range.clone())
    }
}

/// How a log uses the append journal.
#[derive(Debug)]
pub(crate) struct JournalUse {
    /// `None` if the log was opened without the journal.
    pub(crate) journal: Option<AppendJournal>,
    /// The key in the checkpoint that is on disk.
    pub(crate) key: Option<JournalKey>,
    /// Whether an earlier writer chose the key. That writer's journal records may describe a tail that recovery has
    /// truncated, so the key is replaced before the log changes.
    pub(crate) is_inherited: bool,
    /// Every entry below this index is durable in the segments, or in the journal under this key.
    pub(crate) journaled_end: RaftIndex,
}

impl JournalUse {
    pub(crate) fn new(journal: Option<AppendJournal>) -> Self {
        Self { journal, key: None, is_inherited: false, journaled_end: RaftIndex::ZERO }
    }

    /// Returns a new key. Once a checkpoint has it, recovery ignores all earlier journal records of this log.
    pub(crate) fn new_key(&self) -> Option<JournalKey> {
        self.journal.as_ref()?.new_key()
    }
}

impl LogWriter {
    /// Creates the writer of an opened log. The last of `segments` is the active one.
    pub(crate) fn new(
        context: Arc<SegmentContext>,
        config: LogConfig,
        segments: Vec<Arc<Segment>>,
        active: ActiveSegment,
        checkpoint: Checkpoint,
        committed: CommittedEnd,
        journal_use: JournalUse,
    ) -> Self {
        let durable_end = active.tail.chain.next_index;
        let view = view_of(&segments, &active, &checkpoint, 0);
        let shared = Arc::new(SharedLog {
            context: Arc::clone(&context),
            view: CurrentView::new(view),
            committed: Mutex::new(committed),
            truncation_lock: Mutex::new(()),
            frame_ends: Mutex::default(),
            expects_reads: true.into(),
            listener: OnceLock::new(),
            poison_listener: OnceLock::new(),
            freed: Mutex::default(),
        });

        Self {
            roll_limits: config.roll_limits(context.identity),
            context,
            config,
            shared,
            segments,
            active,
            checkpoint,
            durable_end,
            journal_use,
            truncations: 0,
            write_buffer: WriteBuffer::new(),
            compaction_turns: CompactionTurns::default(),
            poisoned: false,
        }
    }

    /// Returns a reader of this log.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        LogReader::new(Arc::clone(&self.shared))
    }

    /// Returns the partition of this log.
    #[must_use]
    pub fn identity(&self) -> LogIdentity {
        self.context.identity
    }

    /// Returns the current configuration.
    #[must_use]
    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Replaces the configuration. Sealed segments stay as they are.
    ///
    /// # Errors
    /// The first key that is out of bounds. The configuration is then unchanged.
    pub fn set_config(&mut self, config: LogConfig) -> Result<(), ConfigError> {
        config.validate()?;
        self.roll_limits = config.roll_limits(self.identity());
        self.config = config;
        Ok(())
    }

    /// Returns the offset of the next record.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.active.tail.chain.next_offset
    }

    /// Returns the index of the next entry.
    #[must_use]
    pub fn end_index(&self) -> RaftIndex {
        self.active.tail.chain.next_index
    }

    /// Returns the first index that may not be durable in its segment.
    #[must_use]
    pub fn durable_end(&self) -> RaftIndex {
        self.durable_end
    }

    /// Returns the append time of the last entry, or `None` if it is unknown. The next entry must not have an earlier
    /// time.
    #[must_use]
    pub fn last_append_time_ms(&self) -> Option<i64> {
        let last = self.active.tail.chain.last_append_time_ms;
        (last != i64::MIN).then_some(last)
    }

    /// Returns whether a write or sync has failed since the log was opened.
    #[must_use]
    pub fn is_poisoned(&self) -> bool {
        self.poisoned
    }

    /// Makes all appended entries durable.
    ///
    /// # Errors
    /// This or an earlier sync failed: the log is poisoned.
    pub fn sync(&mut self) -> Result<(), WriteError> {
        self.check_not_poisoned()?;
        if self.durable_end == self.end_index() {
            return Ok(());
        }
        let pending = self.begin_sync();
        let outcome = pending.run();
        self.finish_sync(&pending, outcome)
    }

    /// Prepares a sync of all appended entries, for [`PendingSync::run`].
    #[must_use]
    pub fn begin_sync(&mut self) -> PendingSync {
        self.active.written_out_bytes = self.active.tail.position_bytes;
        self.pending_sync()
    }

    fn pending_sync(&self) -> PendingSync {
        let file = Arc::clone(&self.active.file);
        let end_bytes = self.active.tail.position_bytes;
        PendingSync { file, end_index: self.end_index(), end_bytes, truncations: self.truncations }
    }

    /// Applies the outcome of a sync.
    ///
    /// # Errors
    /// The sync or an earlier write or sync failed: the log is poisoned.
    pub fn finish_sync(&mut self, pending: &PendingSync, outcome: io::Result<()>) -> Result<(), WriteError> {
        self.poison_on_error(outcome)?;
        // A successful sync proves nothing after an earlier failure, because the kernel does not write the lost pages
        // again.
        self.check_not_poisoned()?;

        // A truncation during the sync may have replaced synced entries by others.
        if pending.truncations == self.truncations {
            self.durable_end = self.durable_end.max(pending.end_index);
            self.evict(pending.end_bytes);
            let synced_bytes = pending.end_bytes.min(self.active.tail.position_bytes);
            self.active.written_out_bytes = self.active.written_out_bytes.max(synced_bytes);
        }
        Ok(())
    }

    /// Makes all entries durable and writes the clean-shutdown marker, so that the log can be reopened without
    /// recovery.
    ///
    /// # Errors
    /// A write or sync failed. When the log is next opened, it is recovered as after a crash.
    pub fn close(mut self) -> Result<(), WriteError> {
        self.sync()?;

        let summary = self.active.tail.summary();
        let last_segment = self.active_name();
        let outcome = self.finish_active(summary);
        self.poison_unless_transient(outcome)?;

        let clean_end = Some(CleanEnd { last_segment, position_bytes: summary.log_bytes });
        let checkpoint = Checkpoint { durable_end: self.durable_end, clean_end, ..self.checkpoint };
        self.replace_checkpoint_and_key(checkpoint, None)
    }

    /// Makes every later write fail. Called after an error that the writer did not see itself, such as a failed
    /// `syncfs`.
    pub fn poison(&mut self) {
        self.poison_for(&"a write or sync of the file system failed");
    }

    fn poison_for(&mut self, cause: &dyn ToString) {
        let is_new = !std::mem::replace(&mut self.poisoned, true);
        if let Some(listener) = self.shared.poison_listener.get().filter(|_| is_new) {
            listener.0(cause.to_string());
        }
    }

    /// Swaps the writer's buffer with `write_buffer`, so that one thread can share a single buffer among its logs.
    pub(crate) fn swap_write_buffer(&mut self, write_buffer: &mut WriteBuffer) {
        std::mem::swap(&mut self.write_buffer, write_buffer);
    }

    /// Fails if the log is poisoned.
    pub(crate) fn check_not_poisoned(&self) -> Result<(), WriteError> {
        if self.poisoned { Err(WriteError::Poisoned) } else { Ok(()) }
    }

    /// Poisons the log if `outcome` is an error, because the content of the disk is then unknown.
    pub(crate) fn poison_on_error<T>(&mut self, outcome: io::Result<T>) -> Result<T, WriteError> {
        outcome.map_err(|error| {
            self.poison_for(&error);
            WriteError::Io { dir: self.context.dir.clone(), error }
        })
    }

    /// Like [`LogWriter::poison_on_error`], but a full disk or a [`Shortage`](crate::environment::Shortage) does not
    /// poison the log. Use it only for operations that change nothing when they fail for those reasons.
    pub(crate) fn poison_unless_transient<T>(&mut self, outcome: io::Result<T>) -> Result<T, WriteError> {
        match outcome {
            Err(error) if is_transient(&error) => Err(WriteError::of_harmless_step(self.context.dir.clone(), error)),
            outcome => self.poison_on_error(outcome),
        }
    }

    /// Opens the log's directory. An operation calls this before its first change, and syncs the directory at its end.
    pub(crate) fn open_dir(&mut self) -> Result<Box<dyn Directory>, WriteError> {
        let outcome = self.context.environment.open_dir(&self.context.dir);
        self.poison_unless_transient(outcome)
    }

    pub(crate) fn replace_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), WriteError> {
        self.store_checkpoint(checkpoint, self.journal_use.key)
    }

    fn store_checkpoint(&mut self, checkpoint: Checkpoint, key: Option<JournalKey>) -> Result<(), WriteError> {
        let outcome = checkpoint.write(self.context.environment.as_ref(), &self.context.dir, key);
        self.poison_unless_transient(outcome)?;
        self.checkpoint = checkpoint;
        Ok(())
    }

    /// Returns whether the checkpoint still has the clean-shutdown marker or the journal key of an earlier writer.
    pub(crate) fn is_unclaimed(&self) -> bool {
        self.checkpoint.clean_end.is_some() || self.journal_use.is_inherited
    }

    /// Clears the clean-shutdown marker, and replaces the journal key of an earlier writer. This must happen before the
    /// log is first changed. Otherwise, after a crash, recovery would trust a marker or journal records that are out of
    /// date.
    pub(crate) fn claim(&mut self) -> Result<(), WriteError> {
        if !self.is_unclaimed() {
            return Ok(());
        }
        self.replace_checkpoint_and_key(Checkpoint { clean_end: None, ..self.checkpoint }, self.journal_use.new_key())
    }

    fn active_name(&self) -> SegmentName {
        self.segments.last().map(|segment| segment.name).expect("a log has an active segment")
    }

    /// Publishes a new view, after the segments or the log start have changed.
    pub(crate) fn publish(&self) {
        let view = view_of(&self.segments, &self.active, &self.checkpoint, self.truncations);
        self.shared.view.store(Arc::new(view));
    }

    /// Makes newly appended entries visible to readers, by publishing a view with the new log end and the same
    /// segments.
    fn publish_end(&self) {
        let old = self.shared.view.load();
        let view = LogView { end: self.active.end(), segments: Arc::clone(&old.segments), ..*old };
        self.shared.view.store(Arc::new(view));
    }
}

// Checkpoints, which record up to where a log is durable (its durable end).
impl LogWriter {
    /// Records the durable end in the checkpoint. Recovery uses it to tell damage to durable entries from a torn tail.
    ///
    /// # Errors
    /// The checkpoint could not be written: the log is poisoned.
    pub fn write_checkpoint(&mut self) -> Result<(), WriteError> {
        self.check_not_poisoned()?;
        if self.checkpoint.durable_end == self.durable_end {
            return Ok(());
        }
        self.replace_checkpoint(Checkpoint { durable_end: self.durable_end, ..self.checkpoint })
    }

    /// Prepares a checkpoint of the durable end, which another thread can write. Returns `None` if the durable end has
    /// not advanced, if the log is poisoned, or if it must be claimed first.
    ///
    /// Until it calls [`LogWriter::finish_checkpoint`], the caller may only sync, and append without rolling. Any other
    /// operation may write a checkpoint of its own, which would race with this one.
    pub(crate) fn begin_checkpoint(&self) -> Option<PendingCheckpoint> {
        let is_new = self.checkpoint.durable_end < self.durable_end;
        if self.poisoned || !is_new || self.is_unclaimed() {
            return None;
        }

        let checkpoint = Checkpoint { durable_end: self.durable_end, ..self.checkpoint };
        let key = self.journal_use.key.or_else(|| self.journal_use.new_key());
        Some(PendingCheckpoint { context: Arc::clone(&self.context), checkpoint, key })
    }

    /// Applies the outcome of a checkpoint.
    ///
    /// # Errors
    /// The checkpoint or an earlier write or sync failed: the log is poisoned.
    pub(crate) fn finish_checkpoint(
        &mut self,
        pending: &PendingCheckpoint,
        outcome: io::Result<()>,
    ) -> Result<(), WriteError> {
        self.poison_unless_transient(outcome)?;
        self.checkpoint = pending.checkpoint;
        let earlier = std::mem::replace(&mut self.journal_use.key, pending.key);
        assert!(earlier.is_none() || earlier == pending.key, "a checkpoint in the background voids no records");
        self.check_not_poisoned()
    }
}

// Write-out: flushes appended data to the disk early, in small pieces, so that a later sync has little to do.
impl LogWriter {
    /// Returns the number of bytes in the active segment for which no sync or write-out has started.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.active.tail.position_bytes.saturating_sub(self.active.written_out_bytes)
    }

    /// Prepares to write the next `bytes` unflushed bytes of the active segment to the disk. Returns `None` if there
    /// are fewer.
    pub(crate) fn begin_write_out(&mut self, bytes: u64) -> Option<PendingWriteOut> {
        if self.poisoned || self.unflushed_bytes() < bytes {
            return None;
        }
        let start = self.active.written_out_bytes;
        self.active.written_out_bytes = start + bytes;
        Some(PendingWriteOut { file: Arc::clone(&self.active.file), range: start..start + bytes })
    }

    /// Applies the outcome of a write-out. The durable end does not advance, because only a sync makes entries durable.
    ///
    /// # Errors
    /// The write-out or an earlier write or sync failed: the log is poisoned.
    pub(crate) fn finish_write_out(&mut self, outcome: io::Result<()>) -> Result<(), WriteError> {
        self.poison_on_error(outcome)?;
        self.check_not_poisoned()
    }
}

// A log's part in the append journal: its key, and the entries that are durable only there.
impl LogWriter {
    /// Returns the first index that may not survive a power loss. Unlike [`LogWriter::durable_end`], it counts the
    /// entries in the append journal.
    pub(crate) fn safe_end(&self) -> RaftIndex {
        self.durable_end.max(self.journal_use.journaled_end)
    }

    /// Returns whether the log no longer needs the journal records that have this key and end at `end_index`. That is
    /// so once the key has been replaced, or the segments have those entries durably.
    pub(crate) fn is_independent_of(&self, key: JournalKey, end_index: RaftIndex) -> bool {
        self.journal_use.key != Some(key) || self.durable_end >= end_index
    }

    /// Returns the log's key, if the journal may take its new frames.
    fn usable_key(&self) -> Option<JournalKey> {
        self.journal_use.key.filter(|_| !self.journal_use.is_inherited && self.unflushed_bytes() < UNSYNCED_BYTES_MAX)
    }

    /// Returns the size of the frames that the next group commit could copy to the journal; `None` if it must sync the
    /// segment.
    pub(crate) fn journal_bytes(&self) -> Option<u64> {
        self.usable_key().map(|_| self.active.tail.position_bytes - self.active.covered.position_bytes)
    }

    /// Prepares the log's part of a group commit. If `may_journal`, and the log can use the journal, also returns the
    /// frames since the last call. The caller must make them durable, by the journal or by the sync.
    pub(crate) fn begin_group_sync(&mut self, may_journal: bool) -> (PendingSync, Option<SegmentRange>) {
        let end = self.active.tail.mark();
        let start = std::mem::replace(&mut self.active.covered, end);
        let Some(key) = self.usable_key().filter(|_| may_journal) else { return (self.begin_sync(), None) };

        let range = SegmentRange {
            file: Arc::clone(&self.active.file),
            identity: self.identity(),
            key,
            base_index: self.active_name().base_index,
            end_index: self.end_index(),
            start,
            end,
        };
        (self.pending_sync(), Some(range))
    }

    /// Notes that the journal has made the entries of `pending` durable.
    ///
    /// # Errors
    /// An earlier write or sync failed, so earlier entries may be missing.
    pub(crate) fn finish_journaled(&mut self, pending: &PendingSync) -> Result<(), WriteError> {
        self.check_not_poisoned()?;
        self.journal_use.journaled_end = pending.end_index;
        Ok(())
    }

    /// Replaces the checkpoint and its key, so that recovery ignores the log's earlier journal records. All entries
    /// that the log must keep have to be durable in the segments first.
    fn replace_checkpoint_and_key(
        &mut self,
        checkpoint: Checkpoint,
        key: Option<JournalKey>,
    ) -> Result<(), WriteError> {
        self.store_checkpoint(checkpoint, key)?;
        self.journal_use.key = key;
        self.journal_use.is_inherited = false;
        self.journal_use.journaled_end = RaftIndex::ZERO;
        Ok(())
    }
}

// Eviction: the writer drops synced pages from the page cache if its log has no readers, as on most followers.
//
// The page cache then holds what consumers read. The next writes also reuse the evicted pages, which is far cheaper
// than filling fresh ones. Direct I/O would save a little more, but the writing thread would wait for the disk.
impl LogWriter {
    /// Evicts synced pages of the active segment from the page cache, unless the log has readers. The segment is synced
    /// up to `synced_bytes`.
    fn evict(&mut self, synced_bytes: u64) {
        let end = (synced_bytes.min(self.active.tail.position_bytes) / EVICTION_STEP_BYTES).saturating_sub(1)
            * EVICTION_STEP_BYTES;
        let start = std::mem::replace(&mut self.active.evicted_bytes, end);
        if start < end && !self.shared.expects_reads.load(Ordering::Relaxed) {
            self.active.file.evict(start..end);
        }
    }
}

impl Drop for LogWriter {
    /// Makes the journal keep the entries that are durable only there, until the log is opened again.
    fn drop(&mut self) {
        if let Some(journal) = &self.journal_use.journal
            && self.journal_use.journaled_end > self.durable_end
        {
            journal.strand(self.identity());
        }
    }
}

impl ActiveSegment {
    /// Creates the state for appending to a segment. Its existing frames are treated as already flushed to the disk.
    pub(crate) fn new(
        file: Arc<dyn StorageFile>,
        indexes: Arc<SegmentIndexes>,
        tail: SegmentTail,
        allocated_bytes: u64,
    ) -> Self {
        let written_out_bytes = tail.position_bytes;
        let covered = tail.mark();
        Self { file, indexes, tail, allocated_bytes, written_out_bytes, covered, evicted_bytes: written_out_bytes }
    }

    /// Creates the files of an empty segment. `previous` is the end of the segment before it. The previous segment must
    /// not be written once the new `.log` file exists.
    fn create(context: &SegmentContext, name: SegmentName, previous: FrameChain) -> io::Result<Self> {
        let indexes = Arc::new(SegmentIndexes::create(context, name)?);
        let file = create_file(context, name)?;
        let tail = SegmentTail::new(context.header(name), previous);
        Ok(Self::new(file, indexes, tail, SEGMENT_HEADER_BYTES as u64))
    }

    /// Creates the `Segment` through which readers access this active segment.
    pub(crate) fn for_readers(
        &self,
        context: &Arc<SegmentContext>,
        name: SegmentName,
        config: &LogConfig,
    ) -> Arc<Segment> {
        let file = Arc::clone(&self.file);
        let indexes = Arc::clone(&self.indexes);
        Arc::new(Segment::active(Arc::clone(context), name, file, indexes, config.segment_bytes))
    }

    fn end(&self) -> LogEnd {
        LogEnd {
            offset: self.tail.chain.next_offset,
            index: self.tail.chain.next_index,
            active_bytes: self.tail.position_bytes,
            first_append_time_ms: self.tail.first_append_time_ms,
            last_append_time_ms: self.tail.chain.last_append_time_ms,
        }
    }
}

fn view_of(segments: &[Arc<Segment>], active: &ActiveSegment, checkpoint: &Checkpoint, truncations: u64) -> LogView {
    LogView {
        segments: segments.into(),
        log_start_offset: checkpoint.log_start_offset,
        raft_start: checkpoint.raft_start,
        compacted_to: checkpoint.compacted_to,
        end: active.end(),
        truncations,
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(tidelog_portable)))]
mod tests {
    use std::sync::Arc;

    use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord};
    use tidelog_proto::ids::Offset;

    use super::*;
    use crate::environment::RealEnvironment;
    use crate::sample_log::{IDENTITY, commit, entry};
    use crate::{Log, LogConfig};

    #[test]
    fn only_a_log_without_readers_leaves_the_page_cache() {
        const TMPFS_MAGIC: i64 = 0x0102_1994;
        for expects_reads in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let mut log =
                Log::open(Arc::new(RealEnvironment::new()), dir.path(), IDENTITY, LogConfig::default()).unwrap();
            log.reader.expect_reads(expects_reads);
            let value = vec![7; 512 * 1024];
            for _ in 0..12 {
                let records = [NewRecord { value: Some(&value), ..NewRecord::default() }];
                log.writer.append(&[entry(&log, 0, BatchBuilder::new(Compression::None), &records)]).unwrap();
                commit(&mut log).unwrap();
            }
            let mapping = log.writer.active.file.map(3 * EVICTION_STEP_BYTES).unwrap();
            let has_no_disk = rustix::fs::statfs(dir.path()).unwrap().f_type == TMPFS_MAGIC;
            assert_eq!(mapping.is_in_memory(0..2 * EVICTION_STEP_BYTES), expects_reads || has_no_disk);
            assert!(mapping.is_in_memory(2 * EVICTION_STEP_BYTES..3 * EVICTION_STEP_BYTES));
            assert_eq!(log.reader.read(Offset::new(0), Offset::new(12), u64::MAX).unwrap().batches.len(), 12);
        }
    }
}
