//! Changes to the delivery state of a queue, as the leader proposes them.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_proto::ids::{Offset, PartitionId, ProducerId, RaftIndex};

use super::{FailureCause, OffsetMap, Runs, UnsettledRecord};

/// The number of a queue. Issued by the metadata group, and never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueNumber(u32);

impl QueueNumber {
    /// Creates a queue number.
    #[must_use]
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// Returns the number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for QueueNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A change to one queue in one partition. Lists the new state of each record, so replicas apply it without decisions
/// of their own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueChange {
    /// The queue.
    pub queue: QueueNumber,
    /// The version of the state on which the change was decided. A state with another version ignores the change.
    pub version: u64,
    /// The queue is deleted: its state is removed, and the rest of the change is ignored.
    pub is_deleted: bool,
    /// Moves the queue, before the rest of the change is applied.
    pub seek: Option<Seek>,
    /// The new frontier, if it is higher. The records that it passes are settled, unless the state lists them.
    pub frontier: Offset,
    /// Settled records without an ending.
    pub settled: Runs,
    /// Unsettled records with their new state.
    pub unsettled: Vec<RecordRun>,
    /// Records that wait for their time, each with a [`Delay`](super::Delay).
    pub delayed: OffsetMap,
    /// Records that wait for their key, each with its [`RecordOrder`](super::RecordOrder).
    pub blocked: OffsetMap,
    /// Settled records, each with its [`Ending`](super::Ending).
    pub endings: OffsetMap,
    /// Failures of records in `unsettled`, ordered by offset. Only the log keeps them.
    pub failures: Vec<Failure>,
    /// Results of accepted records. Only the log keeps them.
    pub results: Vec<TaskResult>,
    /// The message IDs of the records that the frontier passes, ordered by offset.
    pub message_ids: Vec<MessageId>,
    /// History to remove.
    pub forget: Option<Forget>,
    /// Raises [`QueueState::lock_blocks`](super::QueueState::lock_blocks).
    pub lock_blocks: u64,
    /// Sets or replaces the writer of dead letters.
    pub dead_letter_writer: Option<DeadLetterWriter>,
    /// The number of accepted records in this change.
    pub accepted: u64,
    /// The number of records that retention deleted before the queue read them.
    pub missed: u64,
}

/// Consecutive records in the same state. Their lock IDs are consecutive, or all 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRun {
    /// The first offset.
    pub start: Offset,
    /// The number of records.
    pub count: u64,
    /// The state of the first record.
    pub first: UnsettledRecord,
}

/// A failure of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The record.
    pub offset: Offset,
    /// The number of failed attempts so far.
    pub attempts: u32,
    /// The cause.
    pub cause: FailureCause,
    /// The member that processed the record.
    pub member: Option<Arc<str>>,
    /// The reason, for people.
    pub reason: Option<Arc<str>>,
    /// The log entry with the previous failure of the record.
    pub previous: Option<RaftIndex>,
}

/// The result of an accepted record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskResult {
    /// The record.
    pub offset: Offset,
    /// The result.
    pub value: Bytes,
}

/// The first record with a message ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageId {
    /// The record.
    pub offset: Offset,
    /// When it was appended, in milliseconds since 1970.
    pub append_ms: i64,
    /// A hash of the ID.
    pub hash: u128,
}

/// The history that a queue no longer keeps. All bounds are exclusive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Forget {
    /// The endings of records below this offset.
    pub endings_below: Offset,
    /// The results of records below this offset.
    pub results_below: Offset,
    /// The results in log entries before this one.
    pub results_before: RaftIndex,
    /// The message IDs of records below this offset.
    pub ids_below: Offset,
}

/// Moves a queue: records below the offset are settled, and all others are new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seek {
    /// The new frontier.
    pub offset: Offset,
    /// Locks up to this one become invalid.
    pub last_lock: u64,
}

/// The idempotent producer that writes the dead letters of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetterWriter {
    /// The producer.
    pub producer: ProducerId,
    /// The partition of the dead-letter topic. Fixed for a producer, because only that partition detects duplicates.
    pub partition: PartitionId,
}

impl QueueChange {
    /// Creates the change that removes the state of a deleted queue.
    #[must_use]
    pub fn deletion(queue: QueueNumber) -> Self {
        Self { queue, is_deleted: true, ..Self::default() }
    }
}

impl RecordRun {
    /// Groups records into runs. The records must be ordered by offset.
    pub fn group(records: impl IntoIterator<Item = (Offset, UnsettledRecord)>) -> Vec<Self> {
        let mut runs: Vec<Self> = Vec::new();
        for (offset, record) in records {
            match runs.last_mut() {
                Some(last) if last.nth(last.count) == (offset, record) => last.count += 1,
                _ => runs.push(Self { start: offset, count: 1, first: record }),
            }
        }
        runs
    }

    /// Lists the records.
    pub fn records(&self) -> impl Iterator<Item = (Offset, UnsettledRecord)> {
        (0..self.count).map(|place| self.nth(place))
    }

    fn nth(&self, place: u64) -> (Offset, UnsettledRecord) {
        let lock_id = if self.first.lock_id == 0 { 0 } else { self.first.lock_id.wrapping_add(place) };
        (self.start + place, UnsettledRecord { lock_id, ..self.first })
    }
}
