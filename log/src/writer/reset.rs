//! Resetting a log to a new start, when a snapshot replaces its entries.

use std::io;
use std::sync::Arc;

use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;

use super::{ActiveSegment, LogWriter, WriteError};
use crate::checkpoint::Checkpoint;
use crate::continuity::FrameChain;
use crate::identity::SegmentName;
use crate::segment::committed_end::CommittedEnd;
use crate::segment::takeover::Takeover;
use crate::segment::{Segment, remove_files};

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
        self.usable()?;
        let shared = Arc::clone(&self.shared);
        let _moving = shared.moving.lock();
        if start.base_index < self.end_index() || start.base_offset < self.checkpoint.log_start_offset {
            return Err(WriteError::StartOutOfRange {
                log_start_offset: start.base_offset,
                raft_start: start.base_index,
                end_offset: self.end_offset(),
                committed_end: shared.stable().index,
            });
        }
        let empty = Checkpoint::new(self.context.identity, start);
        let takeover = Takeover::read(&self.context);
        // Imported segments are used only if they were prepared for a reset to this offset and index.
        let takeover = self.poison_unless_passing(takeover)?.filter(|takeover| takeover.start == start);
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
        *self.shared.stable.lock() = CommittedEnd {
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
