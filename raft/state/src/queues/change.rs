//! Changes to the delivery state of a queue, as the leader proposes them.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_proto::ids::{Offset, PartitionId, ProducerId, RaftIndex};

use super::{FailureCause, OffsetMap, Runs, UnsettledRecord};

/// The numeric ID of a queue. The metadata group issues it, and never reuses it.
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

/// A change to one queue in one partition. It lists the new state of each affected record, so replicas can apply it
/// without deciding anything themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueChange {
    /// The queue.
    pub queue: QueueNumber,
    /// The version of the queue's state that the leader based this change on. If the state has a different version when
    /// the change is applied, the change is ignored.
    pub version: u64,
    /// Whether the queue was deleted. If so, its state is removed and the other fields of the change are ignored.
    pub is_deleted: bool,
    /// Repositions the queue to another offset. This is applied before the rest of the change.
    pub seek: Option<Seek>,
    /// Advances the frontier, the offset at which new records begin. A lower value than the current one is ignored.
    /// Records below the frontier count as settled unless the state lists them as unsettled.
    pub frontier: Offset,
    /// Records that are now settled, and whose outcome (`Ending`) need not be kept. Their state is removed.
    pub settled: Runs,
    /// Unsettled records with their new state.
    pub unsettled: Vec<RecordRun>,
    /// Records that are not due for delivery yet, each with its [`Delay`](super::Delay).
    pub delayed: OffsetMap,
    /// Records that wait for another record with the same key to be settled, each with its
    /// [`RecordOrder`](super::RecordOrder).
    pub blocked: OffsetMap,
    /// Settled records, each with an [`Ending`](super::Ending) that says how it was settled.
    pub endings: OffsetMap,
    /// The failed deliveries, ordered by offset. Each belongs to a record in `unsettled`. The details stay in the log
    /// entry, and the state keeps only that entry's index.
    pub failures: Vec<Failure>,
    /// Results that consumers attached to accepted records. The values stay in the log entry, and the state keeps only
    /// that entry's index.
    pub results: Vec<TaskResult>,
    /// Message IDs to remember for deduplication, ordered by offset. They belong to the records between the old and the
    /// new `frontier`.
    pub message_ids: Vec<MessageId>,
    /// Which old outcomes, results and message IDs to drop from the state.
    pub forget: Option<Forget>,
    /// The new value of [`QueueState::lock_blocks`](super::QueueState::lock_blocks), which reserves lock IDs. Ignored
    /// unless it is higher than the current value.
    pub lock_blocks: u64,
    /// If set, the producer that writes dead letters from now on.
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

/// A failed attempt to deliver or process a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The offset of the record.
    pub offset: Offset,
    /// The number of failed attempts so far.
    pub attempts: u32,
    /// The cause.
    pub cause: FailureCause,
    /// The member that processed the record.
    pub member: Option<Arc<str>>,
    /// A human-readable reason for the failure.
    pub reason: Option<Arc<str>>,
    /// The index of the log entry that describes this record's previous failure.
    pub previous: Option<RaftIndex>,
}

/// The result that a consumer attached to a record when accepting it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskResult {
    /// The offset of the record.
    pub offset: Offset,
    /// The result.
    pub value: Bytes,
}

/// A message ID and the first record that carried it, kept to detect duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageId {
    /// The offset of the record.
    pub offset: Offset,
    /// When the record was appended, in milliseconds since 1970.
    pub append_ms: i64,
    /// A hash of the ID.
    pub hash: u128,
}

/// Selects the history to drop from a queue's state. All bounds are exclusive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Forget {
    /// Drops the stored outcomes (`Ending`) of records below this offset.
    pub endings_below: Offset,
    /// Drops the results of records below this offset.
    pub results_below: Offset,
    /// Drops the results that are stored in log entries below this Raft index.
    pub results_before: RaftIndex,
    /// Drops the message IDs of records below this offset.
    pub ids_below: Offset,
}

/// Repositions a queue. Records below the offset then count as settled, and all others as not yet delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seek {
    /// The offset from which the queue delivers next.
    pub offset: Offset,
    /// The highest lock ID that the seek invalidates. All lower IDs become invalid too.
    pub last_lock: u64,
}

/// The idempotent producer that writes the dead letters of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetterWriter {
    /// The producer.
    pub producer: ProducerId,
    /// The partition of the dead-letter topic to write to. It never changes for a producer, because a retry sent to
    /// another partition would not be detected as a duplicate.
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
