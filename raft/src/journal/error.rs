//! Errors from opening the journal and from saving to it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Error from opening a journal.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory has no journal.
    #[error("{}: journal is missing", .dir.display())]
    Missing {
        /// Data directory.
        dir: PathBuf,
    },
    /// The journal is damaged or from a later release.
    #[error("{}: {fault}", .path.display())]
    Refused {
        /// File or data directory.
        path: PathBuf,
        /// Cause.
        fault: JournalFault,
    },
    /// An I/O operation failed, or the disk is full.
    #[error("{}: {error}", .path.display())]
    Io {
        /// File or data directory.
        path: PathBuf,
        /// Cause.
        error: Arc<io::Error>,
    },
}

impl OpenError {
    /// Checks whether votes may be lost. If so, the directory counts as wiped and must not vote under its old identity.
    /// Otherwise opening can be retried once the cause is fixed.
    #[must_use]
    pub fn counts_as_wiped(&self) -> bool {
        match self {
            Self::Missing { .. } => true,
            Self::Refused { fault, .. } => fault.is_damage(),
            Self::Io { .. } => false,
        }
    }
}

/// Reason why a journal is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JournalFault {
    /// Neither of the two journal files is marked as live (current): the live file is missing or has lost its header.
    #[error("no live journal file: it is damaged or missing")]
    NotLive,
    /// A file exceeds the maximum length.
    #[error("length of {len_bytes} bytes exceeds the maximum of a journal file")]
    Length {
        /// Length of the file.
        len_bytes: u64,
    },
    /// Every journal file starts with a full copy of the state. In this file, that copy is incomplete.
    #[error("initial state is damaged at byte {position_bytes}")]
    Base {
        /// Position of the first invalid record.
        position_bytes: u64,
    },
    /// A record is damaged, but a later record proves that it was durable.
    #[error(
        "record {sequence} at byte {position_bytes} is damaged, although all records below {durable_end} were durable"
    )]
    Record {
        /// Position of the record.
        position_bytes: u64,
        /// Sequence number of the record.
        sequence: u64,
        /// All records with a lower sequence number are known to have been durable.
        durable_end: u64,
    },
    /// The checksum is valid, but a field is out of bounds.
    #[error("field out of bounds at byte {position_bytes}")]
    Content {
        /// Position of the record, or 0 for the header.
        position_bytes: u64,
    },
    /// The file is from a later release.
    #[error("unsupported journal version {version}")]
    UnknownVersion {
        /// Version of the file.
        version: u16,
    },
    /// A record is from a later release.
    #[error("unsupported record kind {kind} at byte {position_bytes}")]
    UnknownKind {
        /// The numeric code of the unknown record kind.
        kind: u16,
        /// Position of the record.
        position_bytes: u64,
    },
}

impl JournalFault {
    fn is_damage(self) -> bool {
        match self {
            Self::NotLive | Self::Length { .. } | Self::Base { .. } | Self::Record { .. } | Self::Content { .. } => {
                true
            }
            Self::UnknownVersion { .. } | Self::UnknownKind { .. } => false,
        }
    }
}

/// Error from saving a request. The failed request may still turn out to be saved after a restart.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SaveError {
    /// The journal files must grow, but the disk is full. Nothing was changed, and the journal keeps working.
    #[error("no disk space for a journal of {needed_bytes} bytes")]
    NoSpace {
        /// Required size of the file.
        needed_bytes: u64,
    },
    /// A write or sync of the journal failed. The journal saves requests again once the disk works.
    #[error("{}: {error}", .path.display())]
    Failed {
        /// File.
        path: PathBuf,
        /// Cause; shared by all requests that failed.
        error: Arc<io::Error>,
    },
}

impl SaveError {
    /// Checks whether the request can be retried.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            Self::NoSpace { .. } | Self::Failed { .. } => true,
        }
    }
}

/// Error from submitting a request. The request's completion callback is dropped without running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The queue is full.
    #[error("journal queue is full")]
    Full,
    /// An earlier write or sync failed. The journal repairs itself, so it no longer returns this error.
    #[error("an earlier write or sync of the journal failed")]
    Poisoned,
    /// The journal is shut down.
    #[error("journal is shut down")]
    Closed,
}

impl SubmitError {
    /// Checks whether the request can be retried.
    #[must_use]
    pub fn retriable(self) -> bool {
        match self {
            Self::Full => true,
            Self::Poisoned | Self::Closed => false,
        }
    }
}

/// Error from an unclean shutdown. The next start recovers as after a crash.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ShutdownError {
    /// The last records cannot be written.
    #[error("{0}")]
    Save(SaveError),
    /// The journal's task panicked.
    #[error("journal task panicked")]
    Panicked,
}
