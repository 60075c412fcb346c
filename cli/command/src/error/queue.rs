//! Errors of `tidelog queue`.

use tidelog_client::TaskId;

use crate::views::text::Counted;

/// A queue command could not do its work, although the brokers answered.
#[derive(Debug, thiserror::Error)]
pub enum QueueCommandError {
    #[error(
        "nothing was changed: the filter selects {record} only because its value is not JSON; to leave such records \
         out, require the field, as in 'value.kind && value.kind != 1'"
    )]
    Unreadable { record: String },
    #[error("queue {queue} has no dead letter {record}; to list them, run: tidelog queue dlq {queue}")]
    NoDeadLetter { queue: String, record: String },
    #[error("dead letters of different records have the ID {record}; name one by its position: {positions}")]
    AmbiguousDeadLetter { record: String, positions: String },
    #[error(
        "{} not redriven; one without an original record needs a value, and in a compacted topic a key; run: tidelog \
         queue dlq {queue} edit",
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
    /// The task has not ended, and the broker has not changed it.
    #[error("nothing was cancelled: {status}; if the task is a duplicate, cancel the first one with its message ID")]
    CancelIgnored { status: String },
    #[error("cannot start sh, which --exec needs: {0}")]
    NoShell(std::io::Error),
    #[error("cannot run the command of --exec ({reason}); its record {outcome}")]
    NotRun { reason: String, outcome: &'static str },
}
