//! The errors of requests to the cluster, with their remedies.

mod next_step;
mod resume;

use tidelog_client::{
    AdminError, CallError, ConsumeError, ConsumerConfigError, ErrorCode, ExtendedErrorCode, QueueError, Subject,
};

use self::next_step::next_step;
pub use self::resume::Resume;
use super::unix_time::TimeAsOffset;

/// A request to the cluster has failed. The message names the next step.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// A request about topics, groups or brokers has failed.
    #[error("{0}{hint}", hint = admin_hint(.0))]
    Admin(AdminError),
    /// A request about a queue has failed.
    #[error("{}", queue_message(.0))]
    Queue(#[from] QueueError),
    /// A consumer cannot start.
    #[error(transparent)]
    ConsumerConfig(#[from] ConsumerConfigError),
    /// A topic cannot be read.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    /// The topic does not exist.
    #[error(
        "there is no topic {0}; to create it, run: tidelog topic create {0}; to list all topics, run: tidelog topic \
         list"
    )]
    UnknownTopic(String),
    /// The topic has no such partition.
    #[error("topic {topic} has no partition {partition}; its partition count is {partition_count}")]
    UnknownPartition {
        /// The name of the topic.
        topic: String,
        /// The requested partition.
        partition: u32,
        /// The number of partitions that the topic has.
        partition_count: usize,
    },
    /// A time was given as an offset.
    #[error("{0}; for a time, write @{number}", number = .0.number)]
    TimeAsOffset(#[from] TimeAsOffset),
    /// This partition of a queue has no leader.
    #[error("partition {0} has no leader; to find missing brokers, run: tidelog cluster health")]
    NoLeader(u32),
}

impl From<AdminError> for RequestError {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Refused { subject: Subject::Topic(topic), error }
                if error.code == Some(ErrorCode::UnknownTopicOrPartition) =>
            {
                Self::UnknownTopic(topic.to_string())
            }
            error => Self::Admin(error),
        }
    }
}

fn admin_hint(error: &AdminError) -> String {
    if let AdminError::Call(CallError::Status { grpc_status: UNIMPLEMENTED, .. }) = error {
        return format!("; {UPGRADE}");
    }
    let AdminError::Refused { subject, error } = error else { return String::new() };
    if error.extended_code() == Some(ExtendedErrorCode::TransactionalIdNotFound) {
        return "; to list all ids, run: tidelog transaction list".to_owned();
    }
    if let (Subject::Partition(topic, _), Some(ErrorCode::UnknownTopicOrPartition)) = (subject, error.code) {
        return format!("; to list its partitions, run: tidelog topic describe {topic}");
    }
    error.code.and_then(next_step).map_or_else(String::new, |step| format!("; {step}"))
}

/// The gRPC status that a broker returns for a request that it is too old to know.
const UNIMPLEMENTED: i32 = 12;

/// Follows the advice of that status, which is to check that the address is a broker's.
const UPGRADE: &str = "if it is, upgrade all brokers, then run: tidelog cluster upgrade";

/// Formats a queue error from the client library, followed by advice on how to fix it.
fn queue_message(error: &QueueError) -> String {
    let step = match (error, error.code()) {
        (QueueError::Unknown { name }, _) => {
            return format!(
                "there is no queue {name}; to create it, run: tidelog queue create {name} --topic TOPIC; to list all \
                 queues, run: tidelog queue list"
            );
        }
        (QueueError::Call(CallError::Status { grpc_status: UNIMPLEMENTED, .. }), _) => Some(UPGRADE),
        (
            QueueError::Call(CallError::Unreachable { .. })
            | QueueError::Admin(AdminError::Call(CallError::Unreachable { .. })),
            _,
        ) => next_step(ErrorCode::RequestTimedOut),
        (QueueError::Admin(_), code) => code.and_then(next_step),
        // Add no advice: the broker's message for a missing or busy queue already has some.
        (_, Some(ErrorCode::GroupIdNotFound | ErrorCode::NonEmptyGroup)) => None,
        (_, Some(ErrorCode::OffsetOutOfRange | ErrorCode::UnknownTopicOrPartition)) => {
            Some("to list the tasks of a queue, run: tidelog queue records QUEUE")
        }
        // Add no advice: the standard advice for these codes is about topics, groups and brokers, not queues.
        (_, Some(ErrorCode::InvalidConfig | ErrorCode::UnsupportedVersion | ErrorCode::UnknownTopicId)) => None,
        (_, code) => code.and_then(next_step),
    };
    let message = match error {
        // Leave the broker's address out of the message, because any other broker would reject the request too.
        QueueError::Call(CallError::Refused { error: cause, .. }) if !error.is_retriable() => cause.to_string(),
        error => error.to_string(),
    };
    step.iter().fold(message, |message, step| format!("{message}; {step}"))
}
