//! A log's part in the [append journal](crate::append_journal): its key, and the entries that are durable only there.

use std::sync::Arc;

use tidelog_proto::ids::RaftIndex;

use super::{LogWriter, PendingSync, WriteError};
use crate::append_journal::{AppendJournal, SegmentRange};
use crate::checkpoint::{Checkpoint, JournalKey};

/// A segment with this many unsynced bytes is synced itself. Appends wait for that sync on all replicas at the same
/// time, so it must be short.
const UNSYNCED_BYTES_MAX: u64 = 256 * 1024;

/// How a log uses the append journal.
#[derive(Debug)]
pub(crate) struct JournalUse {
    /// `None` if the log was opened without the journal.
    pub(crate) journal: Option<AppendJournal>,
    /// The key in the checkpoint that is on disk.
    pub(crate) key: Option<JournalKey>,
    /// Whether an earlier writer chose the key. Its records may describe a tail that recovery has truncated, so the
    /// key is replaced before the log changes.
    pub(crate) is_inherited: bool,
    /// Every entry below this index is durable in the segments, or in the journal under this key.
    pub(crate) journaled_end: RaftIndex,
}

impl JournalUse {
    pub(crate) fn new(journal: Option<AppendJournal>) -> Self {
        Self { journal, key: None, is_inherited: false, journaled_end: RaftIndex::ZERO }
    }

    /// Returns the key for a checkpoint that voids all earlier records of the log.
    pub(crate) fn new_key(&self) -> Option<JournalKey> {
        self.journal.as_ref()?.new_key()
    }
}

impl LogWriter {
    /// Returns the first index that may not survive a power loss. Unlike [`LogWriter::durable_end`], it counts the
    /// entries in the append journal.
    pub(crate) fn safe_end(&self) -> RaftIndex {
        self.durable_end.max(self.journal_use.journaled_end)
    }

    /// Returns whether the log no longer needs its records with this key and entries below `end_index`.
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
        self.usable()?;
        self.journal_use.journaled_end = pending.end_index;
        Ok(())
    }

    /// Replaces the checkpoint and its key, which voids the log's records. The segments must have all entries that the
    /// log is to keep.
    pub(super) fn replace_checkpoint_and_key(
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

impl Drop for LogWriter {
    fn drop(&mut self) {
        if let Some(journal) = &self.journal_use.journal
            && self.journal_use.journaled_end > self.durable_end
        {
            journal.strand(self.identity());
        }
    }
}
