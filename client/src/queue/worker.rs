//! Runs a handler for each record of a queue.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;

use futures_util::FutureExt as _;
use tokio::task::JoinSet;

use super::consumer::QueueConsumerBuilder;
use super::definition::Queue;
use super::error::QueueError;
use super::job::Job;
use super::job::context::{Interruption, JobContext};
use super::job::outcome::{Failure, TaskResult, accept};
use super::records::pace::RateLimiter;
use crate::handler_gate::{Gate, Ownership, Turn};

/// A worker pool: runs a handler for each record of a queue, renews the lock meanwhile, and settles the record.
#[derive(Debug)]
pub struct Worker {
    consumer: QueueConsumerBuilder,
    concurrency: usize,
    prefetch: Option<usize>,
    rate: Option<f64>,
    aborts: bool,
}

impl Queue {
    /// Returns a worker pool, which runs a handler for each record.
    #[must_use]
    pub fn worker(&self) -> Worker {
        Worker { consumer: self.consumer(), concurrency: 1, prefetch: None, rate: None, aborts: true }
    }
}

impl Worker {
    /// Sets how many records are processed at the same time. Default: 1.
    #[must_use]
    pub fn concurrency(mut self, records: usize) -> Self {
        self.concurrency = records.max(1);
        self
    }

    /// Sets how many records the worker holds, including those being processed. Default: 1.25 times the concurrency,
    /// rounded up, so that the next record is ready when a handler ends.
    #[must_use]
    pub const fn prefetch(mut self, records: usize) -> Self {
        self.prefetch = Some(records);
        self
    }

    /// Limits how many handlers this worker starts per second. To limit all members together, set `rate` in the queue's
    /// config.
    #[must_use]
    pub const fn rate(mut self, per_second: f64) -> Self {
        self.rate = Some(per_second);
        self
    }

    /// Sets the name of the application, which `tidelog queue describe` shows.
    #[must_use]
    pub fn client_id(mut self, client_id: impl Into<String>) -> Self {
        self.consumer = self.consumer.client_id(client_id);
        self
    }

    /// Sets whether a handler's future is dropped when the task is cancelled or the record's lock is lost.
    /// Default: `true`.
    ///
    /// With `false`, the handler continues, and can watch [`JobContext::interrupted`] to stop in its own way.
    #[must_use]
    pub const fn abort_interrupted(mut self, aborts: bool) -> Self {
        self.aborts = aborts;
        self
    }

    /// Runs `handle` for each record. `Ok` accepts the record and stores its result; an error or a panic reports a
    /// [`Failure`]. Dropping this future aborts the handlers and releases their records.
    ///
    /// # Errors
    /// If the rate is invalid, or the consumer has failed permanently, for example because the queue was deleted.
    pub async fn run<F, R, T>(self, handle: F) -> Result<(), QueueError>
    where
        F: Fn(JobContext) -> R,
        R: Future<Output = Result<T, Failure>> + Send + 'static,
        T: TaskResult + 'static,
    {
        self.run_until(std::future::pending(), handle).await
    }

    /// Runs like [`Worker::run`] until `shutdown` resolves. Then releases the prefetched records, and waits for the
    /// running handlers, and up to 10 s for the brokers to confirm their outcomes.
    ///
    /// # Errors
    /// [`QueueError::Unconfirmed`] if the last outcomes may not be stored, or an error of [`Worker::run`].
    pub async fn run_until<F, R, T>(self, shutdown: impl Future<Output = ()>, handle: F) -> Result<(), QueueError>
    where
        F: Fn(JobContext) -> R,
        R: Future<Output = Result<T, Failure>> + Send + 'static,
        T: TaskResult + 'static,
    {
        let handle = move |job| handle(job).map(|handled| handled.map(T::into_result));
        self.drive(shutdown, handle, |job, result| async move { job.settle_nowait(accept(result)) }).await
    }

    /// Like [`Worker::run`], for a handler that returns an [`anyhow::Result`], and so may use `bail!` and `ensure!`. An
    /// error is retried, unless it is a [`Failure`] that says otherwise, such as that of `job.json()?`.
    ///
    /// # Errors
    /// See [`Worker::run`].
    pub async fn run_anyhow<F, R, T>(self, handle: F) -> Result<(), QueueError>
    where
        F: Fn(JobContext) -> R,
        R: Future<Output = anyhow::Result<T>> + Send + 'static,
        T: TaskResult + 'static,
    {
        self.run_anyhow_until(std::future::pending(), handle).await
    }

