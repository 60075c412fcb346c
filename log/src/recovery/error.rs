//! Errors of opening a log.

use std::io;
use std::path::PathBuf;

use crate::config::ConfigError;
use crate::damage::Damage;
use crate::segment::scan::ScanError;
use crate::small_file::SmallFileError;
use crate::writer::WriteError;

/// A log that could not be opened. No record was truncated, deleted or overwritten.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A configuration value is out of bounds.
    #[error("{0}")]
    Config(ConfigError),
    /// Durable entries are damaged or missing. They are never truncated or skipped: the log must be repaired.
    #[error("{0}")]
    Damaged(Box<Damage>),
    /// A metadata file, such as the checkpoint, could not be read or is damaged.
    #[error("{0}")]
    SmallFile(SmallFileError),
    /// There are segments but no checkpoint, so the durable end is unknown.
    #[error("{dir}: the checkpoint is missing, so the durable end is unknown")]
    CheckpointMissing {
        /// The log's directory.
        dir: PathBuf,
    },
    /// Segments before the log's start could not be deleted.
    #[error("{0}")]
    Write(WriteError),
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

impl OpenError {
    /// Returns whether a part of the log is damaged or missing, so that only another replica can restore it. Data
    /// written by a later release does not count as damage.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged(damage) => !damage.fault.is_of_later_release(),
            Self::SmallFile(error) => error.is_damage(),
            Self::CheckpointMissing { .. } => true,
            Self::Config(_) | Self::Write(_) | Self::Io { .. } => false,
        }
    }

    /// Returns whether opening again may succeed.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            Self::Config(_) | Self::Damaged(_) | Self::SmallFile(_) | Self::CheckpointMissing { .. } => false,
            Self::Write(_) | Self::Io { .. } => true,
        }
    }
}

impl From<ScanError> for OpenError {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Io { path, error } => Self::Io { path, error },
            ScanError::Damaged(damage) => Self::Damaged(damage),
        }
    }
}

impl From<SmallFileError> for OpenError {
    fn from(error: SmallFileError) -> Self {
        match error {
            SmallFileError::Io { path, error } => Self::Io { path, error },
            damaged @ SmallFileError::Damaged { .. } => Self::SmallFile(damaged),
        }
    }
}
