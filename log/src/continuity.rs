//! Continuity checks: how a frame's index, offset, term and append time must relate to the previous frame.

use tidelog_proto::frame::{Frame, FrameStamp, FrameType, FrameView};
use tidelog_proto::ids::{Offset, RaftIndex, RaftTerm};

/// Payload of a no-op that always starts a new segment. Clean-up seals the active segment this way, so that every
/// replica seals it at the same entry. A release that does not know this payload treats the frame like any other no-op.
pub const SEAL_PAYLOAD: &[u8] = b"seal";

/// The metadata of a frame. Both the writer and the readers use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameMeta {
    pub(crate) stamp: FrameStamp,
    pub(crate) base_offset: Offset,
    pub(crate) next_offset: Offset,
    /// Largest record timestamp; `None` for a frame without records.
    pub(crate) max_timestamp: Option<i64>,
    pub(crate) frame_bytes: u64,
    /// Whether the frame always starts a new segment: a no-op with [`SEAL_PAYLOAD`].
    pub(crate) begins_segment: bool,
}

impl FrameMeta {
    pub(crate) fn of_view(view: &FrameView<'_>) -> Self {
        Self {
            stamp: view.header.stamp,
            base_offset: view.base_offset(),
            next_offset: view.next_offset(),
            max_timestamp: view
                .batch()
                .filter(|batch| batch.record_count() > 0 && !batch.is_control())
                .map(|batch| batch.max_timestamp()),
            frame_bytes: view.frame_bytes() as u64,
            begins_segment: view.header.frame_type == FrameType::NoOp && view.payload() == Some(SEAL_PAYLOAD),
        }
    }

    pub(crate) fn of_frame(frame: &Frame) -> Self {
        Self::of_view(&frame.view())
    }
}

/// Whether a segment may have gaps in its Raft indexes and offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Density {
    /// Every index and offset follows the previous one without a gap.
    Dense,
    /// Indexes and offsets rise but may have gaps, because compaction may have removed entries and records.
    Rising,
}

/// The offset, index, term and append time at the end of a sequence of frames. The next frame is checked against them.
///
/// Invariant: indexes, offsets, terms and append times never decrease. Indexes and offsets have no gaps unless entries
/// were compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameChain {
    pub(crate) next_offset: Offset,
    pub(crate) next_index: RaftIndex,
    pub(crate) last_term: RaftTerm,
    pub(crate) last_append_time_ms: i64,
}

impl FrameChain {
    /// Creates the state before a log's first entry. That entry may have any term and append time.
    pub(crate) fn starting_at(next_offset: Offset, next_index: RaftIndex) -> Self {
        Self { next_offset, next_index, last_term: RaftTerm::new(0), last_append_time_ms: i64::MIN }
    }

    /// Returns the next offset and index.
    pub(crate) fn next(&self) -> (Offset, RaftIndex) {
        (self.next_offset, self.next_index)
    }

    /// Checks whether `frame` may come next.
    ///
    /// # Errors
    /// Returns the first inconsistency found between `frame` and the previous frame.
    pub(crate) fn check(&self, frame: &FrameMeta, density: Density) -> Result<(), ChainError> {
        let FrameStamp { term, index, commit_lag, append_time_ms } = frame.stamp;
        let (index_follows, offset_follows) = match density {
            Density::Dense => (index == self.next_index, frame.base_offset == self.next_offset),
            Density::Rising => (index >= self.next_index, frame.base_offset >= self.next_offset),
        };
        if !index_follows {
            return Err(ChainError::Index { expected: self.next_index, found: index });
        }
        if !offset_follows {
            return Err(ChainError::Offset { expected: self.next_offset, found: frame.base_offset });
        }
        if term < self.last_term {
            return Err(ChainError::Term { last: self.last_term, found: term });
        }
        if append_time_ms < self.last_append_time_ms {
            return Err(ChainError::AppendTime { last_ms: self.last_append_time_ms, found_ms: append_time_ms });
        }
        if commit_lag == 0 {
            return Err(ChainError::CommitLag { index });
        }
        Ok(())
    }

    /// Advances the end past `frame`.
    pub(crate) fn advance(&mut self, frame: &FrameMeta) {
        self.next_offset = frame.next_offset;
        self.next_index = frame.stamp.index.next();
        self.last_term = frame.stamp.term;
        self.last_append_time_ms = frame.stamp.append_time_ms;
    }
}

/// A frame that does not follow its predecessor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The Raft index is not the next one.
    #[error("raft index is {found}, expected {expected}")]
    Index {
        /// The index after the last entry.
        expected: RaftIndex,
        /// The frame's index.
        found: RaftIndex,
    },
    /// The base offset is not the next one.
    #[error("base offset is {found}, expected {expected}")]
    Offset {
        /// The log end offset.
        expected: Offset,
        /// The frame's base offset.
        found: Offset,
    },
    /// The term is below the predecessor's.
    #[error("term {found} after term {last}")]
    Term {
        /// The predecessor's term.
        last: RaftTerm,
        /// The frame's term.
        found: RaftTerm,
    },
    /// The append time is below the predecessor's.
    #[error("append time {found_ms} ms after {last_ms} ms")]
    AppendTime {
        /// The predecessor's append time.
        last_ms: i64,
        /// The frame's append time.
        found_ms: i64,
    },
    /// The commit lag is 0, which would mean that the entry was committed before it was written.
    #[error("commit lag 0 at raft index {index}")]
    CommitLag {
        /// The frame's index.
        index: RaftIndex,
    },
}
