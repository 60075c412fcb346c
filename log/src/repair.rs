//! Repairs a damaged segment: copies its entries from another replica to a new file, then replaces the segment with
//! that file.

pub(crate) mod log_export;
#[cfg(test)]
mod repair_tests;
pub(crate) mod scrub;
#[cfg(test)]
mod scrub_tests;
pub(crate) mod segment_import;
#[cfg(test)]
mod segment_import_tests;

use std::io;
use std::ops::Range;
use std::sync::Arc;

use tidelog_proto::frame::Frame;
use tidelog_proto::ids::RaftIndex;

use crate::compaction::rewrite::Output;
use crate::continuity::{Density, FrameChain, FrameMeta};
use crate::segment::Segment;
use crate::segment::builder::NewSegment;
use crate::segment::scan::ScanError;
use crate::segment::write_buffer::WriteBuffer;
use crate::writer::turn::CompactionTurn;
use crate::writer::{LogWriter, WriteError};

/// A damaged segment that is being rebuilt. The log stays usable meanwhile, but is not compacted.
#[derive(Debug)]
pub struct Repair {
    damaged: Arc<Segment>,
    /// Where the damaged segment ended when it was sealed.
    end: FrameChain,
    writing: NewSegment,
    write_buffer: WriteBuffer,
    turn: CompactionTurn,
}

/// A rebuilt segment, durable but not installed yet.
#[derive(Debug)]
pub struct RepairedSegment {
    output: Output,
    /// Keeps compactions, imports and other repairs from starting until the segment is installed.
    _turn: CompactionTurn,
}

impl LogWriter {
    /// Starts to rebuild the segment that contains entry `index`. If that is the active segment, it is sealed first.
    ///
    /// # Errors
    /// The segment cannot be repaired, either for now or at all.
    pub fn begin_repair(&mut self, index: RaftIndex) -> Result<Repair, RepairError> {
        self.check_not_poisoned()?;
        let turn = self.compaction_turns.start().ok_or(RepairError::Compacting)?;
        let holds = |segment: &Arc<Segment>| segment.base_index() <= index;
        let number = self.segments.iter().rposition(holds).ok_or(RepairError::Gone)?;
        if self.segments[number].summary.is_none() {
            self.roll()?;
        }
        let damaged = Arc::clone(&self.segments[number]);
        let summary = damaged.summary.filter(|summary| index < summary.end_index).ok_or(RepairError::Gone)?;
        if summary.is_compacted {
            return Err(RepairError::Compacted);
        }
        if !self.shared.committed().covers(&damaged, summary.log_bytes) {
            return Err(RepairError::NotCommitted);
        }
        let writing = NewSegment::create(&self.context, damaged.name, Density::Dense)?;
        Ok(Repair { damaged, end: summary.end(), writing, write_buffer: WriteBuffer::new(), turn })
    }

    /// Replaces the damaged segment by the rebuilt one. Does nothing if the segment has been deleted meanwhile.
    ///
    /// # Errors
    /// If the disk is full, the damaged segment stays in place. Any other failed write poisons the log.
    pub fn install_repair(&mut self, repaired: &RepairedSegment) -> Result<(), WriteError> {
        self.check_not_poisoned()?;
        let damaged = &repaired.output.sources[0];
        match self.segments.iter().position(|segment| Arc::ptr_eq(segment, damaged)) {
            Some(number) => self.swap_in(number, &repaired.output),
            // The segment was deleted meanwhile. The unused rebuilt files are removed when the log is next opened.
            None => Ok(()),
        }
    }
}

impl Repair {
    /// Returns the Raft indexes of the entries that still have to be added.
    #[must_use]
    pub fn missing(&self) -> Range<RaftIndex> {
        self.writing.chain().next_index..self.end.next_index
    }

    /// Adds the next entry.
    ///
    /// # Errors
    /// Fails without adding anything if the frame is damaged, belongs to another partition, or is out of order. Also
    /// fails if the frame cannot be written.
    pub fn add(&mut self, frame: &Frame) -> Result<(), RepairError> {
        let is_sound = frame.is_sealed_with(self.writing.context.seed) && frame.verify().is_ok();
        let meta = FrameMeta::of_frame(frame);
        let follows = self.writing.chain().check(&meta, Density::Dense).is_ok();
        if !is_sound || !follows || self.missing().is_empty() {
            return Err(RepairError::OtherEntry { index: meta.stamp.index });
        }
        Ok(self.writing.write(&mut self.write_buffer, frame)?)
    }

    /// Seals the rebuilt segment and makes it durable.
    ///
    /// # Errors
    /// Entries are missing or differ from those of the damaged segment; a failed write.
    pub fn finish(self) -> Result<RepairedSegment, RepairError> {
        let found = *self.writing.chain();
        if (found.next_index, found.next_offset) != (self.end.next_index, self.end.next_offset) {
            return Err(RepairError::OtherEntry { index: found.next_index });
        }
        let name = self.damaged.name;
        let summary = self.writing.finish(None)?;
        Ok(RepairedSegment { output: Output { sources: vec![self.damaged], name, summary }, _turn: self.turn })
    }
}

/// A failed repair. The log is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The segment was deleted, or the entry is not written yet.
    #[error("the segment is not part of the log")]
    Gone,
    /// The segment was compacted. Replicas compact independently, so no other replica is known to hold the same
    /// entries.
    #[error("the segment was compacted, so no other replica has an identical copy")]
    Compacted,
    /// Another compaction or repair of the log is running.
    #[error("the log is being compacted")]
    Compacting,
    /// Some entries of the segment are uncommitted.
    #[error("the segment has entries that are not committed yet")]
    NotCommitted,
    /// An entry is damaged or differs from the expected entry.
    #[error("entry {index} is damaged or differs from the expected entry")]
    OtherEntry {
        /// The entry's Raft index.
        index: RaftIndex,
    },
    /// A file could not be written.
    #[error("{0}")]
    Io(io::Error),
    /// The log could not be changed.
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl RepairError {
    /// Returns whether a repair may succeed later.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            Self::Gone | Self::Compacted => false,
            Self::Compacting | Self::NotCommitted | Self::OtherEntry { .. } | Self::Io(_) => true,
            Self::Write(error) => error.retriable(),
        }
    }
}

impl From<ScanError> for RepairError {
    fn from(error: ScanError) -> Self {
        Self::Write(error.into())
    }
}
