//! Receives the records of a queue one by one, or in batches.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::definition::Queue;
use super::error::QueueError;
use super::job::Job;
use super::job::batch::JobBatch;
use super::job::command::Command;
use super::member::task::{MemberSettings, MemberTask};
use crate::CallError;
use crate::aborts::AbortTime;

/// The maximum prefetch. When a consumer reconnects, it must report all records that it holds, and brokers accept at
/// most this many in a report.
const PREFETCH_MAX: usize = 100_000;

/// How long a consumer waits for the leader to confirm the start of a suspect record. A partition without a leader must
/// not hold back the records of the others.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// Configures a [`QueueConsumer`].
#[derive(Debug)]
pub struct QueueConsumerBuilder {
    queue: Queue,
    pub(super) settings: MemberSettings,
}

/// A member of a queue. Receives records as [`Job`]s.
///
/// The queue shares its records among all members. It delivers a record again if a member does not settle it.
///
/// A consumer keeps one call open at each broker with a replica of the topic. It renews its locks on a thread of the
/// client, so they outlast a blocked runtime: see [`stall_timeout`](crate::ClientBuilder::stall_timeout).
#[derive(Debug)]
pub struct QueueConsumer {
    member_id: String,
    prefetch: usize,
    /// Receives jobs from the background task. The channel can be unbounded, because the prefetch already limits how
    /// many jobs are in the channel and in `received` together.
    pub(super) deliveries: mpsc::UnboundedReceiver<Result<Vec<Job>, QueueError>>,
    pub(super) received: VecDeque<Job>,
    pub(super) commands: mpsc::UnboundedSender<Command>,
    /// The background task, which returns the result of closing.
    task: JoinHandle<Result<(), QueueError>>,
}

impl Queue {
    /// Returns a builder for a consumer, which receives the records one by one.
    #[must_use]
    pub fn consumer(&self) -> QueueConsumerBuilder {
        let member_id = format!("{:032x}", fastrand::u128(..));
        let settings = MemberSettings {
            member_id,
            client_id: String::new(),
            prefetch: 32,
            bytes_max: 0,
            auto_renew: true,
            priority: 0,
            requested: None,
        };
        QueueConsumerBuilder { queue: self.clone(), settings }
    }
}

impl QueueConsumerBuilder {
    /// Sets how many unsettled records the consumer may hold in total, across all brokers. Buffered records that
    /// [`QueueConsumer::next`] has not returned yet count too. From 1 to 100,000. Default: 32.
    #[must_use]
    pub fn prefetch(mut self, records: usize) -> Self {
        self.settings.prefetch = records.clamp(1, PREFETCH_MAX);
        self
    }

    /// Limits the total size of the unsettled records that the consumer holds from each broker. A broker pauses
    /// delivery to this consumer when it reaches the limit. Default: 8 MiB.
    #[must_use]
    pub fn prefetch_bytes(mut self, bytes: u32) -> Self {
        self.settings.bytes_max = bytes.max(1);
        self
    }

    /// Sets the name of the application, which `tidelog queue describe` shows.
    #[must_use]
    pub fn client_id(mut self, client_id: impl Into<String>) -> Self {
        self.settings.client_id = client_id.into();
        self
    }

    /// Sets whether the consumer renews its locks in the background. Default: `true`.
    ///
    /// Without automatic renewal, a lock expires `lock_ms` after the latest of these events: the delivery, a call of
    /// [`Job::renew`], or a leader change.
    #[must_use]
    pub const fn auto_renew(mut self, renews: bool) -> Self {
        self.settings.auto_renew = renews;
        self
    }

    /// Joins the queue.
    #[must_use]
    pub fn build(self) -> QueueConsumer {
        let (commands, receiver) = mpsc::unbounded_channel();
        let (sender, deliveries) = mpsc::unbounded_channel();
        let member_id = self.settings.member_id.clone();
        let prefetch = self.settings.prefetch;
        let mut queue = self.queue;
        let cluster = queue.cluster.for_sessions(&queue.topic);
        queue.cluster = Arc::clone(&cluster);
        let task = cluster.spawn(MemberTask::new(queue, self.settings, commands.downgrade(), sender).run(receiver));
        QueueConsumer { member_id, prefetch, deliveries, received: VecDeque::new(), commands, task }
    }
}

impl QueueConsumer {
    /// Returns the random ID of this member.
    #[must_use]
    pub fn member_id(&self) -> &str {
        &self.member_id
    }

