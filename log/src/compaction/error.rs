//! Errors of a round of compaction.

use std::io;
use std::path::PathBuf;

use tidelog_proto::batch::BatchError;
use tidelog_proto::ids::Offset;

use crate::damage::Damage;
use crate::segment::scan::ScanError;

/// A failed round of compaction.
#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    /// A segment could not be read or written.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// A segment is damaged.
    #[error("{0}")]
    Damaged(Box<Damage>),
    /// The records of an intact batch cannot be decoded.
    #[error("batch with base offset {base_offset} at byte {position_bytes}: {error}")]
    Batch {
        /// Position of the batch's frame in the segment.
        position_bytes: u64,
        /// Base offset of the batch.
        base_offset: Offset,
        /// Why decoding failed.
        error: BatchError,
    },
}

impl CompactionError {
    /// Returns whether another round may succeed.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            Self::Io { .. } => true,
            Self::Damaged(_) | Self::Batch { .. } => false,
        }
    }
}

impl From<ScanError> for CompactionError {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Io { path, error } => Self::Io { path, error },
            ScanError::Damaged(damage) => Self::Damaged(damage),
        }
    }
}
