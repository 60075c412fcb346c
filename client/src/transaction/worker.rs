//! A worker pool that accepts each job in the transaction that stores its results.

use std::panic::resume_unwind;
use std::sync::Arc;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tidelog_proto::error_code::ErrorCode;
use tokio::sync::{Notify, Semaphore};
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;

use super::Transaction;
use super::error::{AbortCause, TransactionError};
use super::producer::TransactionalProducer;
use crate::cluster::Cluster;
use crate::{BrokerError, CallError, Failure, Job, JobContext, QueueError, Record, Worker};

/// A [`Worker`] whose handler returns records. They are stored exactly once for each job, however often it runs.
///
/// The transaction begins after the handler has returned, so a slow handler holds back no reader. It runs on the
/// client's thread, so that the next handler cannot hold it open by blocking the runtime.
#[derive(Debug)]
#[must_use = "nothing is started before `run`"]
pub struct TransactionalWorker {
    worker: Worker,
    producers: Vec<TransactionalProducer>,
}

/// Why a [`TransactionalWorker`] has stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionalWorkerError {
    /// See [`Worker::run_until`].
    #[error("{0}")]
    Queue(QueueError),
    /// A producer is fenced or refused, or has not learnt the outcome of its last transaction.
    #[error("{0}")]
    Producer(TransactionError),
}

/// The producers, which the tasks of the jobs share.
struct Producers {
    /// The view of the first producer. The transactions run where its tasks do.
    cluster: Arc<Cluster>,
    /// Those without a transaction. `turns` has one permit for each.
    idle: Mutex<Vec<TransactionalProducer>>,
    turns: Semaphore,
    /// The first error after which a producer cannot continue. `failed` then stops the worker.
    failure: Mutex<Option<TransactionError>>,
    failed: Notify,
}

impl Worker {
    /// Makes the worker store results and accept jobs in transactions of `producer`. Call it after the other settings.
    pub fn transactional(self, producer: TransactionalProducer) -> TransactionalWorker {
        TransactionalWorker { worker: self, producers: vec![producer] }
    }
}

impl TransactionalWorker {
    /// Adds a producer with another transactional id. Each producer commits one job at a time.
    pub fn add_producer(mut self, producer: TransactionalProducer) -> Self {
        self.producers.push(producer);
        self
    }

    /// Runs `handle` for each job. `Ok` stores the records and accepts the job, both or neither. An error, a panic or a
    /// record that is not stored is a failed attempt with that reason.
    ///
    /// # Errors
    /// If the queue's consumer or a producer has failed permanently. The worker outlasts failures of brokers.
    pub async fn run<F, R, T>(self, handle: F) -> Result<(), TransactionalWorkerError>
    where
        F: Fn(JobContext) -> R,
        R: Future<Output = Result<T, Failure>> + Send + 'static,
        T: IntoIterator<Item = Record> + 'static,
    {
        self.run_until(std::future::pending(), handle).await
    }

    /// Runs like [`TransactionalWorker::run`] until `shutdown` resolves. Then waits for the running handlers and their
    /// transactions.
    ///
    /// # Errors
    /// See [`TransactionalWorker::run`]; also if the last outcomes are unknown.
    pub async fn run_until<F, R, T>(
        mut self,
        shutdown: impl Future<Output = ()>,
        handle: F,
    ) -> Result<(), TransactionalWorkerError>
    where
        F: Fn(JobContext) -> R,
        R: Future<Output = Result<T, Failure>> + Send + 'static,
        T: IntoIterator<Item = Record> + 'static,
    {
        self.producers.iter_mut().for_each(TransactionalProducer::move_to_session_thread);
        let producers = Arc::new(Producers {
            cluster: Arc::clone(&self.producers[0].records.cluster),
            turns: Semaphore::new(self.producers.len()),
            idle: Mutex::new(self.producers),
            failure: Mutex::default(),
            failed: Notify::new(),
        });
        let stop = async {
            tokio::select! {
                () = shutdown => {}
                () = producers.failed.notified() => {}
            }
        };
        let handle = move |job| handle(job).map(|handled| handled.map(Vec::from_iter));
        let shared = Arc::clone(&producers);
        let complete = move |job, records| async move {
            let cluster = Arc::clone(&shared.cluster);
            run_on(&cluster, shared.complete(job, records)).await;
        };
        let ended = self.worker.drive(stop, handle, complete).await;
        producers.close().await.map_err(TransactionalWorkerError::Producer)?;
        ended.map_err(TransactionalWorkerError::Queue)
    }
}

