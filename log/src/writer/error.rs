//! Errors from operations that change a log.

use std::io;
use std::path::PathBuf;

use tidelog_proto::frame::FrameError;
use tidelog_proto::ids::{Offset, RaftIndex};

use crate::config::ALLOCATION_BYTES_MIN;
use crate::continuity::ChainError;
use crate::damage::Damage;
use crate::environment::Shortage;
use crate::segment::scan::ScanError;

/// An append that was rejected or failed.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// A frame does not follow its predecessor. Nothing was written.
    #[error("frame {frame} of the append: {error}")]
    Chain {
        /// Position of the frame in the append, from 0.
        frame: usize,
        /// How the frame is inconsistent with its predecessor.
        error: ChainError,
    },
    /// A frame belongs to another partition. Nothing was written.
    #[error("frame {frame} of the append belongs to another partition")]
    ForeignFrame {
        /// Position of the frame in the append, from 0.
        frame: usize,
    },
    /// A frame does not match its checksum. Nothing was written.
    #[error("frame {frame} of the append: {error}")]
    Frame {
        /// Position of the frame in the append, from 0.
        frame: usize,
        /// What is wrong with the frame.
        error: FrameError,
    },
    /// The disk is full. Only the first `appended` frames are in the log. The log stays usable.
    #[error("the disk is full: {needed_bytes} bytes are needed; {appended} frames were appended before")]
    DiskFull {
        /// Number of appended frames.
        appended: usize,
        /// Disk space that the append needed.
        needed_bytes: u64,
    },
    /// The broker lacks descriptors or memory. Only the first `appended` frames are in the log. The log stays usable.
    #[error("{shortage}; {appended} frames were appended before")]
    Shortage {
        /// Number of appended frames.
        appended: usize,
        /// What is lacking.
        shortage: Shortage,
    },
    /// The log could not be written.
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// An error from an operation that changes the log, other than an append.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// An earlier write or sync failed. The log must be opened again.
    #[error("an earlier write or sync of this log failed; the log must be opened again")]
    Poisoned,
    /// The disk is full. Nothing was changed, and the log stays usable.
    #[error("{dir}: the disk is full")]
    DiskFull {
        /// The log's directory.
        dir: PathBuf,
    },
    /// The broker lacks descriptors or memory. Nothing was changed, and the log stays usable.
    #[error("{dir}: {shortage}")]
    Shortage {
        /// The log's directory, or one of its files.
        dir: PathBuf,
        /// What is lacking.
        shortage: Shortage,
    },
    /// An I/O error. A failed write or sync poisons the log.
    #[error("{dir}: {error}")]
    Io {
        /// The log's directory.
        dir: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// The entries from `from` on cannot be truncated: some are committed.
    #[error("entries from raft index {from} cannot be truncated: those below {committed_end} are committed")]
    Committed {
        /// First index to truncate.
        from: RaftIndex,
        /// First uncommitted index.
        committed_end: RaftIndex,
    },
    /// The requested log start is invalid, for example because it is past the end of the log or would drop uncommitted
    /// entries.
    #[error(
        "the log cannot start at offset {log_start_offset}, raft index {raft_start}: it ends at offset {end_offset} \
         and is committed below raft index {committed_end}"
    )]
    StartOutOfRange {
        /// The requested log start offset.
        log_start_offset: Offset,
        /// The first index to keep.
        raft_start: RaftIndex,
        /// Offset of the next record.
        end_offset: Offset,
        /// First uncommitted index.
        committed_end: RaftIndex,
    },
    /// The operation had to read a part of the log that is damaged.
    #[error("{0}")]
    Damaged(Box<Damage>),
}

impl AppendError {
    /// Converts the error of a step of an append that has stored `appended` frames before.
    pub(crate) fn after(appended: usize, error: WriteError) -> Self {
        match error {
            WriteError::DiskFull { .. } => Self::DiskFull { appended, needed_bytes: ALLOCATION_BYTES_MIN },
            WriteError::Shortage { shortage, .. } => Self::Shortage { appended, shortage },
            error => Self::Write(error),
        }
    }

    /// Returns whether the same append may succeed later.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            Self::DiskFull { .. } | Self::Shortage { .. } => true,
            Self::Chain { .. } | Self::ForeignFrame { .. } | Self::Frame { .. } => false,
            Self::Write(error) => error.retriable(),
        }
    }
}

impl WriteError {
    /// Converts the error of a step that changes nothing when it fails on a full disk or for a [`Shortage`].
    pub(crate) fn of_harmless_step(dir: PathBuf, error: io::Error) -> Self {
        match Shortage::of(&error) {
            Some(shortage) => Self::Shortage { dir, shortage },
            None if error.kind() == io::ErrorKind::StorageFull => Self::DiskFull { dir },
            None => Self::Io { dir, error },
        }
    }

    /// Returns whether the same call may succeed later.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            Self::Poisoned | Self::Io { .. } | Self::Damaged(_) | Self::Committed { .. } => false,
            Self::DiskFull { .. } | Self::Shortage { .. } | Self::StartOutOfRange { .. } => true,
        }
    }
}

impl From<ScanError> for WriteError {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Io { path, error } => Self::of_harmless_step(path, error),
            ScanError::Damaged(damage) => Self::Damaged(damage),
        }
    }
}
