//! A member that passes its records on to a consumer of another protocol, which has its own flow control.

use std::task::{Context, Poll, ready};

use tidelog_proto::api::v1;
use tidelog_proto::queue::HELD_BYTES_MAX;
use tokio::sync::oneshot;

use super::consumer::QueueConsumer;
use super::definition::Queue;
use super::error::{QueueError, SettleError};
use super::job::Job;
use super::job::batch::JobBatch;
use super::job::command::Command;
use crate::CallError;

/// The answer to a settlement.
pub type Settled = oneshot::Receiver<Result<(), SettleError>>;

/// Receives only the records that it asks for. Its jobs keep their locks, but not their content.
#[derive(Debug)]
pub struct ProxyMember(QueueConsumer);

impl ProxyMember {
    /// Joins a queue.
    #[must_use]
    pub fn new(queue: &Queue, client_id: String) -> Self {
        let bytes_max = u32::try_from(HELD_BYTES_MAX).unwrap_or(u32::MAX);
        let mut builder = queue.consumer().client_id(client_id).prefetch(1).prefetch_bytes(bytes_max);
        builder.settings.requested = Some(0);
        Self(builder.build())
    }

    /// Asks for further records.
    pub fn request(&self, records: usize) {
        // If the task has ended, `poll_next` says why.
        drop(self.0.commands.send(Command::Request(records)));
    }

    /// Cancels all requests. Resolves once no further record can arrive.
    #[must_use]
    pub fn withdraw(&self) -> oneshot::Receiver<()> {
        let (reply, withdrawn) = oneshot::channel();
        drop(self.0.commands.send(Command::Withdraw(reply)));
        withdrawn
    }

    /// Returns the next job with its record, or why the member has stopped.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<(Job, v1::Record), QueueError>> {
        loop {
            if let Some(mut job) = self.0.received.pop_front() {
                job.start();
                let content = job.content.take().unwrap_or_default();
                return Poll::Ready(Ok((job, *content)));
            }
            self.0.received = ready!(self.0.deliveries.poll_recv(context)).ok_or(CallError::Closed)??.into();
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
