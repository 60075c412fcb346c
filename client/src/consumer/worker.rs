//! Processes the records of a consumer concurrently, and commits only what is finished.

mod intake;
mod schedule;
mod status;

use std::any::Any;
use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use intake::Intake;
use schedule::{Limits, Order, Schedule, Started, Ticket};
use status::StatusReporter;
pub use status::WorkerStatus;
use tidelog_proto::ids::{Offset, PartitionId, TopicName};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::commit_position::CommitPosition;
use super::shared::ConsumerShared;
use super::{ConsumeError, ConsumedRecord, Consumer, ConsumerBuilder, ConsumerConfigError};
use crate::CallError;
use crate::handler_gate::{Gate, Ownership};
use crate::session_thread::Activity;

/// How often a busy worker looks for revoked partitions, and for idle handlers.
const REVOCATION_INTERVAL: Duration = Duration::from_millis(100);

/// The default prefetch for each concurrent handler. It lets other keys pass a slow one.
const PREFETCH_PER_HANDLER: usize = 32;

/// A worker pool for a consumer group: runs a handler for several records at a time.
///
/// Records with the same key in a partition run one after the other, in offset order. Records without a key have no
/// order. The group commits a record once its handler, and those of all earlier records of its partition, have succeeded.
/// All other records are delivered again after a stop or a rebalance, even if their own handler has succeeded.
#[derive(Debug)]
#[must_use = "nothing is started before `run`"]
pub struct GroupWorker {
    consumer: ConsumerBuilder,
    concurrency: usize,
    prefetch: Option<usize>,
    order: Order,
    status: StatusReporter,
}

/// Why a [`GroupWorker`] has stopped. `E` is the error of its handler.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupWorkerError<E> {
    /// The consumer cannot start.
    #[error("{0}")]
    Config(ConsumerConfigError),
    /// A partition cannot be read.
    #[error("{0}")]
    Consume(ConsumeError),
    /// A handler has failed. The group delivers its record again.
    #[error("{topic}/{partition} at offset {offset}: {error}")]
    #[non_exhaustive]
    Handler {
        /// The topic of the record.
        topic: Arc<TopicName>,
        /// The partition of the record.
        partition: PartitionId,
        /// The offset of the record.
        offset: Offset,
        /// The handler's error.
        error: E,
    },
    /// The last commit has failed, so the group may deliver processed records again.
    #[error("{0}")]
    Close(CallError),
}

/// The handlers of a running worker, and the records that wait for one.
struct Pool<E> {
    schedule: Schedule,
    /// Tells the member's watchdog of each finished handler.
    activity: Activity,
    gate: Arc<Gate>,
    shared: Arc<ConsumerShared>,
    running: JoinSet<Result<Ended, GroupWorkerError<E>>>,
    /// The first error. No handler starts after it.
    error: Option<GroupWorkerError<E>>,
    /// The first panic of a handler. No handler starts after it.
    panic: Option<Box<dyn Any + Send>>,
}

/// How the task of a record has ended without an error.
enum Ended {
    Processed(Ticket),
    /// The handler has not begun, so the group delivers the record again.
    Skipped(Ticket),
}

impl ConsumerBuilder {
    /// Returns a worker pool for this consumer. Call it after the other settings. Of
    /// [`auto_commit`](Self::auto_commit), only the interval applies. Without a group, the worker commits nothing.
    pub fn worker(self) -> GroupWorker {
        GroupWorker {
            consumer: self.committing_marked(),
            concurrency: 1,
            prefetch: None,
            order: Order::ByKey,
            status: StatusReporter::default(),
        }
    }
}

impl GroupWorker {
    /// Sets how many records are processed at the same time. Default: 1.
    pub fn concurrency(mut self, records: usize) -> Self {
        self.concurrency = records.max(1);
        self
    }

    /// Sets how many records the worker holds: waiting, running, or finished behind an unfinished one. Default: 32 times
    /// the concurrency. The worker also stops reading while 16 MiB of records wait.
    ///
    /// Partitions share both limits: beyond one record for each handler, a partition takes only as much as it leaves free.
    pub fn prefetch(mut self, records: usize) -> Self {
        self.prefetch = Some(records.max(1));
        self
    }

    /// Runs the records of each partition one after the other, whatever their keys. Partitions still run concurrently.
    ///
    /// A handler that stores offsets for [`start_with`](ConsumerBuilder::start_with) needs this, because a stored offset
    /// says that all earlier records are done.
    pub const fn order_by_partition(mut self) -> Self {
        self.order = Order::ByPartition;
        self
    }

    /// Returns a handle that tells what the worker is doing, as for a readiness probe. Take it before `run`.
    #[must_use]
    pub fn status(&self) -> WorkerStatus {
        self.status.status()
    }

    /// Runs `handle` for each record, each as its own task. After an error, the worker waits up to `rebalance_timeout`
    /// for the running handlers, commits the finished records, and leaves the group. Dropping this future aborts the
    /// handlers, and commits none of their records.
    ///
    /// # Errors
    /// The first error of a handler or of the consumer.
    ///
    /// # Panics
    /// If a handler panics. The worker first stops as after an error.
    pub async fn run<F, R, E>(self, handle: F) -> Result<(), GroupWorkerError<E>>
    where
        F: Fn(ConsumedRecord) -> R,
        R: Future<Output = Result<(), E>> + Send + 'static,
        E: Send + 'static,
    {
        self.run_until(std::future::pending(), handle).await
    }

