//! A record that a queue has delivered.

pub(super) mod batch;
pub(super) mod command;
pub(super) mod context;
pub(super) mod outcome;

use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use context::JobContext;
use outcome::{ACCEPT, Failure, RELEASE, RELEASE_UNSEEN, RENEW};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::settlement::Outcome;
use tokio::sync::{mpsc, oneshot};

use super::error::SettleError;
use crate::aborts::{AbortTime, TaskAbort};
use command::{Command, Reply, Settlement};

/// A delivered record that the application must settle: accept, retry, release or reject. The record is locked for this
/// consumer. By default, the consumer keeps renewing the lock until the job is settled.
///
/// Each method that settles the job returns once a majority of the replicas has synced the outcome to disk. It waits
/// while the partition has no leader.
///
/// Dropping a job releases it: the queue redelivers the record at once. It is a failed attempt instead, with a backoff
/// and a reason, if a panic drops the job, or if a [`Transaction`](crate::Transaction) of the same task has just failed.
#[derive(Debug)]
pub struct Job {
    context: JobContext,
    /// The channel to the consumer's background task; `None` once the job is settled.
    commands: Option<mpsc::UnboundedSender<Command>>,
    /// The record of a proxy member, which keeps none in the context.
    pub(super) content: Option<Box<v1::Record>>,
    /// When the application got the job; `None` while the client holds it, so that a drop is always a release.
    pub(super) returned_at: Option<AbortTime>,
}

impl Job {
    pub(super) const fn new(
        context: JobContext,
        content: Option<Box<v1::Record>>,
        commands: mpsc::UnboundedSender<Command>,
    ) -> Self {
        Self { context, commands: Some(commands), content, returned_at: None }
    }

    /// Accepts the record as processed, so that it is not delivered again. Accepting succeeds even after the lock has
    /// expired, as long as the queue has not redelivered the record.
    ///
    /// # Errors
    /// If the lock is lost, or the consumer is closed. The record may then be delivered again.
    pub async fn accept(self) -> Result<(), SettleError> {
        self.settle(Ok(ACCEPT)).await
    }

    /// Accepts the record, and stores a result for [`Task::result`](crate::Task::result).
    ///
    /// # Errors
    /// If the result exceeds 64 KiB, the lock is lost, or the consumer is closed.
    pub async fn accept_with(self, result: impl Into<Bytes>) -> Result<(), SettleError> {
        self.settle(outcome::accept(Some(result.into()))).await
    }

    /// Accepts the record like [`Job::accept`], but does not wait for the broker's confirmation. If accepting fails,
    /// the record is delivered again. [`QueueConsumer::close_checked`](crate::QueueConsumer::close_checked) reports the
    /// accepts that are unconfirmed at the end.
    pub fn accept_nowait(mut self) {
        self.send(ACCEPT, Reply::None);
    }

    /// Reports a failure: the queue delivers the record again after a delay, unless the record has no attempts left.
    /// The first 256 bytes of `reason` are stored with the record.
    ///
    /// # Errors
    /// See [`Job::accept`].
    pub async fn retry(self, reason: impl ToString) -> Result<(), SettleError> {
        self.fail(Failure::retry(reason)).await
    }

    /// Reports a failure like [`Job::retry`], but redelivers the record after `delay`.
    ///
    /// # Errors
    /// If the delay exceeds 7 days, the lock is lost, or the consumer is closed.
    pub async fn retry_after(self, delay: Duration, reason: impl ToString) -> Result<(), SettleError> {
        self.fail(Failure::retry(reason).after(delay)).await
    }

    /// Hands the record back to the queue unprocessed, for immediate redelivery. A release counts as a failed attempt
    /// only after the record has been released 100 times.
    ///
    /// # Errors
    /// See [`Job::accept`].
    pub async fn release(self) -> Result<(), SettleError> {
        self.settle(Ok(RELEASE)).await
    }

    /// Hands the record back for redelivery after `delay`, because it cannot be processed yet. This is a release that
    /// never counts as a failed attempt, so only expiry and retention end a record that is snoozed again and again.
    ///
    /// # Errors
    /// See [`Job::retry_after`].
    pub async fn snooze(self, delay: Duration) -> Result<(), SettleError> {
        self.fail(Failure::snooze(delay)).await
    }

    /// Rejects the record: the queue moves it to its dead-letter topic.
    ///
    /// # Errors
    /// See [`Job::accept`].
    pub async fn reject(self, reason: impl ToString) -> Result<(), SettleError> {
        self.fail(Failure::reject(reason)).await
    }

    /// Retries or rejects the record, depending on `failure`.
    ///
    /// # Errors
    /// See [`Job::retry_after`].
    pub async fn fail(self, failure: Failure) -> Result<(), SettleError> {
        self.settle(failure.outcome()).await
    }

    /// Renews the lock. A lock cannot last longer than `lock_max_ms` from the delivery. Only needed if automatic
    /// renewal is off.
    ///
    /// # Errors
    /// If the lock is lost, or the consumer is closed.
    pub async fn renew(&self) -> Result<(), SettleError> {
        let (reply, renewed) = oneshot::channel();
        let renewal = Settlement::new(self.id(), RENEW, Reply::One(reply));
        let commands = self.commands.as_ref().ok_or(SettleError::Closed)?;
        commands.send(Command::Settle(renewal)).map_err(|_| SettleError::Closed)?;
        renewed.await.unwrap_or(Err(SettleError::Closed))
    }

    /// Sends an outcome without waiting for confirmation. If `checked` is an error, reports a failed attempt instead.
    /// Releasing the record would be wrong: it would be redelivered at once, and hit the same error with no backoff.
    pub(crate) fn settle_nowait(mut self, checked: Result<Outcome, SettleError>) {
        self.send(checked.unwrap_or_else(|error| outcome::retry(error.to_string(), None)), Reply::None);
    }

    async fn settle(mut self, checked: Result<Outcome, SettleError>) -> Result<(), SettleError> {
        let (reply, settled) = oneshot::channel();
        match checked {
            Ok(outcome) => self.send(outcome, Reply::One(reply)),
            Err(error) => {
                self.settle_nowait(Err(error.clone()));
                return Err(error);
            }
        }
        settled.await.unwrap_or(Err(SettleError::Closed))
    }

    fn send(&mut self, outcome: Outcome, reply: Reply) {
        if let Some(commands) = self.commands.take() {
            // Sending fails if the consumer is closed. `reply` is then dropped, and `settle` returns
            // `SettleError::Closed`.
            drop(commands.send(Command::Settle(Settlement::new(self.id(), outcome, reply))));
        }
    }
}

impl Deref for Job {
    type Target = JobContext;

    fn deref(&self) -> &JobContext {
        &self.context
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // A proxy member takes the content when it passes a record on.
        let release = if self.content.is_some() { RELEASE_UNSEEN } else { RELEASE };
        let failure = match self.returned_at.filter(|_| self.commands.is_some()) {
            Some(_) if std::thread::panicking() => Some("the application panicked while it held the job".to_owned()),
            Some(time) => TaskAbort::reason_since(time),
            None => None,
        };
        self.send(failure.map_or(release, |reason| outcome::retry(reason, None)), Reply::None);
    }
}
