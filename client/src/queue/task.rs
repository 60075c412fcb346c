//! Tasks are records that the sender can track: the sender can check the status, wait for the result, or cancel.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::v1::{self, queues_client};
use tidelog_proto::batch::TOPIC_BATCH_BYTES_MAX;
use tokio::time::Instant;

use super::definition::Queue;
use super::error::QueueError;
use super::records::change::RecordAction;
use super::status::{RecordState, RecordStatus, TaskId, TaskStatus};
use crate::record::wall_clock_ms;
use crate::{Delivery, ProducerBuilder, Record};

/// The longest time that a single status request waits at the broker.
const POLL_MAX: Duration = Duration::from_secs(10);

/// The sender's handle to a record in a queue. Dropping the handle does not affect the record.
#[derive(Clone, Debug)]
pub struct Task {
    queue: Queue,
    id: TaskId,
}

impl Queue {
    /// Appends a record to the queue's topic, even if the record names another topic. Returns once the record is
    /// committed.
    ///
    /// Other queues on the topic receive the record too. Concurrent calls share batches.
    ///
    /// # Errors
    /// If the record is not stored, or its outcome is unknown. A record that the queue could never deliver is not
    /// stored: one that expires before it is due, is delayed beyond retention, has an invalid delivery header, or is
    /// reserved for another queue. The check ignores the queue's filter, and may miss that the queue was deleted, or a
    /// limit was lowered, after the queue was opened.
    pub async fn submit(&self, record: Record) -> Result<Task, QueueError> {
        self.check_task(&record, wall_clock_ms).await?;
        let stored = self.send(record).await?.await?;
        let partition = stored.partition.get();
        Ok(self.task_at(partition, stored.offset.ok_or(QueueError::UnknownOffset { partition })?.get()))
    }

    /// Returns a handle to the task with this ID. The task may have been submitted by any client.
    ///
    /// # Errors
    /// If the ID names another queue.
    pub fn task(&self, id: &TaskId) -> Result<Task, QueueError> {
        if id.queue != self.name() {
            return Err(QueueError::ForeignTask { id: id.clone(), queue: self.name().to_owned() });
        }
        Ok(self.task_at(id.partition, id.offset))
    }

    /// Submits a record as a request, and waits for the reply: the result that the worker stores for it. The reply is
    /// empty if the worker stores no result.
    ///
    /// The timeout starts once the request is stored. When the timeout expires, the request is cancelled.
    ///
    /// # Errors
    /// See [`Queue::submit`] and [`Task::result`].
    pub async fn request(&self, record: Record, timeout: Duration) -> Result<Bytes, QueueError> {
        let task = self.submit(record).await?;
        let reply = task.result(timeout).await;
        if matches!(reply, Err(QueueError::TaskTimedOut { .. })) {
            // If cancelling fails, still return the timeout error. It contains the task ID, so the caller can retry the
            // cancellation.
            drop(task.cancel().await);
        }
        reply.map(Option::unwrap_or_default)
    }

    pub(super) fn task_at(&self, partition: u32, offset: u64) -> Task {
        Task { queue: self.clone(), id: TaskId { queue: self.name().to_owned(), partition, offset } }
    }

    /// Sends a record to the topic of the queue.
    pub(super) async fn send(&self, mut record: Record) -> Result<Delivery, QueueError> {
        // With the highest limit, the producer never refuses a task that the topic would accept.
        let start = || ProducerBuilder::new(Arc::clone(&self.cluster)).batch_bytes_max(TOPIC_BATCH_BYTES_MAX).build();
        self.topic().clone_into(&mut record.topic);
        Ok(self.producer.get_or_try_init(start).await?.send(record).await?)
    }
}

impl Task {
    /// Returns the ID.
    #[must_use]
    pub const fn id(&self) -> &TaskId {
        &self.id
    }

    /// Returns the current status. If the record was dropped as a duplicate, returns the status of the first record
    /// with the same message ID.
    ///
    /// # Errors
    /// If the queue or the record does not exist, or the call fails.
    pub async fn status(&self) -> Result<TaskStatus, QueueError> {
        self.poll(Duration::ZERO).await
    }

    /// Waits until the state is final or the timeout has passed, and returns the status. Survives leader changes.
    ///
    /// # Errors
    /// See [`Task::status`].
    pub async fn wait(&self, timeout: Duration) -> Result<TaskStatus, QueueError> {
        let cluster = &self.queue.cluster;
        let started = Instant::now();
        let mut polls = 0;
        let remaining = || timeout.saturating_sub(started.elapsed());
        loop {
            polls += 1;
            // A long poll needs a permit. If none becomes free within the backoff, ask for the status without waiting
            // at the broker. Otherwise slow tasks that hold all permits would delay the results of finished tasks.
            let pause = cluster.backoff.random_delay(polls).min(remaining());
            let permit = tokio::time::timeout(pause, cluster.long_polls.acquire()).await;
            let wait = if permit.is_ok() { POLL_MAX.min(cluster.request_timeout / 3) } else { Duration::ZERO };
            let polled = self.poll(wait.min(remaining())).await?;
            if polled.status.state.is_final() || remaining().is_zero() {
                return Ok(polled);
            }
        }
    }

    /// Waits until the task is done, and returns its result. Returns `None` if no result was stored or it has expired.
    ///
    /// # Errors
    /// [`QueueError::TaskFailed`] if the task ends in another state, [`QueueError::TaskTimedOut`] if it does not end in
    /// time, or an error of [`Task::status`].
    pub async fn result(&self, timeout: Duration) -> Result<Option<Bytes>, QueueError> {
        let TaskStatus { status, result } = self.wait(timeout).await?;
        match status.state {
            RecordState::Done => Ok(result),
            state if state.is_final() => Err(QueueError::TaskFailed { id: self.id.clone(), status: Box::new(status) }),
            _ => Err(QueueError::TaskTimedOut { id: self.id.clone(), status: Box::new(status) }),
        }
    }

    /// Cancels the task. Returns `false` if it had already ended. A running task is interrupted, but may still succeed.
    /// For a duplicate, cancels the first record with the same message ID.
    ///
    /// # Errors
    /// See [`Task::status`].
    pub async fn cancel(&self) -> Result<bool, QueueError> {
        let cancelled = self.queue.change_records(self.id.partition, &[self.id.offset], RecordAction::Cancel).await?;
        Ok(!cancelled.changed.is_empty())
    }

    async fn poll(&self, wait: Duration) -> Result<TaskStatus, QueueError> {
        let TaskId { ref queue, partition, offset } = self.id;
        let cluster = &self.queue.cluster;
        let leader = self.queue.leader(partition).await?;
        let until = Instant::now() + wait;
        let call = |tries| {
            let wait_ms = until.saturating_duration_since(Instant::now()).as_micros().div_ceil(1000);
            let wait_ms = u32::try_from(wait_ms).unwrap_or(u32::MAX);
            let request = v1::AwaitRecordRequest { queue: queue.clone(), partition, offset, wait_ms };
            cluster.poll_once(leader, tries, queues_client::AWAIT_RECORD, request, wait)
        };
        let answer = cluster.retried(leader, call).await?;
        let status = RecordStatus::read(answer.status).map_err(|error| self.queue.malformed(error))?;
        Ok(TaskStatus { status, result: answer.result })
    }
}
