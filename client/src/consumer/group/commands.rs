//! Commands from the consumer to its membership task, the background task that keeps it in its group.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::rebalance_events::Rebalance;
use super::staged::StagedOffsets;
use crate::{CallError, CommitError, OffsetCommit};

/// A command that the consumer sends to its membership task.
#[derive(Debug)]
pub(crate) enum Command {
    Commit(PendingCommit),
    /// Registers a listener, which receives the current assignment and all later changes.
    Listen(mpsc::Sender<Rebalance>),
    /// Requests the offsets for a transaction. The reply is `None` if the member has lost records that were taken.
    Stage(oneshot::Sender<Option<StagedOffsets>>),
    /// Moves every partition back to its committed offset.
    Rewind(oneshot::Sender<()>),
    Leave,
}

/// A handle that sends commits to the membership task. It stops working when the consumer is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Commits {
    pub(crate) commands: mpsc::WeakSender<Command>,
    pub(crate) request_timeout: Duration,
    /// The bootstrap addresses, for error messages.
    pub(crate) addresses: Arc<str>,
    /// The permanent error that has ended the task.
    pub(crate) failure: Arc<OnceLock<CallError>>,
}

impl Commits {
    /// Commits `offsets`. If it is `None`, commits the consumer's current positions.
    pub(crate) async fn commit(&self, offsets: Option<Vec<OffsetCommit>>) -> Result<(), CommitError> {
        self.ask(|reply| Command::Commit(PendingCommit { offsets, marks_taken: true, reply })).await?
    }

    /// Commits the records that are marked as processed.
    pub(crate) async fn commit_marked(&self) -> Result<(), CommitError> {
        self.ask(|reply| Command::Commit(PendingCommit { offsets: None, marks_taken: false, reply })).await?
    }

    /// Sends a command, and waits for its reply for at most the request timeout.
    pub(crate) async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Result<T, CommitError> {
        let (reply, outcome) = oneshot::channel();
        let closed = || match self.failure.get().cloned().unwrap_or(CallError::Closed) {
            CallError::Refused { error, .. } => CommitError::Refused(error),
            error => CommitError::Call(error),
        };
        let answered = async {
            let commands = self.commands.upgrade().ok_or_else(closed)?;
            commands.send(command(reply)).await.map_err(|_| closed())?;
            drop(commands);
            outcome.await.map_err(|_| closed())
        };
        let after = self.request_timeout;
        let timed_out = |_| Err(CommitError::Call(CallError::TimedOut { address: self.addresses.to_string(), after }));
        timeout(after, answered).await.unwrap_or_else(timed_out)
    }
}

/// A commit that the application waits for.
#[derive(Debug)]
pub(crate) struct PendingCommit {
    /// The offsets to commit; `None` commits the consumer's current positions.
    pub(crate) offsets: Option<Vec<OffsetCommit>>,
    /// Whether the current positions include all taken records, or only the marked ones.
    pub(crate) marks_taken: bool,
    pub(crate) reply: oneshot::Sender<Result<(), CommitError>>,
}

impl PendingCommit {
    pub(crate) fn answer(self, outcome: Result<(), CommitError>) {
        // Sending fails only if the caller has stopped waiting, so the error is ignored.
        drop(self.reply.send(outcome));
    }
}
