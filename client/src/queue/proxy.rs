//! A member that passes its records on to a consumer of another protocol, which has its own flow control.

use std::task::{Context, Poll, ready};

use prost::Message as _;
use tidelog_proto::api::v1;
use tidelog_proto::queue::HELD_BYTES_MAX;
use tokio::sync::oneshot;

use super::consumer::QueueConsumer;
use super::definition::Queue;
use super::error::{QueueError, SettleError};
use super::job::Job;
use super::job::batch::JobBatch;
use super::job::command::Command;
use super::job::context::DeliveryId;
use crate::CallError;

/// The leaders learn of forwarded records after this many bytes or records. Most records are settled by then, and need
/// no notice.
const UNREPORTED_BYTES_MAX: usize = HELD_BYTES_MAX / 8;
const UNREPORTED_MAX: usize = 1024;

/// The answer to a settlement.
pub type Settled = oneshot::Receiver<Result<(), SettleError>>;

/// Receives only the records that it asks for. Its jobs keep their locks, but not their content.
#[derive(Debug)]
pub struct ProxyMember {
    consumer: QueueConsumer,
    /// The records that were passed on, but still count towards the member's limit of bytes.
    unreported: Vec<DeliveryId>,
    unreported_bytes: usize,
}

impl ProxyMember {
    /// Joins a queue.
    #[must_use]
    pub fn new(queue: &Queue, client_id: String) -> Self {
        Self::with_priority(queue, client_id, 0)
    }

    /// Joins a queue. The member gets records only while none with a higher priority asks for them.
    #[must_use]
    pub fn with_priority(queue: &Queue, client_id: String, priority: i32) -> Self {
        let bytes_max = u32::try_from(HELD_BYTES_MAX).unwrap_or(u32::MAX);
        let mut builder = queue.consumer().client_id(client_id).prefetch(1).prefetch_bytes(bytes_max);
        builder.settings.requested = Some(0);
        builder.settings.priority = priority;
        Self { consumer: builder.build(), unreported: Vec::new(), unreported_bytes: 0 }
    }

    /// Asks for further records.
    pub fn request(&self, records: usize) {
        // If the task has ended, `poll_next` says why.
        drop(self.consumer.commands.send(Command::Request(records)));
    }

    /// Cancels all requests. Resolves once no further record can arrive.
    #[must_use]
    pub fn withdraw(&self) -> oneshot::Receiver<()> {
        let (reply, withdrawn) = oneshot::channel();
        drop(self.consumer.commands.send(Command::Withdraw(reply)));
        withdrawn
    }

    /// Returns the next job with its record, or why the member has stopped.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<(Job, v1::Record), QueueError>> {
        loop {
            if let Some(mut job) = self.consumer.received.pop_front() {
                job.start();
                let content = job.content.take().unwrap_or_default();
                self.note_forwarded(job.id(), content.encoded_len());
                return Poll::Ready(Ok((job, *content)));
            }
            self.consumer.received =
                ready!(self.consumer.deliveries.poll_recv(context)).ok_or(CallError::Closed)??.into();
        }
    }

    fn note_forwarded(&mut self, id: DeliveryId, bytes: usize) {
        self.unreported.push(id);
        self.unreported_bytes += bytes;
        if self.unreported_bytes >= UNREPORTED_BYTES_MAX || self.unreported.len() >= UNREPORTED_MAX {
            self.unreported_bytes = 0;
            drop(self.consumer.commands.send(Command::Forwarded(std::mem::take(&mut self.unreported))));
        }
    }
}

/// Combines jobs of one member.
#[must_use]
pub const fn batch(jobs: Vec<Job>) -> JobBatch {
    JobBatch { jobs }
}

/// Sends the outcome of one member's jobs at once.
#[must_use]
pub fn settle(jobs: Vec<Job>, outcome: &v1::settlement::Outcome) -> Settled {
    batch(jobs).send_for_answer(outcome, None)
}
