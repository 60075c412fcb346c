//! The types that pass between the request queues and the group commit: requests to execute, and their effects.

use super::request::{Append, Completion, Exclusive};
use crate::writer::{AppendError, Appended, WriteError};

/// The turn of a log takes about as long as to write this many further bytes.
pub(super) const TURN_COST: u64 = 16 * 1024;

/// Identifies a log of one storage thread. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogKey(pub(super) u64);

/// One turn's work: the requests that are taken from a log's queue at once.
pub(super) enum Work {
    /// At least one append.
    Appends(Vec<Append>),
    Exclusive(Exclusive),
    Close(Completion<(), WriteError>),
    Abandon(Completion<(), WriteError>),
}

impl Work {
    pub(super) fn frame_bytes(&self) -> u64 {
        match self {
            Self::Appends(appends) => appends.iter().map(Append::frame_bytes).sum(),
            Self::Exclusive(_) | Self::Close(_) | Self::Abandon(_) => 0,
        }
    }

    /// Estimates the processor time of the work, as a number of written bytes.
    pub(super) fn cost(&self) -> u64 {
        TURN_COST + self.frame_bytes()
    }
}

/// Changes to the logs' states. The group commit reports them to the request queues.
#[derive(Default)]
pub(super) struct Effects {
    /// Logs whose requests have been executed, so that more can be taken from their queues.
    pub(super) turns_ended: Vec<LogKey>,
    /// Logs on which a write or sync has failed. Their queues must now reject everything but a request to close.
    pub(super) poisoned: Vec<LogKey>,
    pub(super) removed: Vec<LogKey>,
}

/// A request's completion callback and the result to pass to it. The callback is run only after the next disk job was
/// handed off, so that the disk does not idle meanwhile.
pub(super) enum ReadyCompletion {
    Append(Completion<Appended, AppendError>, Result<Appended, AppendError>),
    Close(Completion<(), WriteError>, Result<(), WriteError>),
}

impl ReadyCompletion {
    pub(super) fn run(self) {
        match self {
            Self::Append(completion, outcome) => completion(outcome),
            Self::Close(completion, outcome) => completion(outcome),
        }
    }
}
