//! Transactions: records, offsets of groups and accepts of jobs that take effect together, or not at all.
//!
//! - `producer` owns a transactional id, and ends its transactions at the coordinator
//! - `worker` runs a transaction for each job of a queue
//! - this file collects the work of one transaction, and decides whether it may commit

pub(crate) mod error;
pub(crate) mod producer;
pub(crate) mod worker;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use error::{AbortCause, TransactionError};
use parking_lot::Mutex;
use producer::TransactionalProducer;
use tidelog_proto::api::v1::transactions_client;
use tidelog_proto::error_code::ErrorCode;
use tokio::time::timeout;

use crate::aborts::TaskAbort;
use crate::cluster::Target;
use crate::consumer::group::staged::StagedOffsets;
use crate::{
    BrokerError, CallError, CommitError, Consumer, Deliveries, Delivery, Job, JobBatch, Record, RecordRef, SettleError,
};

/// Records, offsets and accepts that take effect when [`Transaction::commit`] succeeds, and not otherwise.
///
/// After any failure, the transaction can only be aborted. Dropping it aborts it in the background;
/// [`Transaction::abort`] waits for that.
#[derive(Debug)]
#[must_use = "a transaction is aborted unless it is committed"]
pub struct Transaction<'a> {
    producer: &'a mut TransactionalProducer,
    /// Whether a broker may know of the transaction. Like the next fields, it is shared so that several calls can run
    /// at the same time.
    has_work: AtomicBool,
    /// Whether any call has started. Dropping an unused transaction says nothing about the input.
    is_used: AtomicBool,
    /// The number of calls that have started and not ended. At the commit, these are the cancelled ones.
    unfinished: AtomicUsize,
    /// The first failure of a call. The producer keeps that of a batch.
    failure: Mutex<Option<AbortCause>>,
    offsets: Mutex<Vec<StagedOffsets>>,
}

impl<'a> Transaction<'a> {
    fn new(producer: &'a mut TransactionalProducer) -> Self {
        TaskAbort::forget();
        let (has_work, unfinished) = Default::default();
        Self {
            producer,
            has_work,
            is_used: AtomicBool::new(false),
            unfinished,
            failure: Mutex::default(),
            offsets: Mutex::default(),
        }
    }

    /// Adds a record. Waits for room in the buffer, not for the acknowledgement: the commit does that.
    ///
    /// # Errors
    /// If the record is not accepted, or the transaction has failed before.
    pub async fn send(&self, record: Record) -> Result<(), TransactionError> {
        self.send_with_delivery(record).await.map(drop)
    }

    /// Adds a record like [`Transaction::send`]. The delivery returns its offset, at which it is visible only after the
    /// commit.
    ///
    /// # Errors
    /// See [`Transaction::send`].
    pub async fn send_with_delivery(&self, record: Record) -> Result<Delivery, TransactionError> {
        self.start()?;
        self.has_work.store(true, Ordering::Relaxed);
        self.finish(self.producer.records.send(record).await.map_err(AbortCause::Send))
    }

