//! Identifies a record of a queue, and describes its delivery state.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use tidelog_proto::api::{FieldError, v1};

/// Identifies a record of a queue in any client. Its text form is `QUEUE/PARTITION/OFFSET`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    /// The name of the queue.
    pub queue: String,
    /// The partition of the record.
    pub partition: u32,
    /// The offset of the record.
    pub offset: u64,
}

/// A text is not a [`TaskId`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a task ID; expected QUEUE/PARTITION/OFFSET, such as emails/3/1842")]
pub struct TaskIdError {
    /// The invalid text.
    pub text: String,
}

/// The status and the result of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskStatus {
    /// The status.
    pub status: RecordStatus,
    /// The result of a done task; `None` if it has none, or `result_retention_ms` has passed.
    pub result: Option<Bytes>,
}

/// What a queue knows about a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordStatus {
    /// The state.
    pub state: RecordState,
    /// The number of failed attempts of an unsettled or dead record.
    pub attempts: u32,
    /// The member that processes the record.
    pub member_id: Option<String>,
    /// How long that member has held the record.
    pub held_ms: Option<u64>,
    /// When the delay or the backoff ends, in milliseconds since the Unix epoch.
    pub due_ms: Option<i64>,
    /// The cause of the last failure, such as `timeout`, or of the drop, such as `duplicate`.
    pub cause: Option<String>,
    /// The reason of the last failure, for people.
    pub reason: Option<String>,
    /// The number of later records of the same key that wait for this one.
    pub blocks: u64,
}

/// The delivery state of a record in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordState {
    /// Waits for a member.
    Available,
    /// Waits for its delivery time.
    Delayed,
    /// Waits for an earlier record of its key.
    Blocked,
    /// A member processes it.
    Acquired,
    /// Waits for its next attempt.
    Backoff,
    /// Accepted by a member, or settled by an operator.
    Done,
    /// Not delivered again, and copied to the dead-letter topic if there is one.
    Dead,
    /// Cancelled.
    Cancelled,
    /// Dropped without a dead letter.
    Dropped,
    /// Not meant for this queue, for example because of its filter.
    Skipped,
    /// Settled in an unknown way: the record is too old, or before the start of the queue or of a seek.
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

    /// Checks whether the queue has finished with the record, unless it is reset.
    #[must_use]
    pub const fn is_final(self) -> bool {
        !matches!(self, Self::Available | Self::Delayed | Self::Blocked | Self::Acquired | Self::Backoff)
    }

    /// Returns the number in the network API.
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
