//! The error returned when a signal interrupts a command.

use std::fmt;

/// A signal ended a command before its work was complete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("interrupted{progress}")]
pub struct Interrupted {
    /// The text that follows the word "interrupted" in the error message.
    progress: String,
}

impl Interrupted {
    /// The signal came before any work was done.
    pub fn before(what: &str) -> Self {
        Self { progress: format!(" before {what}") }
    }

    /// The signal came after some of the work was done. `progress` says how much, and how to resume.
    pub fn after(progress: impl fmt::Display) -> Self {
        Self { progress: format!(" after {progress}") }
    }

    /// The signal ended the command, but the brokers continue the reassignment that it started.
    pub(crate) fn while_brokers_continue() -> Self {
        Self {
            progress: "; the brokers finish the moves in progress; for the rest, run the same command again".to_owned(),
        }
    }
}
