//! Errors of queues.

use std::time::Duration;

use tidelog_proto::error_code::ErrorCode;

use super::status::{RecordStatus, TaskId};
use crate::{AdminError, BrokerError, CallError, ProduceError, ProducerConfigError, SendError};

/// An operation on a queue failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QueueError {
    /// A call to the cluster failed.
    #[error("{0}")]
    Call(#[from] CallError),
    /// The queue does not exist.
    #[error("there is no queue {name}; to create it, set its topic")]
    Unknown {
        /// The name of the queue.
        name: String,
    },
    /// The topic of the queue is deleted, or its name is invalid.
    #[error("topic {topic:?} of the queue cannot be used: {reason}")]
    Topic {
        /// The name of the topic.
        topic: String,
        /// The reason.
        reason: String,
    },
    /// The queue has permanently disconnected this member.
    #[error("the queue refused this member: {0}")]
    Refused(BrokerError),
    /// A lookup of offsets failed.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// A record was not sent.
    #[error(transparent)]
    Send(#[from] SendError),
    /// A record was not stored, or its outcome is unknown.
    #[error(transparent)]
    Produce(#[from] ProduceError),
    /// The producer for tasks cannot be started.
    #[error(transparent)]
    Producer(#[from] ProducerConfigError),
    /// The task is stored and will be delivered, but its ID is unknown. The ID contains the record's offset, and the
    /// response with that offset was lost.
    #[error("the task is stored in partition {partition}, but the response with its offset was lost")]
    UnknownOffset {
        /// The partition of the task.
        partition: u32,
    },
    /// The queue has no dead-letter topic, or the companion queue that tracks its dead letters was deleted.
    #[error("queue {name} keeps no dead letters")]
    NoDeadLetters {
        /// The name of the queue.
        name: String,
    },
    /// A new queue was told to start at a consumer group's offsets, but the group has committed none for the topic.
    #[error("group {group} has no committed offsets in topic {topic}; choose another start")]
    NoCommittedOffsets {
        /// The name of the group.
        group: String,
        /// The topic of the queue.
        topic: String,
    },
    /// The queue was opened with `unroutable`, but would stay empty because another queue receives all records of the
    /// topic.
    #[error("no record is unroutable: queue {queue} has no filter, and receives all records of the topic")]
    NothingUnroutable {
        /// The queue without a filter.
        queue: String,
    },
    /// The delivery time of the record is too far in the future.
    #[error("the record is delayed by {} days, the maximum is {}", .delay.as_secs() / 86_400, .max.as_secs() / 86_400)]
    DelayTooLong {
        /// The requested delay.
        delay: Duration,
        /// The maximum delay.
        max: Duration,
    },
    /// Retention would delete the task before it is due.
    #[error(
        "the delay is {} too long: the task is kept for only {}; raise the topic's retention_ms, or the queue's \
         retention_hold_ms and, if it is set, the topic's queue_hold_max_ms",
        rounded(.delay.saturating_sub(*.max)),
        rounded(*.max)
    )]
    #[non_exhaustive]
    DelayBeyondRetention {
        /// The requested delay.
        delay: Duration,
        /// The topic's `retention_ms` plus the queue's `retention_hold_ms`, as limited by `queue_hold_max_ms`.
        max: Duration,
    },
    /// The queue's `ttl_ms`, which counts from the append, would end before the task is due.
    #[error(
        "the task is delayed by {}, but expires {} after it is submitted; raise the queue's ttl_ms",
        rounded(*.delay),
        rounded(*.ttl)
    )]
    #[non_exhaustive]
    DelayBeyondTtl {
        /// The requested delay.
        delay: Duration,
        /// The queue's `ttl_ms`.
        ttl: Duration,
    },
    /// The task's own expiry time has passed, or is not after its delivery time.
    #[error("the task would expire before it can be delivered; set a later expiry")]
    ExpiredWhenDue,
    /// A header that controls the delivery of the task has an invalid value.
    #[error("header {header} must be {expected}")]
    #[non_exhaustive]
    InvalidHeader {
        /// The name of the header.
        header: &'static str,
        /// A description of the valid values.
        expected: &'static str,
    },
    /// The consumer has closed, and the brokers have not confirmed all of its accepts, retries and rejections.
    #[error(
        "the brokers did not confirm {count} {}; the queue may deliver {} again",
        if *.count == 1 { "outcome" } else { "outcomes" },
        if *.count == 1 { "its record" } else { "their records" }
    )]
    #[non_exhaustive]
    Unconfirmed {
        /// The number of these outcomes.
        count: usize,
    },
    /// A rate is too low, or not a number.
    #[error("the rate must be a positive number of records per second, and at least one record per day")]
    InvalidRate,
    /// The task belongs to another queue.
    #[error("task {id} does not belong to queue {queue}")]
    ForeignTask {
        /// The task.
        id: TaskId,
        /// The queue that was asked.
        queue: String,
    },
    /// The task ended without success: its final state is not `Done`.
    #[error("task {id} is {status}")]
    TaskFailed {
        /// The task.
        id: TaskId,
        /// Its final status.
        status: Box<RecordStatus>,
    },
    /// The task did not finish in time.
    #[error("task {id} did not finish in time; its last state was {status}")]
    TaskTimedOut {
        /// The task.
        id: TaskId,
        /// Its status at the timeout.
        status: Box<RecordStatus>,
    },
}

