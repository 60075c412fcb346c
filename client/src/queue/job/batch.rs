//! Jobs that are settled together.

use std::ops::Deref;
use std::sync::Arc;

use tidelog_proto::api::v1;
use tidelog_proto::api::v1::settlement::Outcome;
use tokio::sync::oneshot;

use super::Job;
use super::command::{BatchReply, Command, Reply, Settlement};
use super::outcome::{self, ACCEPT, RELEASE};
use crate::queue::error::SettleError;

/// Jobs that are settled together, with one message to each leader. Dropping the batch releases its records for
/// redelivery.
///
/// A settlement is not atomic: if the lock of one record is lost, the outcome still applies to the others.
#[derive(Debug)]
pub struct JobBatch {
    pub(crate) jobs: Vec<Job>,
}

impl JobBatch {
    /// Removes a job from the batch, so that it can be settled individually. The jobs after it shift down one index.
    ///
    /// # Panics
    /// If the index is out of bounds.
    pub fn take(&mut self, index: usize) -> Job {
        self.jobs.remove(index)
    }

    /// Accepts all records, like [`Job::accept`].
    ///
    /// # Errors
    /// If settling fails for any record. The first such error is returned.
    pub async fn accept(self) -> Result<(), SettleError> {
        self.settle(ACCEPT).await
    }

    /// Accepts all records, like [`Job::accept_nowait`].
    pub fn accept_nowait(self) {
        self.send(&ACCEPT, None, || Reply::None);
    }

    /// Reports a failure of all records, like [`Job::retry`].
    ///
    /// # Errors
    /// If settling fails for any record. The first such error is returned.
    pub async fn retry(self, reason: impl ToString) -> Result<(), SettleError> {
        self.settle(outcome::retry(reason.to_string(), None)).await
    }

    /// Hands all records back to the queue unprocessed, like [`Job::release`].
    ///
    /// # Errors
    /// If settling fails for any record. The first such error is returned.
    pub async fn release(self) -> Result<(), SettleError> {
        self.settle(RELEASE).await
    }

    /// Rejects all records, like [`Job::reject`].
    ///
    /// # Errors
    /// If settling fails for any record. The first such error is returned.
    pub async fn reject(self, reason: impl ToString) -> Result<(), SettleError> {
        self.settle(outcome::reject(reason.to_string())).await
    }

    /// Accepts all records in a transaction. The consumer no longer renews their locks.
    pub(crate) async fn accept_in(self, transaction: v1::TransactionRef) -> Result<(), SettleError> {
        self.settle_in(ACCEPT, Some(Arc::new(transaction))).await
    }

    async fn settle(self, outcome: Outcome) -> Result<(), SettleError> {
        self.settle_in(outcome, None).await
    }

    async fn settle_in(
        self,
        outcome: Outcome,
        transaction: Option<Arc<v1::TransactionRef>>,
    ) -> Result<(), SettleError> {
        if self.jobs.is_empty() {
            return Ok(());
        }
        self.send_for_answer(&outcome, transaction.as_ref()).await.unwrap_or(Err(SettleError::Closed))
    }

    pub(crate) fn send_for_answer(
        self,
        outcome: &Outcome,
        transaction: Option<&Arc<v1::TransactionRef>>,
    ) -> oneshot::Receiver<Result<(), SettleError>> {
        let (reply, settled) = oneshot::channel();
        let reply = BatchReply::new(self.jobs.len(), reply);
        self.send(outcome, transaction, move || Reply::Batch(Arc::clone(&reply)));
        settled
    }

    fn send(self, outcome: &Outcome, transaction: Option<&Arc<v1::TransactionRef>>, reply: impl Fn() -> Reply) {
        let mut commands = None;
        let mut settlements = Vec::with_capacity(self.jobs.len());
        for mut job in self.jobs {
            commands = job.commands.take();
            let transaction = transaction.cloned();
            settlements.push(Settlement { id: job.id(), outcome: outcome.clone(), reply: reply(), transaction });
        }
        if let Some(commands) = commands {
            // Sending fails if the consumer is closed. The reply channels are then dropped, so a waiting caller gets
            // `SettleError::Closed`.
            drop(commands.send(Command::SettleAll(settlements)));
        }
    }
}

impl Deref for JobBatch {
    type Target = [Job];

    fn deref(&self) -> &[Job] {
        &self.jobs
    }
}

impl IntoIterator for JobBatch {
    type Item = Job;
    type IntoIter = std::vec::IntoIter<Job>;

    fn into_iter(self) -> Self::IntoIter {
        self.jobs.into_iter()
    }
}