    /// Like [`Worker::run_until`], for a handler as in [`Worker::run_anyhow`].
    ///
    /// # Errors
    /// See [`Worker::run_until`].
    pub async fn run_anyhow_until<F, R, T>(
        self,
        shutdown: impl Future<Output = ()>,
        handle: F,
    ) -> Result<(), QueueError>
    where
        F: Fn(JobContext) -> R,
        R: Future<Output = anyhow::Result<T>> + Send + 'static,
        T: TaskResult + 'static,
    {
        let failure = |error: anyhow::Error| error.downcast::<Failure>().unwrap_or_else(Failure::from);
        self.run_until(shutdown, move |job| handle(job).map(move |handled| handled.map_err(failure))).await
    }

    /// Runs the pool. `complete` settles each job whose handler has succeeded, and is never interrupted.
    pub(crate) async fn drive<R, T, C>(
        self,
        shutdown: impl Future<Output = ()>,
        handle: impl Fn(JobContext) -> R,
        complete: impl FnOnce(Job, T) -> C + Clone + Send + 'static,
    ) -> Result<(), QueueError>
    where
        R: Future<Output = Result<T, Failure>> + Send + 'static,
        T: Send + 'static,
        C: Future<Output = ()> + Send + 'static,
    {
        let mut limiter = RateLimiter::new(self.rate)?;
        let prefetch = self.prefetch.unwrap_or(self.concurrency.saturating_add(self.concurrency.div_ceil(4)));
        let mut consumer = self.consumer.prefetch(prefetch).build();
        let mut running = JoinSet::new();
        let mut shutdown = pin!(shutdown);
        let gate = Gate::new();
        let mut late_handlers = pin!(gate.serve());
        let ended = loop {
            let next = async {
                while running.try_join_next().is_some() {}
                if running.len() >= self.concurrency {
                    running.join_next().await;
                }
                limiter.ready().await;
                consumer.next().await
            };
            let next = tokio::select! {
                biased;
                () = &mut shutdown => None,
                never = &mut late_handlers => match never {},
                next = next => next,
            };
            let mut job = match next {
                Some(Ok(job)) => job,
                Some(Err(error)) => break Err(error),
                None => break Ok(()),
            };
            // The worker reports failures itself, and releases the jobs of aborted handlers.
            job.returned_at = None;
            limiter.count(1);
            match catch_unwind(AssertUnwindSafe(|| handle(JobContext::clone(&job)))) {
                Ok(handler) => {
                    drop(running.spawn(process(job, gate.next_turn(), handler, complete.clone(), self.aborts)));
                }
                Err(panic) => job.settle_nowait(panicked(&*panic).outcome()),
            }
        };
        gate.close();
        consumer.stop();
        while running.join_next().await.is_some() {}
        ended.and(consumer.close_checked().await)
    }
}

/// Runs a handler, and settles its job.
async fn process<T, C: Future<Output = ()>>(
    job: Job,
    turn: Turn,
    handler: impl Future<Output = Result<T, Failure>>,
    complete: impl FnOnce(Job, T) -> C,
    aborts: bool,
) {
    let ownership =
        || if job.interruption() == Some(Interruption::Revoked) { Ownership::Lost } else { Ownership::Held };
    if !turn.may_begin(ownership).await {
        return;
    }
    let handler = AssertUnwindSafe(handler).catch_unwind();
    let handled = tokio::select! {
        biased;
        handled = handler => handled.unwrap_or_else(|panic| Err(panicked(&*panic))),
        // Returning drops the job, which releases its record. If the task was cancelled, the broker then completes the
        // cancellation.
        _ = job.interrupted(), if aborts => return,
    };
    match handled {
        Ok(result) => complete(job, result).await,
        Err(failure) => job.settle_nowait(failure.outcome()),
    }
}

fn panicked(panic: &(dyn Any + Send)) -> Failure {
    let message = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    Failure::retry(format!("the handler panicked: {}", message.unwrap_or("no message")))
}
