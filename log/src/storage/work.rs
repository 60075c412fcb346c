//! The work on one log in its turn, and its effects.

use super::request::{Append, Completion, Exclusive};
use crate::writer::{AppendError, Appended, WriteError};

/// Identifies a log of one storage thread. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogKey(pub(super) u64);

/// The requests that are taken from one log's queue before the next log is served.
pub(super) enum Work {
    /// At least one append.
    Appends(Vec<Append>),
    Exclusive(Exclusive),
    Close(Completion<(), WriteError>),
    Abandon(Completion<(), WriteError>),
}

/// Updates for the queues.
#[derive(Default)]
pub(super) struct Effects {
    /// Logs that have finished their work and may get more.
    pub(super) turns_ended: Vec<LogKey>,
    /// Poisoned logs: their queues accept only a close.
    pub(super) poisoned: Vec<LogKey>,
    pub(super) removed: Vec<LogKey>,
}

/// A completion with its outcome. It is run only after the next disk job was handed off, so that the disk does not idle
/// meanwhile.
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