impl QueueError {
    /// Returns the error code if a broker refused the operation.
    #[must_use]
    pub const fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Call(CallError::Refused { error, .. })
            | Self::Refused(error)
            | Self::Admin(AdminError::Refused { error, .. })
            | Self::Send(SendError::Topic { error, .. })
            | Self::Produce(ProduceError::Refused { error, .. }) => error.code,
            Self::Unknown { .. } => Some(ErrorCode::GroupIdNotFound),
            _ => None,
        }
    }

    /// Checks whether the same operation may succeed later. The client has already retried within its request timeout.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Call(error) => error.is_retriable(),
            Self::Admin(error) => error.is_retriable(),
            Self::Send(error) => error.is_retriable(),
            Self::Produce(error) => error.is_retriable(),
            Self::TaskTimedOut { .. } => true,
            Self::Unknown { .. }
            | Self::Topic { .. }
            | Self::Refused(_)
            | Self::Producer(_)
            | Self::UnknownOffset { .. }
            | Self::NoDeadLetters { .. }
            | Self::NoCommittedOffsets { .. }
            | Self::NothingUnroutable { .. }
            | Self::DelayTooLong { .. }
            | Self::DelayBeyondRetention { .. }
            | Self::DelayBeyondTtl { .. }
            | Self::ExpiredWhenDue
            | Self::InvalidHeader { .. }
            | Self::Unconfirmed { .. }
            | Self::InvalidRate
            | Self::ForeignTask { .. }
            | Self::TaskFailed { .. } => false,
        }
    }
}

/// Formats a duration in the largest unit of which it has at least two.
fn rounded(time: Duration) -> String {
    let seconds = time.as_secs_f64();
    let units = [(86_400.0, "days"), (3_600.0, "hours"), (60.0, "minutes")];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds >= 2.0 * size).unwrap_or((1.0, "s"));
    format!("{} {unit}", (seconds / size * 10.0).round() / 10.0)
}

/// Settling a record (for example accepting or rejecting it) failed, or its effect is unknown. The queue may deliver
/// the record again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum SettleError {
    /// The broker refused the outcome, most likely because the lock of the record has expired.
    #[error("{0}")]
    Refused(BrokerError),
    /// The consumer was closed before a broker answered.
    #[error("the queue consumer is closed; the queue may deliver the record again")]
    Closed,
    /// The result exceeds the size limit and was not sent. The record is reported as a failed attempt instead, with
    /// this error as the reason.
    #[error("the result has {bytes} bytes, the maximum is {max}; store it elsewhere and return a reference")]
    ResultTooLarge {
        /// The size of the result.
        bytes: usize,
        /// The maximum size.
        max: usize,
    },
    /// The requested retry delay exceeds the limit. The record is reported as a failed attempt with this error as the
    /// reason, and is retried after the queue's usual backoff.
    #[error("the delay of the retry is {} s, the maximum is {} s", .delay.as_secs(), .max.as_secs())]
    DelayTooLong {
        /// The requested delay.
        delay: Duration,
        /// The maximum delay.
        max: Duration,
    },
}
