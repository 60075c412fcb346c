//! The progress of a replay.

use tidelog_client::{ConsumedRecord, Offset};
use tidelog_records::totals::Totals;

/// The progress of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplayState {
    /// A string that describes the replay's source, range and target. Resuming from this state requires the same
    /// string.
    pub identity: String,
    /// If the range is bounded by times, the filter that selects its records by timestamp.
    pub filter: Option<String>,
    /// The length of the target file; 0 for other targets.
    pub bytes: u64,
    /// The id of the target topic; `None` for other targets, and in a state of release 0.4 or earlier.
    pub target_id: Option<String>,
    /// The totals of the records replayed so far.
    pub totals: Totals,
    /// The partitions to replay, in ascending order.
    pub partitions: Vec<PartitionState>,
    /// Whether this state was loaded from the state file of an earlier run.
    pub is_resumed: bool,
}

/// The progress of a replay in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionState {
    /// The number of the partition.
    pub partition: u32,
    /// The next offset to replay.
    pub next: Offset,
    /// The end of the range (exclusive).
    pub end: Offset,
    /// The log end offset of the target partition when the state was saved. `None` unless the target is a topic with
    /// the same partition count.
    pub copied: Option<Offset>,
}

impl ReplayState {
    /// Adds a replayed record to the totals, and moves its partition's position past it.
    pub(super) fn advance(&mut self, record: &ConsumedRecord) {
        self.totals.add(record);
        self.pass(record);
    }

    /// Moves a partition's position past a record.
    pub(super) fn pass(&mut self, record: &ConsumedRecord) {
        if let Ok(at) = self.partitions.binary_search_by_key(&record.partition.get(), |state| state.partition) {
            self.partitions[at].next = record.offset.next();
        }
    }

    /// Returns how many offsets remain to be replayed.
    pub(crate) fn left(&self) -> u64 {
        self.partitions.iter().map(|state| state.end.get().saturating_sub(state.next.get())).sum()
    }
}
