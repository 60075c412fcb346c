//! Errors from dumping a file.

use std::io;
use std::path::PathBuf;

use tidelog_proto::segment_header::SegmentHeaderError;

use crate::small_file::SmallFileError;

/// A file that cannot be shown.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// The file is neither a segment, nor an index, nor a checkpoint.
    #[error("{path}: neither a segment, nor an index, nor a checkpoint")]
    UnknownFile {
        /// The file.
        path: PathBuf,
    },
    /// The header of a segment is damaged, and its path does not name the partition.
    #[error("{path} at byte 0: {error}")]
    SegmentHeader {
        /// The file.
        path: PathBuf,
        /// The fault of the header.
        error: SegmentHeaderError,
    },
    /// A checkpoint could not be read or is damaged.
    #[error("{0}")]
    SmallFile(SmallFileError),
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

impl DumpError {
    /// Returns whether trying again may succeed.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            Self::UnknownFile { .. } | Self::SegmentHeader { .. } | Self::SmallFile(SmallFileError::Damaged { .. }) => {
                false
            }
            Self::SmallFile(SmallFileError::Io { .. }) | Self::Io { .. } => true,
        }
    }
}