    /// Waits for the next record. Skips prefetched records that were revoked or cancelled. Cancel-safe.
    ///
    /// Of the records that the queue suspects of crashing its members, the next is returned only after the previous one
    /// is settled.
    ///
    /// # Errors
    /// If the consumer has stopped for good, for example because the queue was deleted. Later calls return `None`.
    /// Other errors are never returned, because the consumer retries after them.
    pub async fn next(&mut self) -> Option<Result<Job, QueueError>> {
        loop {
            self.report_starts(1).await;
            if let Some(job) = self.start_job() {
                return Some(Ok(job));
            }
            match self.deliveries.recv().await? {
                Ok(jobs) => self.received = jobs.into(),
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Returns the results of [`QueueConsumer::next`] as a stream. Each job is settled on its own, so adapters may read
    /// ahead.
    pub fn stream(&mut self) -> impl Stream<Item = Result<Job, QueueError>> + Send + Unpin {
        Box::pin(stream::unfold(self, |consumer| async move { Some((consumer.next().await?, consumer)) }))
    }

    /// Waits for one record, and then up to `linger` for more. The batch has at least one record, and is limited by
    /// both `max` and the prefetch. Cancel-safe.
    ///
    /// # Errors
    /// If the consumer has stopped for good, for example because the queue was deleted.
    pub async fn next_batch(&mut self, max: usize, linger: Duration) -> Result<JobBatch, QueueError> {
        let max = max.clamp(1, self.prefetch);
        loop {
            if self.received.is_empty() {
                self.receive().await?;
            }
            let mut lingered = pin!(sleep(linger));
            // With a zero `linger`, stop as soon as the channel is empty rather than wait for the timer. Even a zero
            // timer takes until the next millisecond to fire.
            while self.received.len() < max && !(linger.is_zero() && self.deliveries.is_empty()) {
                tokio::select! {
                    biased;
                    received = self.receive() => received?,
                    () = &mut lingered => break,
                }
            }
            self.report_starts(max).await;
            let mut jobs = Vec::with_capacity(max.min(self.received.len()));
            jobs.extend(std::iter::from_fn(|| self.start_job()).take(max));
            if !jobs.is_empty() {
                return Ok(JobBatch { jobs });
            }
        }
    }

    /// Waits up to 10 s for the brokers to confirm the outcomes of settled jobs, and leaves the queue. All unsettled
    /// records are released for redelivery, even if the application still holds their jobs.
    ///
    /// A dropped consumer leaves in the background, after the application has settled or dropped its last job.
    ///
    /// This method reports no failure. After [`Job::accept_nowait`], call [`QueueConsumer::close_checked`] instead.
    pub async fn close(self) {
        drop(self.close_checked().await);
    }

    /// Closes the consumer like [`QueueConsumer::close`], and checks that the pending outcomes are stored.
    ///
    /// # Errors
    /// [`QueueError::Unconfirmed`] if outcomes are still unanswered after 10 s, or a broker has meanwhile refused one
    /// that was sent without waiting. If the consumer has stopped for good, the error that stopped it.
    pub async fn close_checked(mut self) -> Result<(), QueueError> {
        self.stop();
        // Sending fails only if the background task has already ended, and its result is then ready.
        drop(self.commands.send(Command::Close));
        (&mut self.task).await.unwrap_or_else(|_| Err(CallError::Closed.into()))
    }

    /// Requests no more records, and releases the prefetched ones.
    pub(super) fn stop(&mut self) {
        // Sending fails only if the background task has already ended, so the error is ignored.
        drop(self.commands.send(Command::Stop));
        self.deliveries.close();
        self.received.clear();
        while self.deliveries.try_recv().is_ok() {}
    }

    /// Reports the start of those among the next `count` jobs that are suspected of crashing their members. The report
    /// must arrive before the crash, or the queue cannot tell the record from those that only waited.
    async fn report_starts(&self, count: usize) {
        let next = self.received.iter().filter(|job| job.interruption().is_none()).take(count);
        let suspects: Vec<&Job> = next.filter(|job| job.is_suspect()).collect();
        for job in suspects {
            // A refused renewal revokes the job, which is then skipped.
            drop(timeout(START_TIMEOUT, job.renew()).await);
        }
    }

    fn start_job(&mut self) -> Option<Job> {
        let mut job = std::iter::from_fn(|| self.received.pop_front()).find(|job| job.start())?;
        job.returned_at = Some(AbortTime::now());
        Some(job)
    }

    async fn receive(&mut self) -> Result<(), QueueError> {
        let jobs = self.deliveries.recv().await.ok_or(CallError::Closed)??;
        self.received.extend(jobs);
        Ok(())
    }
}

impl Drop for QueueConsumer {
    fn drop(&mut self) {
        self.stop();
    }
}
