//! The available records, in the order of their delivery.

use std::collections::BTreeSet;

use tidelog_proto::ids::Offset;
use tidelog_proto::queue::PRIORITY_MAX;

use super::Tracked;

/// One in this many deliveries takes the oldest record regardless of its priority, so that no record starves.
const OLDEST_EVERY: u64 = 8;

/// The available records of one priority, in delivery order: sorted by step, `Tracked::rank` and offset.
type Lane = BTreeSet<(u8, i64, Offset)>;

/// The records that are available for delivery, in one sorted set (lane) per priority.
#[derive(Debug, Default)]
pub(crate) struct AvailableRecords {
    lanes: [Lane; PRIORITY_MAX as usize + 1],
    deliveries: u64,
}

impl AvailableRecords {
    pub(crate) fn len(&self) -> usize {
        self.lanes.iter().map(Lane::len).sum()
    }

    pub(super) fn insert(&mut self, offset: Offset, record: &Tracked) {
        self.lanes[usize::from(record.state.order.priority())].insert((record.priority_step, record.rank, offset));
    }

    /// Returns whether the record was listed.
    pub(super) fn remove(&mut self, offset: Offset, record: &Tracked) -> bool {
        self.lanes[usize::from(record.state.order.priority())].remove(&(record.priority_step, record.rank, offset))
    }

    /// Returns the record to deliver next.
    pub(crate) fn next(&self) -> Option<Offset> {
        self.next_lane()?.first().map(|(.., offset)| *offset)
    }

    /// Lists the record to deliver next, followed by the other available records of the same priority.
    pub(crate) fn upcoming(&self) -> impl Iterator<Item = Offset> {
        self.next_lane().into_iter().flatten().map(|(.., offset)| *offset)
    }

    /// Counts towards the turn of the oldest record, which never comes if priorities are strict.
    pub(super) fn count_delivery(&mut self, is_strict: bool) {
        self.deliveries = if is_strict { 0 } else { self.deliveries + 1 };
    }

    fn next_lane(&self) -> Option<&Lane> {
        let mut used = self.lanes.iter().filter(|lane| !lane.is_empty());
        if (self.deliveries + 1).is_multiple_of(OLDEST_EVERY) {
            used.min_by_key(|lane| lane.first())
        } else {
            used.next_back()
        }
    }
}
