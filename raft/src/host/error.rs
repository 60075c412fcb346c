//! Errors from opening a host or one of its replicas.

use std::io;
use std::path::PathBuf;

use tidelog_log::data_dir::DataDirError;
use tidelog_log::storage::StartError;
use tidelog_log::{LogIdentity, OpenError};

use crate::directory::DirectoryError;
use crate::journal;
use crate::replica::OpenGroupError;

/// Error from opening a host or one of its replicas.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The data directory is in use or cannot be locked.
    #[error("{0}")]
    DataDir(DataDirError),
    /// The data directory belongs to another broker, or its identity is unreadable.
    #[error("{0}")]
    Directory(DirectoryError),
    /// The journal cannot be opened.
    #[error("{0}")]
    Journal(journal::OpenError),
    /// The storage threads cannot be started.
    #[error("{0}")]
    Storage(StartError),
    /// An I/O operation failed.
    #[error("{}: {error}", .path.display())]
    Io {
        /// File or directory.
        path: PathBuf,
        /// Cause.
        error: io::Error,
    },
    /// A log cannot be opened.
    #[error("partition {identity}: {error}")]
    Log {
        /// Partition.
        identity: LogIdentity,
        /// Cause.
        error: OpenError,
    },
    /// A Raft group cannot be opened.
    #[error("partition {identity}: {error}")]
    Group {
        /// Partition.
        identity: LogIdentity,
        /// Cause.
        error: OpenGroupError,
    },
    /// The host is shut down.
    #[error("data directory is closed")]
    Stopped,
}

impl HostError {
    /// Checks whether the process or the machine has run out of file descriptors.
    #[must_use]
    pub fn is_out_of_descriptors(&self) -> bool {
        /// `EMFILE` (process limit) and `ENFILE` (system limit) on Linux.
        const CODES: [i32; 2] = [24, 23];
        let (Self::Io { error, .. } | Self::Log { error: OpenError::Io { error, .. }, .. }) = self else {
            return false;
        };
        error.raw_os_error().is_some_and(|code| CODES.contains(&code))
    }

    /// Checks whether the replica or the directory is damaged or incomplete, and has to be rebuilt from other brokers.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        match self {
            Self::Log { error, .. } => error.is_damage(),
            Self::Group { error, .. } => error.is_damage(),
            Self::Directory(DirectoryError::File(error)) => error.is_damage(),
            Self::Journal(error) => error.counts_as_wiped(),
            _ => false,
        }
    }
}
