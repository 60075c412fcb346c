//! Decides which unsettled records must leave the queue, because retention has deleted them or waits to do so.

use std::time::Duration;

use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::metadata::QueuePolicy;
use tidelog_raft::queues::RecordPhase;

use super::changes::PendingChanges;
use super::records::RecordTable;
use crate::queues::record::{delay_max, millis};

/// Eviction pauses while this many updates and dead letters, taken together, are waiting to be written.
const EVICTING_MAX: usize = 1024;

/// What one periodic retention check asks the dispatcher to remove.
#[derive(Clone, Copy, Debug, Default)]
pub struct CleanUp {
    /// Unsettled records below this offset become dead letters.
    pub(crate) evict_below: Offset,
    /// Whether the queue counts as abandoned. If so, unread records below `evict_below` are skipped and counted as
    /// missed, instead of being dead-lettered.
    pub(crate) is_abandoned: bool,
    /// A task result has expired if its log entry lies before this index.
    pub(crate) results_before: RaftIndex,
    pub(crate) high_watermark: Offset,
    /// Whether the queue's delivery state has reached its size limit.
    pub(crate) is_full: bool,
}

/// What a dispatcher knows about the retention of its partition.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The topic's `retention_ms`, if retention deletes its records.
    time: Option<Duration>,
    log_start: Offset,
    /// Retention is waiting to delete the records below this offset. The unsettled ones must be dead-lettered first.
    evict_below: Offset,
}

impl Retention {
    pub(super) const fn set_time(&mut self, time: Option<Duration>) {
        self.time = time;
    }

    pub(super) const fn set_log_start(&mut self, log_start: Offset) {
        self.log_start = log_start;
    }

    pub(super) const fn set_evict_below(&mut self, offset: Offset) {
        self.evict_below = offset;
    }

    pub(super) const fn log_start(&self) -> Offset {
        self.log_start
    }

    pub(super) fn has_deleted(&self, offset: Offset) -> bool {
        offset < self.log_start
    }

    /// Checks whether retention waits for the queue to give up a record.
    pub(super) fn demands(&self, offset: Offset) -> bool {
        offset < self.evict_below
    }

    /// Checks whether a record would be deleted before a delay of this length ends.
    pub(super) fn ends_before(&self, delay_ms: i64, policy: &QueuePolicy) -> bool {
        delay_ms > millis(delay_max(self.time, policy))
    }

    /// Returns the next records to evict. Leaves out those that a member or a transaction holds, and dead ones, which
    /// are leaving already.
    pub(super) fn evictable(&self, records: &RecordTable, changes: &PendingChanges) -> Vec<Offset> {
        let end = self.log_start.max(self.evict_below);
        if end == Offset::ZERO || changes.has_seek() {
            return Vec::new();
        }

        let tracked = records.tracked().range(..end).filter(|(_, record)| {
            let phase = record.state.phase;
            !record.is_pending
                && matches!(phase, RecordPhase::Available | RecordPhase::Waiting { .. } | RecordPhase::Blocking)
        });
        let offsets = tracked.map(|(offset, _)| *offset).chain(records.parked_below(end));
        offsets.take(eviction_room(records, changes)).collect()
    }
}

/// Returns how many records may be evicted at once, for retention or for the length limit.
pub(super) fn eviction_room(records: &RecordTable, changes: &PendingChanges) -> usize {
    EVICTING_MAX.saturating_sub(changes.len() + records.dead_offsets().len())
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::queues::dispatcher::Holder;
    use crate::queues::dispatcher::tests::leader::{at, policy, start, table};

    #[test]
    fn eviction_spares_held_records_and_waits_for_a_seek() {
        let mut records = table(&[1; 4]);
        records.acquire(at(1), &Holder::new("a", "test", false, false), &policy(""), start(), |_| 1).unwrap();
        let mut changes = PendingChanges::new(at(0));
        let mut retention = Retention::default();
        retention.set_log_start(at(1));
        retention.set_evict_below(at(3));
        assert_eq!(retention.evictable(&records, &changes), [at(0), at(2)]);

        changes.request_seek(at(0));
        assert_eq!(retention.evictable(&records, &changes), []);
    }
}
