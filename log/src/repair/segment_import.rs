//! Imports the segments of a compacted log from another replica. This is needed because a Raft snapshot does not
//! contain the records.
//!
//! The segments are written to the log's directory under temporary names. When all are durable, their names are written
//! to the file `takeover`. A reset of the log then installs the segments in front of the new active segment, even if
//! the process crashes in between.

use std::sync::Arc;

use tidelog_proto::ids::{Offset, RaftIndex};

use crate::continuity::{Density, FrameChain, FrameMeta};
use crate::identity::SegmentName;
use crate::repair::RepairError;
use crate::repair::log_export::LogPart;
use crate::segment::SegmentContext;
use crate::segment::builder::NewSegment;
use crate::segment::takeover::Takeover;
use crate::segment::write_buffer::WriteBuffer;
use crate::writer::LogWriter;
use crate::writer::turn::CompactionTurn;

/// An import of segments from another replica. The log stays usable meanwhile, but is not compacted.
#[derive(Debug)]
pub struct SegmentImport {
    context: Arc<SegmentContext>,
    log_start_offset: Offset,
    segments: Vec<SegmentName>,
    writing: Option<NewSegment>,
    /// Where the entries imported so far end.
    end: FrameChain,
    write_buffer: WriteBuffer,
    turn: CompactionTurn,
}

/// Prevents compaction until the log is reset to the imported segments. Hold it until the reset succeeds or is
/// abandoned.
#[derive(Debug)]
pub struct ImportGuard {
    _turn: CompactionTurn,
}

impl LogWriter {
    /// Begins to import another replica's log, which starts at `log_start_offset`. Discards an earlier import.
    ///
    /// # Errors
    /// The log is being compacted, or a file could not be removed.
    pub fn begin_import(&mut self, log_start_offset: Offset) -> Result<SegmentImport, RepairError> {
        self.check_not_poisoned()?;
        let turn = self.compaction_turns.start().ok_or(RepairError::Compacting)?;
        Takeover::forget(&self.context).map_err(RepairError::Io)?;
        Ok(SegmentImport {
            context: Arc::clone(&self.context),
            log_start_offset,
            segments: Vec::new(),
            writing: None,
            end: FrameChain::starting_at(Offset::ZERO, RaftIndex::ZERO),
            write_buffer: WriteBuffer::new(),
            turn,
        })
    }
}

impl SegmentImport {
    /// Returns the Raft index of the next entry to import.
    #[must_use]
    pub fn next_index(&self) -> RaftIndex {
        self.end.next_index
    }

    /// Adds the next entries received from the other replica.
    ///
    /// # Errors
    /// A frame is damaged, belongs to another partition, or does not follow the previous one; a failed write. The
    /// import must then be discarded.
    pub fn add(&mut self, part: &LogPart) -> Result<(), RepairError> {
        let density = if part.is_compacted { Density::Rising } else { Density::Dense };
        for frame in &part.frames {
            let meta = FrameMeta::of_frame(frame);
            let other = || RepairError::OtherEntry { index: meta.stamp.index };
            if !frame.is_sealed_with(self.context.seed) || frame.verify().is_err() {
                return Err(other());
            }
            let mut writing = match self.writing.take() {
                Some(writing) => writing,
                None => {
                    if self.segments.is_empty() && !part.is_compacted {
                        // If the first frame starts later than expected, the other replica has advanced its log start
                        // since the import began.
                        self.log_start_offset = self.log_start_offset.max(meta.base_offset);
                    }
                    // Compaction may have removed the other replica's first records, but the first segment must still
                    // cover the log start offset.
                    let first = (meta.base_offset.min(self.log_start_offset), meta.stamp.index);
                    let is_first = self.segments.is_empty();
                    let (base_offset, base_index) = if is_first { first } else { self.end.next() };
                    let name = SegmentName { base_offset, base_index };
                    self.segments.push(name);
                    NewSegment::create(&self.context, name, density)?
                }
            };
            writing.chain().check(&meta, writing.density()).map_err(|_| other())?;
            writing.write(&mut self.write_buffer, frame)?;
            self.end = *writing.chain();
            self.writing = Some(writing);
        }
        if part.ends_segment
            && let Some(writing) = self.writing.take()
        {
            writing.finish(part.tombstones_since_ms)?;
        }
        Ok(())
    }

    /// Prepares the imported segments, so that resetting the log to `start` installs them. The segments and the
    /// takeover file that lists them are durable on return.
    ///
    /// # Errors
    /// The import does not end at `start`, or an I/O error.
    pub fn finish(mut self, start: SegmentName) -> Result<ImportGuard, RepairError> {
        if let Some(writing) = self.writing.take() {
            writing.finish(None)?;
        }
        let held = ImportGuard { _turn: self.turn };
        if self.segments.is_empty() {
            return Ok(held);
        }
        if self.end.next() != (start.base_offset, start.base_index) {
            return Err(RepairError::OtherEntry { index: self.end.next_index });
        }
        let takeover = Takeover { start, log_start_offset: self.log_start_offset, segments: self.segments };
        takeover.write(&self.context).map_err(RepairError::Io)?;
        Ok(held)
    }
}
