//! Errors of reading a log.

use std::io;
use std::path::PathBuf;

use tidelog_proto::batch::BatchError;
use tidelog_proto::ids::{Offset, RaftIndex};

use crate::damage::Damage;
use crate::environment::Shortage;
use crate::segment::scan::ScanError;

/// A failed read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is deleted or not written yet.
    #[error("offset {offset} is not within {log_start_offset} to {log_end_offset}")]
    OffsetOutOfRange {
        /// The requested offset.
        offset: Offset,
        /// First offset that is kept.
        log_start_offset: Offset,
        /// Offset of the next record to be written.
        log_end_offset: Offset,
    },
    /// Some of the entries are deleted or not written yet.
    #[error("raft indexes {from} to {to} are not within {raft_start} to {end_index}")]
    IndexOutOfRange {
        /// First requested index.
        from: RaftIndex,
        /// End of the requested indexes, exclusive.
        to: RaftIndex,
        /// First index that is kept.
        raft_start: RaftIndex,
        /// Index of the next entry to be written.
        end_index: RaftIndex,
    },
    /// The log is damaged.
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
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

impl ReadError {
    /// Returns whether reading again may succeed.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            Self::OffsetOutOfRange { .. } | Self::IndexOutOfRange { .. } | Self::Damaged(_) | Self::Batch { .. } => {
                false
            }
            Self::Io { .. } => true,
        }
    }

    /// Returns what the broker lacks, if the read failed for want of a descriptor or a mapping.
    #[must_use]
    pub fn shortage(&self) -> Option<Shortage> {
        if let Self::Io { error, .. } = self { Shortage::of(error) } else { None }
    }

    /// Returns whether the cause may be a file that was replaced or deleted during the read.
    pub(super) fn is_about_files(&self) -> bool {
        matches!(self, Self::Io { .. } | Self::Damaged(_))
    }
}

impl From<ScanError> for ReadError {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Io { path, error } => Self::Io { path, error },
            ScanError::Damaged(damage) => Self::Damaged(damage),
        }
    }
}
