//! Errors for malformed frames.

use crate::batch::BatchError;
use crate::ids::{Offset, RaftIndex};

/// The bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame is truncated.
    #[error("frame needs {needed} bytes, found {available}")]
    Truncated {
        /// How many bytes the frame needs at least.
        needed: u64,
        /// The number of bytes actually present.
        available: u64,
    },
    /// All bytes of the header are zero: nothing was ever written here.
    #[error("frame header is all zero")]
    Empty,
    /// The frame type number is unknown to this release.
    #[error("frame type {0} is unknown")]
    UnknownType(u8),
    /// This version of Tidelog does not know the frame version.
    #[error("frame version {0} is unknown")]
    UnknownVersion(u8),
    /// A flag is set, although this frame version defines no flags.
    #[error("frame flags {0:#06x} are unknown")]
    UnknownFlags(u16),
    /// The body exceeds the maximum size.
    #[error("frame body of {body_bytes} bytes is above the limit of {limit}")]
    BodyTooLarge {
        /// The size of the body.
        body_bytes: u64,
        /// The maximum size.
        limit: u32,
    },
    /// The body is too short for its type.
    #[error("frame body of {body_bytes} bytes is below the {needed} of its type")]
    BodyTooShort {
        /// The size of the body.
        body_bytes: u32,
        /// The minimum size for the type.
        needed: u32,
    },
    /// The header checksum is wrong: the frame is damaged, or belongs to another partition.
    #[error("frame header checksum is {stored:#010x}, computed {computed:#010x}")]
    HeaderChecksum {
        /// The stored checksum.
        stored: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// The frame's body and the batch in it declare different sizes.
    #[error("frame body has {frame} bytes, its batch declares {batch}")]
    LengthMismatch {
        /// The size of the body.
        frame: u32,
        /// The declared size of the batch.
        batch: u32,
    },
    /// The frame has no batch, and its base offset exceeds [`Offset::MAX`].
    #[error("frame base offset {0} is out of range")]
    BaseOffset(Offset),
    /// The Raft index exceeds [`RaftIndex::MAX`].
    #[error("frame raft index {0} is above {max}", max = RaftIndex::MAX)]
    Index(RaftIndex),
    /// The batch in the body is malformed.
    #[error("frame body is not a batch: {0}")]
    Batch(#[from] BatchError),
}

impl FrameError {
    /// Checks whether the error is an unknown type, version or flag. If the checksum is valid, a later release wrote
    /// the frame.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::UnknownType(_) | Self::UnknownVersion(_) | Self::UnknownFlags(_))
    }
}
