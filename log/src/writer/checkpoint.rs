//! Checkpoints, which record up to where a log is durable (its durable end).

use std::io;
use std::sync::Arc;

use tidelog_proto::ids::RaftIndex;

use super::{LogWriter, WriteError};
use crate::checkpoint::{Checkpoint, JournalKey};
use crate::segment::SegmentContext;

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

impl LogWriter {
    /// Records the durable end in the checkpoint. Recovery uses it to tell damage to durable entries from a torn tail.
    ///
    /// # Errors
    /// The checkpoint could not be written: the log is poisoned.
    pub fn write_checkpoint(&mut self) -> Result<(), WriteError> {
        self.usable()?;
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
        self.poison_unless_passing(outcome)?;
        self.checkpoint = pending.checkpoint;
        let earlier = std::mem::replace(&mut self.journal_use.key, pending.key);
        assert!(earlier.is_none() || earlier == pending.key, "a checkpoint in the background voids no records");
        self.usable()
    }
}