    /// Adds many records for one topic, like [`Producer::send_all`](crate::Producer::send_all). The deliveries may be
    /// dropped.
    ///
    /// # Errors
    /// See [`Transaction::send`].
    pub async fn send_all(&self, topic: &str, records: &[RecordRef<'_>]) -> Result<Deliveries, TransactionError> {
        self.start()?;
        self.has_work.fetch_or(!records.is_empty(), Ordering::Relaxed);
        self.finish(self.producer.records.send_all(topic, records).await.map_err(|it| AbortCause::Send(it.error)))
    }

    /// Adds the offsets after all records that `consumer` has returned. It must be a member of a group, with
    /// [`AutoCommit::Off`](crate::AutoCommit::Off).
    ///
    /// After an abort, repeat the transaction with the same records, read them again with [`Consumer::rewind`], or skip
    /// them with [`Consumer::commit`].
    ///
    /// # Errors
    /// If the consumer has instead read on after an abort, because the offsets would skip the aborted input.
    /// If a partition has moved to another member since its records were returned, because that member processes them
    /// again. Also if the group's coordinator does not answer, or the transaction has failed before.
    pub async fn send_offsets(&self, consumer: &Consumer) -> Result<(), TransactionError> {
        self.start()?;
        self.finish(Box::pin(self.stage(consumer)).await.map_err(AbortCause::Offsets))
    }

    async fn stage(&self, consumer: &Consumer) -> Result<(), CommitError> {
        let staged = consumer.stage().await?;
        let cluster = &self.producer.records.cluster;
        staged.check_complete(&self.producer.aborts)?;
        let (topic, partition) = cluster.coordinator(&staged.group_id).await.map_err(CommitError::Call)?;
        for request in staged.requests(&self.producer.current) {
            self.has_work.store(true, Ordering::Relaxed);
            let sent = cluster.call(Target::Leader(&topic, partition), transactions_client::SEND_OFFSETS, request);
            sent.await.map_err(|error| match error {
                CallError::Refused { error, .. } => match error.code {
                    Some(ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId) => CommitError::Fenced,
                    _ => CommitError::Refused(error),
                },
                error => CommitError::Call(error),
            })?;
        }
        self.offsets.lock().push(staged);
        Ok(())
    }

    /// Accepts a job if the transaction commits. Until the transaction ends, the record stays locked without renewals.
    /// An abort counts as a failed attempt, so the queue delivers the record again.
    ///
    /// # Errors
    /// If the lock is lost, because another member processes the record again. Also if the transaction has failed
    /// before, which is a failed attempt of the job unless the producer is fenced.
    pub async fn accept(&self, job: Job) -> Result<(), TransactionError> {
        self.accept_all(JobBatch { jobs: vec![job] }).await
    }

    /// Accepts all jobs of a batch, like [`Transaction::accept`].
    ///
    /// # Errors
    /// If any job cannot be accepted.
    pub async fn accept_all(&self, jobs: JobBatch) -> Result<(), TransactionError> {
        self.start()?;
        self.has_work.fetch_or(!jobs.is_empty(), Ordering::Relaxed);
        let accepted = timeout(self.producer.records.delivery_timeout, jobs.accept_in(self.producer.current.clone()));
        let message = "the queue has not answered the accept within the delivery timeout";
        let timed_out = |_| Err(SettleError::Refused(BrokerError::of_code(ErrorCode::RequestTimedOut, message)));
        self.finish(accepted.await.unwrap_or_else(timed_out).map_err(AbortCause::Accept))
    }

    /// Sends the remaining records without lingering, waits for their acknowledgements, and commits. An empty
    /// transaction commits without a call.
    ///
    /// While the coordinator does not answer, the commit is repeated for the producer's `delivery_timeout`. If this
    /// future is dropped, [`TransactionalProducer::resolve`] returns the outcome.
    ///
    /// # Errors
    /// [`TransactionError::Aborted`] if nothing takes effect, [`TransactionError::Fenced`] if another producer has the
    /// id, and [`TransactionError::OutcomeUnknown`].
    pub async fn commit(mut self) -> Result<(), TransactionError> {
        let flushed = self.producer.records.flush_transaction().await.err().map(AbortCause::Send);
        let cancelled = (*self.unfinished.get_mut() > 0).then_some(AbortCause::Cancelled);
        if let Some(cause) = self.failure().or(flushed).or(cancelled) {
            *self.failure.get_mut() = Some(cause.clone());
            // The transaction cannot commit even if the coordinator does not answer now.
            return Err(self.abort().await.err().filter(TransactionError::is_fenced).unwrap_or_else(|| cause.into()));
        }
        if !std::mem::take(self.has_work.get_mut()) {
            self.offsets.get_mut().drain(..).for_each(|offsets| offsets.end(true));
            self.producer.end_empty();
            return Ok(());
        }
        self.producer.commit(std::mem::take(self.offsets.get_mut())).await
    }

    /// Aborts the transaction, and waits until the coordinator has stored the outcome.
    ///
    /// # Errors
    /// If the producer is fenced, or the coordinator does not answer. The transaction never commits in either case.
    pub async fn abort(mut self) -> Result<(), TransactionError> {
        *self.is_used.get_mut() = true;
        if std::mem::take(self.has_work.get_mut()) {
            self.producer.start_abort();
        }
        self.producer.resolve().await.map(drop)
    }

    fn failure(&self) -> Option<AbortCause> {
        self.failure.lock().clone().or_else(|| self.producer.records.transaction_failure().map(AbortCause::Produce))
    }

    /// Starts a call, unless the transaction has failed.
    fn start(&self) -> Result<(), TransactionError> {
        self.failure().map_or(Ok(()), |cause| Err(noted(cause)))?;
        self.is_used.store(true, Ordering::Relaxed);
        self.unfinished.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Ends a call. Its failure is that of the transaction.
    fn finish<T>(&self, result: Result<T, AbortCause>) -> Result<T, TransactionError> {
        self.unfinished.fetch_sub(1, Ordering::Relaxed);
        result.map_err(|cause| noted(self.failure.lock().get_or_insert(cause).clone()))
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if *self.has_work.get_mut() {
            self.producer.abort_in_background();
        }
        if self.producer.has_committed || !*self.is_used.get_mut() {
            return;
        }
        self.producer.aborts.push();
        match self.failure() {
            _ if self.producer.is_fenced() => TaskAbort::forget(),
            Some(cause) => drop(noted(cause)),
            None => TaskAbort::note(&"the transaction has ended without a commit"),
        }
    }
}

/// Converts a cause to the error for the application, and keeps it for the jobs that the application drops next.
/// Fencing says nothing about a job.
fn noted(cause: AbortCause) -> TransactionError {
    let error = TransactionError::from(cause);
    if error.is_aborted() {
        TaskAbort::note(&error);
    }
    error
}