    /// Runs like [`GroupWorker::run`] until `shutdown` resolves. Then waits for the running handlers, commits, and
    /// leaves the group.
    ///
    /// # Errors
    /// See [`GroupWorker::run`]; also if the last commit fails.
    pub async fn run_until<F, R, E>(
        self,
        shutdown: impl Future<Output = ()>,
        handle: F,
    ) -> Result<(), GroupWorkerError<E>>
    where
        F: Fn(ConsumedRecord) -> R,
        R: Future<Output = Result<(), E>> + Send + 'static,
        E: Send + 'static,
    {
        let prefetch = self.prefetch.unwrap_or(self.concurrency.saturating_mul(PREFETCH_PER_HANDLER));
        let patience = self.consumer.rebalance_timeout;
        let mut consumer = self.consumer.build().await.map_err(GroupWorkerError::Config)?;
        self.status.report_running(&consumer.shared);
        let mut pool = Pool {
            schedule: Schedule::new(self.order, Limits { records: prefetch, handlers: self.concurrency }),
            activity: consumer.member.as_ref().map_or_default(|member| member.activity.clone()),
            gate: Gate::new(),
            shared: Arc::clone(&consumer.shared),
            running: JoinSet::new(),
            error: None,
            panic: None,
        };
        let mut intake = Intake::new(self.concurrency);
        let mut shutdown = pin!(shutdown);
        let gate = Arc::clone(&pool.gate);
        let mut late_handlers = pin!(gate.serve());
        let mut revocations = interval(REVOCATION_INTERVAL);
        revocations.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_more = true;
        while !pool.has_failed() && (has_more || !pool.schedule.is_empty()) {
            // After the session's deadline, another member may already process the waiting records.
            if consumer.shared.session_time() < consumer.shared.alive_until() {
                pool.start(self.concurrency, &handle);
            }
            let is_busy = !pool.schedule.is_empty() || !intake.is_empty();
            let next = poll_fn(|context| intake.poll_record(&mut consumer, &mut pool.schedule, context));
            tokio::select! {
                biased;
                () = &mut shutdown => break,
                never = &mut late_handlers => match never {},
                _ = revocations.tick(), if is_busy => {
                    intake.drop_revoked();
                    pool.schedule.drop_revoked();
                    if pool.running.len() < self.concurrency && !pool.schedule.is_full() {
                        intake.make_room_for_others(&consumer);
                    }
                }
                Some(ended) = pool.running.join_next() => pool.end(ended),
                next = next, if has_more => match next {
                    Some(Ok(())) => {}
                    Some(Err(error)) => pool.error = Some(GroupWorkerError::Consume(error)),
                    None => has_more = false,
                },
            }
        }
        pool.gate.close();
        drop(self.status);
        drop(intake);
        pool.close(consumer, patience).await
    }
}

impl<E: Send + 'static> Pool<E> {
    const fn has_failed(&self) -> bool {
        self.error.is_some() || self.panic.is_some()
    }

    /// Starts handlers until `concurrency` of them run, or no record is ready.
    fn start<R>(&mut self, concurrency: usize, handle: impl Fn(ConsumedRecord) -> R)
    where
        R: Future<Output = Result<(), E>> + Send + 'static,
    {
        while self.running.len() < concurrency
            && let Some(Started { ticket, record, progress }) = self.schedule.start()
        {
            let topic = Arc::clone(&record.topic);
            let ConsumedRecord { partition, offset, .. } = record;
            let handler = handle(record);
            let activity = self.activity.clone();
            let turn = self.gate.next_turn();
            let shared = Arc::clone(&self.shared);
            self.running.spawn(async move {
                if !turn.may_begin(|| ownership(&shared, progress.as_deref())).await {
                    return Ok(Ended::Skipped(ticket));
                }
                handler.await.map_err(|error| GroupWorkerError::Handler { topic, partition, offset, error })?;
                activity.note();
                Ok(Ended::Processed(ticket))
            });
        }
    }

    fn end(&mut self, ended: Result<Result<Ended, GroupWorkerError<E>>, JoinError>) {
        match ended.map_err(JoinError::try_into_panic) {
            Ok(Ok(Ended::Processed(ticket))) => self.schedule.finish(ticket),
            Ok(Ok(Ended::Skipped(ticket))) => self.schedule.skip(ticket),
            Ok(Err(error)) => _ = self.error.get_or_insert(error),
            Err(Ok(panic)) => _ = self.panic.get_or_insert(panic),
            // The runtime is shutting down.
            Err(Err(_)) => _ = self.error.get_or_insert(GroupWorkerError::Close(CallError::Closed)),
        }
    }

    /// Waits for the running handlers, and closes the consumer. After a failure, it aborts them after `patience`.
    async fn close(mut self, consumer: Consumer, patience: Duration) -> Result<(), GroupWorkerError<E>> {
        while !self.has_failed()
            && let Some(ended) = self.running.join_next().await
        {
            self.end(ended);
        }
        let rest = async {
            while let Some(ended) = self.running.join_next().await {
                self.end(ended);
            }
        };
        if timeout(patience, rest).await.is_err() {
            self.running.abort_all();
        }
        drop(self.schedule);
        let closed = consumer.close_after_failure().await.map_err(GroupWorkerError::Close);
        if let Some(panic) = self.panic {
            resume_unwind(panic);
        }
        self.error.map_or(closed, Err)
    }
}

/// Returns whether the member still has a partition. `progress` is `None` without a group.
fn ownership(shared: &ConsumerShared, progress: Option<&CommitPosition>) -> Ownership {
    // The member revokes its partitions before it clears the deadline, so the deadline is read first.
    let is_alive = shared.session_time() < shared.alive_until();
    if progress.is_some_and(CommitPosition::is_revoked) {
        Ownership::Lost
    } else if is_alive {
        Ownership::Held
    } else {
        Ownership::Unknown
    }
}
