//! Errors that can occur while a replica is opened.

use std::io;

use tidelog_log::small_file::SmallFileError;
use tidelog_proto::ids::RaftIndex;

use crate::consensus::log_store::is_damage;
use crate::snapshot::format::StateError;

/// The replica could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenGroupError {
    /// An I/O operation failed.
    #[error("{0}")]
    Io(io::Error),
    /// A snapshot file is unreadable, and no other one can replace it.
    #[error("{0}")]
    File(SmallFileError),
    /// The content of a snapshot is invalid, and no other one can replace it.
    #[error("{0}")]
    State(StateError),
    /// No snapshot covers the entries deleted from the log.
    #[error("the entries up to {purged} were deleted, and the snapshot that covers them is missing")]
    StateMissing {
        /// The index of the last entry that was deleted from the log.
        purged: RaftIndex,
    },
    /// The log is damaged at an entry that the group must read to start.
    #[error("the log is damaged at an entry that the group needs to start")]
    Damaged,
    /// The snapshot belongs to another kind of group.
    #[error("the snapshot belongs to another kind of group")]
    OtherKind,
    /// openraft did not start.
    #[error("the Raft group did not start: {0}")]
    Raft(String),
}

impl OpenGroupError {
    /// Checks whether data of the replica is damaged or missing.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            // `NotFound` means that the log was lost: the journal lists the replica, but its log is missing.
            Self::Io(error) => error.kind() == io::ErrorKind::NotFound || is_damage(error),
            Self::File(error) => error.is_damage(),
            Self::State(error) => !error.is_of_later_release(),
            Self::StateMissing { .. } | Self::Damaged => true,
            Self::OtherKind | Self::Raft(_) => false,
        }
    }
}
