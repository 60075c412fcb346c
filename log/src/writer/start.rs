//! Advancing the start of the log, and deleting the segments before it.

use std::sync::Arc;

use tidelog_proto::ids::{Offset, RaftIndex};

use super::{LogWriter, WriteError};
use crate::checkpoint::Checkpoint;
use crate::segment::remove_files;
use crate::segment::scan::ScanError;
use crate::view::lookup::cursor_at_index;

impl LogWriter {
    /// Advances the log start offset and the first retained Raft index. Deletes the segments that lie below both.
    ///
    /// Neither value ever decreases: an argument below the current value is ignored. The new start is durable before
    /// the first file is deleted, so that readers never find a gap and a crash never restores an old start.
    ///
    /// # Errors
    /// [`WriteError::StartOutOfRange`] if the start is past the end or uncommitted entries would be deleted. The log is
    /// then unchanged. After a full disk or a shortage, the call can be repeated. A failed write poisons the log.
    pub fn advance_start(&mut self, log_start_offset: Offset, raft_start: RaftIndex) -> Result<(), WriteError> {
        self.usable()?;
        let committed_end = self.shared.stable().index;
        let committed_offset = self.committed_offset_at_most()?;
        if log_start_offset > committed_offset || raft_start > committed_end {
            return Err(WriteError::StartOutOfRange {
                log_start_offset,
                raft_start,
                end_offset: self.end_offset(),
                committed_end,
            });
        }
        // Sync first: if a crash lost entries below the new start, the log would end before its recorded start.
        self.sync()?;
        let moved = Checkpoint {
            log_start_offset: self.checkpoint.log_start_offset.max(log_start_offset),
            raft_start: self.checkpoint.raft_start.max(raft_start),
            durable_end: self.durable_end,
            ..self.checkpoint
        };
        if (moved.log_start_offset, moved.raft_start) != (self.checkpoint.log_start_offset, self.checkpoint.raft_start)
        {
            self.replace_checkpoint(moved)?;
            self.publish();
        }
        self.delete_before_start()
    }

    /// Deletes the segments that lie entirely below the checkpoint's log start.
    pub(crate) fn delete_before_start(&mut self) -> Result<(), WriteError> {
        let kept = self.first_kept();
        if kept == 0 {
            return Ok(());
        }
        let dir = self.open_dir()?;
        let dropped: Vec<_> = self.segments.drain(..kept).collect();
        self.publish();
        self.shared.note_freed(&dropped, None);
        for segment in &dropped {
            segment.retire();
            let outcome = remove_files(self.context.environment.as_ref(), &self.context.dir, segment.name);
            self.poison_on_error(outcome)?;
        }
        self.poison_on_error(dir.sync())
    }

    /// Returns the number of the first segment to keep. All earlier segments lie entirely below the log start.
    fn first_kept(&self) -> usize {
        let lies_before = |segment: &&Arc<crate::segment::Segment>| {
            segment.summary.is_some_and(|summary| {
                summary.end_offset <= self.checkpoint.log_start_offset
                    && summary.end_index <= self.checkpoint.raft_start
            })
        };
        self.segments.iter().take_while(lies_before).count()
    }

    /// Returns an offset below which all records are committed: the log end offset if everything is committed,
    /// otherwise the offset at the first uncommitted entry.
    fn committed_offset_at_most(&self) -> Result<Offset, ScanError> {
        let stable = self.shared.stable();
        if stable.index >= self.end_index() {
            return Ok(self.end_offset());
        }
        let view = self.shared.view.load();
        let cursor = cursor_at_index(&view, stable, view.segment_of_index(stable.index), stable.index)?;
        Ok(cursor.map_or(self.checkpoint.log_start_offset, |cursor| cursor.place().1.next_offset))
    }
}
