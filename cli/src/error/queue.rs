//! Errors of `tidelog queue`.

use tidelog_client::{AdminError, CallError, ErrorCode, QueueError, TaskId};

use crate::terminal::{Counted, next_step};

/// The gRPC status that a broker returns for queue requests if it is too old to support queues.
pub(crate) const UNIMPLEMENTED: i32 = 12;

/// A queue command could not do its work, although the brokers answered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueueCommandError {
    #[error("queue {queue} has no dead letter {record}; to list them, run: tidelog queue dlq {queue}")]
    NoDeadLetter { queue: String, record: String },
    #[error(
        "{} not redriven; one that has neither a value nor an original record needs: tidelog queue dlq {queue} edit",
        Counted(*.count, "dead letter was", "dead letters were")
    )]
    NotRedriven { queue: String, count: u64 },
    #[error("{name} is a queue, not a consumer group; run: tidelog queue {verb} {name}")]
    NotAGroup { name: String, verb: &'static str },
    #[error("the editor {editor:?} failed; the dead letter is unchanged")]
    Editor { editor: String },
    #[error("the value is unchanged or empty, so the dead letter is not redriven")]
    NotEdited,
    /// The awaited task ended without success. `status` describes its final state.
    #[error("{status}")]
    TaskFailed { status: String },
    #[error("timed out: {status}; to keep waiting, run: tidelog queue status {id} --wait")]
    TaskTimedOut { id: TaskId, status: String },
    #[error("{} already ended and cannot be cancelled", Counted(*.count, "task has", "tasks have"))]
    NotCancelled { count: u64 },
    /// A broker before 0.3.0 does not follow a duplicate to its original.
    #[error("nothing was cancelled: {status}; if the task is a duplicate, cancel the first one with its message ID")]
    CancelIgnored { status: String },
    #[error("partition {partition} has no leader; to find missing brokers, run: tidelog cluster health")]
    NoLeader { partition: u32 },
    #[error("cannot start sh, which --exec needs: {0}")]
    NoShell(std::io::Error),
    #[error("cannot run the command of --exec ({reason}); its record is released")]
    NotRun { reason: String },
}

/// Formats a queue error from the client library, followed by advice on how to fix it.
pub(super) fn queue_message(error: &QueueError) -> String {
    let step = match (error, error.code()) {
        (QueueError::Unknown { name }, _) => {
            return format!(
                "there is no queue {name}; to create it, run: tidelog queue create {name} --topic TOPIC; to list all \
                 queues, run: tidelog queue list"
            );
        }
        (QueueError::Call(CallError::Status { address, grpc_status: UNIMPLEMENTED, .. }), _) => {
            return format!("broker {address} has no queues; upgrade all brokers, then run: tidelog cluster upgrade");
        }
        (
            QueueError::Call(CallError::Unreachable { .. })
            | QueueError::Admin(AdminError::Call(CallError::Unreachable { .. })),
            _,
        ) => next_step(ErrorCode::RequestTimedOut),
        (QueueError::Admin(_), code) => code.and_then(next_step),
        // Add no advice: the broker's message for a missing queue already has some.
        (_, Some(ErrorCode::GroupIdNotFound)) => None,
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
