//! Deduplication: the message IDs of recent records.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::MessageId;

/// Maximum number of message IDs kept for deduplication. Beyond it, the oldest IDs are forgotten before the
/// deduplication window ends.
const IDS_MAX: usize = 100_000;

#[derive(Clone, Debug, Default)]
pub(super) struct MessageIds {
    /// The message IDs of recent records, ordered by offset.
    recent: VecDeque<MessageId>,
    by_hash: BTreeMap<u128, Offset>,
    /// How many IDs at the front of `recent` have expired and no longer detect duplicates. They are removed only by a
    /// commit that includes all pending decisions, because one of those may drop a duplicate.
    forgotten: usize,
}

impl MessageIds {
    pub(super) fn len(&self) -> usize {
        self.recent.len()
    }

    /// Registers a record's message ID. If an earlier record within the last `window_ms` has the same ID, registers
    /// nothing and returns the earlier record's offset.
    pub(super) fn add(&mut self, id: MessageId, window_ms: i64) -> Option<Offset> {
        self.forget_before(id.append_ms.saturating_sub(window_ms));
        let first = self.by_hash.get(&id.hash).copied();
        if first.is_none() {
            self.by_hash.insert(id.hash, id.offset);
            self.recent.push_back(id);
        }
        first
    }

    /// Returns the registered message ID with this hash.
    pub(super) fn find(&self, hash: u128) -> Option<MessageId> {
        let place = self.recent.binary_search_by_key(self.by_hash.get(&hash)?, |id| id.offset).ok()?;
        self.recent.get(place).copied()
    }

    /// Forgets the IDs of records appended before `time_ms`. Also forgets the oldest IDs in excess of `IDS_MAX`.
    pub(super) fn forget_before(&mut self, time_ms: i64) {
        self.forget(time_ms, IDS_MAX);
    }

    /// Forgets the oldest tenth of the IDs.
    pub(super) fn forget_oldest(&mut self) {
        self.forget(i64::MIN, self.len() * 9 / 10);
    }

    fn forget(&mut self, time_ms: i64, kept_max: usize) {
        while let Some(id) = self.recent.get(self.forgotten)
            && (id.append_ms < time_ms || self.len() - self.forgotten > kept_max)
        {
            if self.by_hash.get(&id.hash) == Some(&id.offset) {
                self.by_hash.remove(&id.hash);
            }
            self.forgotten += 1;
        }
    }

    pub(super) fn has_forgotten(&self) -> bool {
        self.forgotten > 0
    }

    /// Removes the expired message IDs. Returns the offset that follows the newest removed ID, or 0 if none was
    /// removed.
    pub(super) fn remove_forgotten(&mut self) -> Offset {
        let last = self.recent.drain(..std::mem::take(&mut self.forgotten)).next_back();
        self.recent.shrink_to(2 * self.recent.len().next_power_of_two());
        last.map_or(Offset::ZERO, |id| id.offset.next())
    }

    /// Lists the message IDs of the records in `range`.
    pub(super) fn within(&self, range: Range<Offset>) -> Vec<MessageId> {
        let first = self.recent.partition_point(|id| id.offset < range.start);
        self.recent.range(first..).take_while(|id| id.offset < range.end).copied().collect()
    }
}

impl FromIterator<MessageId> for MessageIds {
    fn from_iter<I: IntoIterator<Item = MessageId>>(ids: I) -> Self {
        let recent: VecDeque<MessageId> = ids.into_iter().collect();
        Self { by_hash: recent.iter().map(|id| (id.hash, id.offset)).collect(), recent, forgotten: 0 }
    }
}
