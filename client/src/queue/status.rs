//! Identifies a record of a queue, and describes its delivery state.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use tidelog_proto::api::{FieldError, v1};

/// Identifies a record of a queue. Any client can use the ID to look up the record. Its text form is
/// `QUEUE/PARTITION/OFFSET`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct TaskId {
    /// The name of the queue.
    pub queue: String,
    /// The partition of the record.
    pub partition: u32,
    /// The offset of the record.
    pub offset: u64,
}

/// The error for a string that cannot be parsed as a [`TaskId`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a task ID; expected QUEUE/PARTITION/OFFSET, such as emails/3/1842")]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct TaskIdError {
    /// The invalid text.
    pub text: String,
}

/// The status and the result of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct TaskStatus {
    /// The status.
    pub status: RecordStatus,
    /// The task's result once it is done. `None` if it stored no result, or if `result_retention_ms` has passed.
    pub result: Option<Bytes>,
}

/// What a queue knows about a record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct RecordStatus {
    /// The state.
    pub state: RecordState,
    /// How many attempts have failed. Applies to unsettled and dead records.
    pub attempts: u32,
    /// The member that is processing the record.
    pub member_id: Option<String>,
    /// How long the member in `member_id` has held the record, in milliseconds.
    pub held_ms: Option<u64>,
    /// When the delay or the backoff ends, in milliseconds since the Unix epoch.
    pub due_ms: Option<i64>,
    /// Why the last attempt failed (such as `timeout`), or why the record was dropped (such as `duplicate`).
    pub cause: Option<String>,
    /// A human-readable description of the last failure.
    pub reason: Option<String>,
    /// How many later records with the same key are waiting for this one.
    pub blocks: u64,
}

/// The delivery state of a record in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum RecordState {
    /// The record is ready to be delivered to a consumer.
    Available,
    /// The record is waiting for its delivery time.
    Delayed,
    /// The record waits until an earlier record with the same key is settled.
    Blocked,
    /// A consumer holds the record's lock and is processing it.
    Acquired,
    /// The record is waiting to be retried.
    Backoff,
    /// Accepted by a member, or settled by an operator.
    Done,
    /// The queue has given up on the record, and copies it to the dead-letter topic if there is one.
    Dead,
    /// Cancelled.
    Cancelled,
    /// Dropped without a dead letter.
    Dropped,
    /// The record is not meant for this queue, for example because it does not match the queue's filter.
    Skipped,
    /// The record counts as settled, but the queue does not know its outcome. Either the record is too old, or it
    /// precedes the queue's start offset or the target of a seek.
    Forgotten,
}

impl RecordState {
    /// All states.
    pub const ALL: [Self; 11] = [
        Self::Available,
        Self::Delayed,
        Self::Blocked,
        Self::Acquired,
        Self::Backoff,
        Self::Done,
        Self::Dead,
        Self::Cancelled,
        Self::Dropped,
        Self::Skipped,
        Self::Forgotten,
    ];

    /// Returns the name in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.forms().0
    }

    /// Returns the state with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }

    /// Checks whether this state is final: the queue does not deliver the record again unless it is explicitly reset.
    #[must_use]
    pub const fn is_final(self) -> bool {
        !matches!(self, Self::Available | Self::Delayed | Self::Blocked | Self::Acquired | Self::Backoff)
    }

    /// Returns the protobuf enum value of this state.
    pub(super) fn number(self) -> i32 {
        self.forms().1.into()
    }

    const fn forms(self) -> (&'static str, v1::RecordState) {
        match self {
            Self::Available => ("available", v1::RecordState::Available),
            Self::Delayed => ("delayed", v1::RecordState::Delayed),
            Self::Blocked => ("blocked", v1::RecordState::Blocked),
            Self::Acquired => ("acquired", v1::RecordState::Acquired),
            Self::Backoff => ("backoff", v1::RecordState::Backoff),
            Self::Done => ("done", v1::RecordState::Done),
            Self::Dead => ("dead", v1::RecordState::Dead),
            Self::Cancelled => ("cancelled", v1::RecordState::Cancelled),
            Self::Dropped => ("dropped", v1::RecordState::Dropped),
            Self::Skipped => ("skipped", v1::RecordState::Skipped),
            Self::Forgotten => ("forgotten", v1::RecordState::Forgotten),
        }
    }
}

impl fmt::Display for RecordState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl RecordStatus {
    pub(super) fn read(status: Option<v1::RecordStatus>) -> Result<Self, FieldError> {
        let v1::RecordStatus { state, attempts, member_id, held_ms, due_ms, cause, reason, blocks } =
            status.unwrap_or_default();
        let state = RecordState::ALL.into_iter().find(|known| known.number() == state);
        let state = state.ok_or(FieldError::Missing { field: "status.state" })?;
        Ok(Self { state, attempts, member_id, held_ms, due_ms, cause, reason, blocks })
    }
}

impl fmt::Display for RecordStatus {
    /// Writes the state and the last failure, such as `dead (rejected: no such user)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.cause, self.reason.as_deref()) {
            (None, _) => write!(f, "{}", self.state),
            (Some(cause), None | Some("")) => write!(f, "{} ({cause})", self.state),
            (Some(cause), Some(reason)) => write!(f, "{} ({cause}: {reason})", self.state),
        }
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.queue, self.partition, self.offset)
    }
}

impl FromStr for TaskId {
    type Err = TaskIdError;

    fn from_str(text: &str) -> Result<Self, TaskIdError> {
        let parse = || {
            let (queue, rest) = text.split_once('/').filter(|(queue, _)| !queue.is_empty())?;
            let (partition, offset) = rest.split_once('/')?;
            Some(Self { queue: queue.to_owned(), partition: partition.parse().ok()?, offset: offset.parse().ok()? })
        };
        parse().ok_or_else(|| TaskIdError { text: text.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_id_has_exactly_three_parts() {
        assert_eq!("emails/3/1842".parse::<TaskId>().unwrap().to_string(), "emails/3/1842");
        for text in ["", "emails", "emails/3", "/3/1", "emails/3/1/2", "emails/-1/2", "emails/3/x"] {
            assert_eq!(text.parse::<TaskId>(), Err(TaskIdError { text: text.to_owned() }));
        }
    }
}