impl Producers {
    /// Runs the transaction of a job with the next free producer.
    async fn complete(self: Arc<Self>, job: Job, records: Vec<Record>) {
        let _turn = self.turns.acquire().await;
        // A permit lacks its producer only if the worker was dropped, which has aborted a transaction.
        let Some(mut producer) = self.idle.lock().pop() else { return };
        let ended = match transact(&mut producer, job, records).await {
            // Readers and the job wait until the transaction has ended.
            Err(error) if error.is_aborted() => producer.resolve().await.map(drop),
            ended => ended,
        };
        self.idle.lock().push(producer);
        match ended {
            Ok(()) => {}
            // The next transaction of this producer first ends this one.
            Err(TransactionError::Call(error) | TransactionError::OutcomeUnknown(error)) if error.is_retriable() => {}
            Err(error) => {
                self.failure.lock().get_or_insert(error);
                self.failed.notify_one();
            }
        }
    }

    async fn close(&self) -> Result<(), TransactionError> {
        let mut closed = self.failure.lock().take().map_or(Ok(()), Err);
        let idle = std::mem::take(&mut *self.idle.lock());
        for producer in idle {
            let stopped = Err(TransactionError::Call(CallError::Closed));
            closed = closed.and(run_on(&self.cluster, producer.close()).await.unwrap_or(stopped));
        }
        closed
    }
}

/// Runs `work` where the tasks of `cluster` run. Dropping this future aborts it. Returns `None` if that runtime has ended.
async fn run_on<T: Send + 'static>(cluster: &Cluster, work: impl Future<Output = T> + Send + 'static) -> Option<T> {
    let mut task = JoinSet::new();
    task.spawn_on(work, &cluster.runtime());
    match task.join_next().await?.map_err(JoinError::try_into_panic) {
        Ok(result) => Some(result),
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_)) => None,
    }
}

/// Stores the records and accepts the job. Releases the job if the producer cannot begin, or is fenced.
async fn transact(
    producer: &mut TransactionalProducer,
    job: Job,
    records: Vec<Record>,
) -> Result<(), TransactionError> {
    let transaction = producer.begin().await?;
    // A full topic holds records for the delivery timeout, which may be long after the coordinator's abort.
    let stored = timeout(transaction.producer.timeout, store(&transaction, records)).await;
    if let Err(error) = stored.unwrap_or_else(|_| Err(timed_out())) {
        // A partition may refuse the records of a fenced producer without naming that cause.
        let aborted = transaction.abort().await;
        if error.is_aborted() && aborted.is_ok() {
            job.settle_nowait(Failure::retry(&error).outcome());
        }
        return aborted.and(Err(error));
    }
    transaction.accept(job).await?;
    transaction.commit().await
}

fn timed_out() -> TransactionError {
    let message = "the records were not stored within the timeout of the transaction; a topic may be full or offline";
    AbortCause::Coordinator(BrokerError::of_code(ErrorCode::RequestTimedOut, message)).into()
}

/// Waits until the records are acknowledged. After the accept, the queue would not learn why one was refused.
async fn store(transaction: &Transaction<'_>, records: Vec<Record>) -> Result<(), TransactionError> {
    for record in records {
        transaction.send(record).await?;
    }
    transaction.producer.records.flush_transaction().await.map_err(AbortCause::Send)?;
    transaction.failure().map_or(Ok(()), |cause| Err(cause.into()))
}
