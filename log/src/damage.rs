//! Describes corruption in a segment file: where it is and what is wrong.

use std::path::PathBuf;

use tidelog_proto::frame::FrameError;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_proto::segment_header::SegmentHeaderError;

use crate::continuity::{ChainError, FrameChain};

/// A damaged position in a segment file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path} at byte {position_bytes} (raft index {index}, offset {offset}): {fault}")]
pub struct Damage {
    /// The segment file.
    pub path: PathBuf,
    /// The byte where the damaged frame or header starts.
    pub position_bytes: u64,
    /// The first lost Raft index.
    pub index: RaftIndex,
    /// The first lost offset.
    pub offset: Offset,
    /// What is wrong at that position.
    pub fault: Fault,
}

impl Damage {
    /// Describes a fault at `position_bytes`. `chain` holds the Raft index and the offset that were expected there.
    pub(crate) fn at(path: PathBuf, position_bytes: u64, chain: &FrameChain, fault: Fault) -> Box<Self> {
        Box::new(Self { path, position_bytes, index: chain.next_index, offset: chain.next_offset, fault })
    }
}

/// The fault at a damaged position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The segment header is damaged.
    #[error("segment header: {0}")]
    SegmentHeader(SegmentHeaderError),
    /// The segment header names another partition or segment.
    #[error("the segment header belongs to another segment")]
    ForeignSegment,
    /// A frame, or the batch in it, is damaged.
    #[error("frame: {0}")]
    Frame(FrameError),
    /// The frame is intact, but a later release wrote it in a format that this release cannot read.
    #[error("written by a later release: {0}")]
    LaterRelease(FrameError),
    /// An intact frame whose index, offset, term or another field is inconsistent with the previous frame.
    #[error("chain: {0}")]
    Chain(ChainError),
    /// The log ends before the last durable entry.
    #[error("the log ends here but entry {durable} was durable")]
    EndsEarly {
        /// Index of the last durable entry.
        durable: RaftIndex,
    },
    /// A whole segment, or the end of one, is missing before this segment.
    #[error("the entries before raft index {found} are missing")]
    MissingBefore {
        /// The first Raft index in this segment.
        found: RaftIndex,
    },
    /// The length of the file differs from the length recorded when it was sealed.
    #[error("the file has {found} bytes but {expected} were recorded")]
    Length {
        /// The recorded length.
        expected: u64,
        /// The length of the file.
        found: u64,
    },
    /// An index entry points past the last frame.
    #[error("the index points past the last frame, which ends at byte {end_bytes}")]
    IndexPosition {
        /// The end of the last frame.
        end_bytes: u64,
    },
    /// The checksum of the file differs from the checksum recorded when it was sealed.
    #[error("segment checksum is {computed:#010x} but {stored:#010x} was recorded at sealing")]
    SealedChecksum {
        /// The recorded checksum.
        stored: u32,
        /// The checksum of the bytes read.
        computed: u32,
    },
}

impl Fault {
    /// Returns whether the bytes are intact, but were written in the format of a later release.
    #[must_use]
    pub fn is_of_later_release(&self) -> bool {
        matches!(self, Self::LaterRelease(_) | Self::SegmentHeader(SegmentHeaderError::UnknownVersion(_)))
    }
}
