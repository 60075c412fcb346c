//! Moving the start of the log: advancing it and deleting the segments before it, or resetting the log to a new start.

use std::io;
use std::sync::Arc;

use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

use super::{ActiveSegment, LogWriter, WriteError};
use crate::checkpoint::Checkpoint;
use crate::continuity::FrameChain;
use crate::identity::SegmentName;
use crate::segment::committed_end::CommittedEnd;
use crate::segment::scan::ScanError;
use crate::segment::takeover::Takeover;
use crate::segment::{Segment, remove_files};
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
        self.check_not_poisoned()?;
        let committed_end = self.shared.committed().index;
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
        let committed = self.shared.committed();
        if committed.index >= self.end_index() {
            return Ok(self.end_offset());
        }
        let view = self.shared.view.load();
        let cursor = cursor_at_index(&view, committed, view.segment_of_index(committed.index), committed.index)?;
        Ok(cursor.map_or(self.checkpoint.log_start_offset, |cursor| cursor.position().1.next_offset))
    }
}

// Resetting a log to a new start, when a snapshot replaces its entries.
impl LogWriter {
    /// Deletes all entries and restarts the log at `start`. If a [`SegmentImport`](crate::SegmentImport) has prepared
    /// segments that end at `start`, they become the log's older segments. Durable when it returns: a crash leaves
    /// either the old log or the new one.
    ///
    /// No sync of this log may be in flight. Data that readers hold stays valid.
    ///
    /// # Errors
    /// [`WriteError::StartOutOfRange`] if the Raft index of `start` is below the log's end index, or its offset is
    /// below the log start offset. That error, a full disk and a shortage leave the log unchanged. Any failure after
    /// the reset has begun poisons the log, and recovery finishes the reset.
    pub fn reset_to(&mut self, start: SegmentName) -> Result<(), WriteError> {
        self.check_not_poisoned()?;
        let shared = Arc::clone(&self.shared);
        let _guard = shared.truncation_lock.lock();
        if start.base_index < self.end_index() || start.base_offset < self.checkpoint.log_start_offset {
            return Err(WriteError::StartOutOfRange {
                log_start_offset: start.base_offset,
                raft_start: start.base_index,
                end_offset: self.end_offset(),
                committed_end: shared.committed().index,
            });
        }

        let empty = Checkpoint::new(self.context.identity, start);
        let takeover = Takeover::read(&self.context);
        // Imported segments are used only if they were prepared for a reset to this offset and index.
        let takeover = self.poison_unless_transient(takeover)?.filter(|takeover| takeover.start == start);
        let checkpoint = takeover.as_ref().map_or(empty, |takeover| empty.with_import(takeover.log_start_offset));
        self.replace_checkpoint_and_key(Checkpoint { starts_anew: true, ..checkpoint }, None)?;
        // Until the imported segments are in place, the in-memory checkpoint must describe an empty log.
        self.checkpoint = empty;

        let outcome = self.replace_segments(start).and_then(|()| match &takeover {
            Some(takeover) => self.take_over(takeover),
            None => Ok(()),
        });
        self.poison_on_error(outcome)?;

        let outcome = checkpoint.write(self.context.environment.as_ref(), &self.context.dir, None);
        self.poison_on_error(outcome)?;
        self.checkpoint = checkpoint;
        if takeover.is_some() {
            self.publish();
            let outcome = Takeover::done(&self.context);
            self.poison_on_error(outcome)?;
        }
        Ok(())
    }

    /// Inserts the imported segments in front of the empty active segment that the reset has created.
    fn take_over(&mut self, takeover: &Takeover) -> io::Result<()> {
        takeover.apply(&self.context)?;
        let sealed = |name: &SegmentName| {
            let summary = self.context.sealed_summary(*name)?.ok_or(io::ErrorKind::InvalidData)?;
            Ok(Segment::sealed(&self.context, *name, summary))
        };
        let segments = takeover.segments.iter().map(sealed).collect::<io::Result<Vec<_>>>()?;
        self.segments.splice(..0, segments);
        Ok(())
    }

    /// Replaces all segments by an empty one at `start`.
    fn replace_segments(&mut self, start: SegmentName) -> io::Result<()> {
        let mut dropped = std::mem::take(&mut self.segments);
        if self.active.tail.is_empty() && dropped.last().is_some_and(|active| active.name == start) {
            self.segments.extend(dropped.pop());
        } else {
            let previous = FrameChain::starting_at(start.base_offset, start.base_index);
            self.active = ActiveSegment::create(&self.context, start, previous)?;
            self.segments.push(self.active.for_readers(&self.context, start, &self.config));
        }

        self.durable_end = start.base_index;
        self.truncations += 1;
        self.publish();
        // Treat everything before the new log start as committed, because it can never change.
        *self.shared.committed.lock() = CommittedEnd {
            index: start.base_index,
            segment_base_index: start.base_index,
            position_bytes: SEGMENT_HEADER_BYTES as u64,
        };

        for segment in &dropped {
            segment.retire();
            remove_files(self.context.environment.as_ref(), &self.context.dir, segment.name)?;
        }
        self.context.environment.sync_dir(&self.context.dir)
    }
}
