//! State for per-key ordering: which keys have a record in progress, and how many records wait for each key.

use std::collections::BTreeMap;

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{KeyHash, OffsetMap, RecordOrder};

/// The keys with unsettled records. All methods ignore records without a key.
#[derive(Debug, Default)]
pub(crate) struct Keys(BTreeMap<KeyHash, Key>);

#[derive(Debug)]
struct Key {
    /// The number of records with this key that are in progress. Normally one; a blocked record also counts while it is
    /// being cancelled or dead-lettered.
    active: u64,
    /// The number of records that wait for this key, including those not yet committed as blocked.
    blocked: u64,
    /// Where the search for the key's next blocked record starts. The key has no blocked record below this offset.
    blocked_from: Offset,
}

impl Keys {
    /// Checks whether the key has an unsettled record, in which case a new record with that key must wait.
    pub(crate) fn is_busy(&self, order: RecordOrder) -> bool {
        order.key().is_some_and(|key| self.0.contains_key(&key))
    }

    /// Checks whether a key has more than one unsettled record.
    pub(crate) fn is_shared(&self, order: RecordOrder) -> bool {
        order.key().and_then(|key| self.0.get(&key)).is_some_and(|key| key.active + key.blocked > 1)
    }

    /// Returns the number of blocked records of a key.
    pub(crate) fn blocked(&self, order: RecordOrder) -> u64 {
        order.key().and_then(|key| self.0.get(&key)).map_or(0, |key| key.blocked)
    }

    pub(super) fn activate(&mut self, order: RecordOrder) {
        self.change(order, |key| key.active += 1);
    }

    pub(super) fn deactivate(&mut self, order: RecordOrder) {
        self.change(order, |key| key.active -= 1);
    }

    pub(super) fn block(&mut self, order: RecordOrder, offset: Offset) {
        self.change(order, |key| {
            key.blocked += 1;
            key.blocked_from = key.blocked_from.min(offset);
        });
    }

    pub(super) fn unblock(&mut self, order: RecordOrder) {
        self.change(order, |key| key.blocked -= 1);
    }

    /// Returns the oldest record in `blocked` that has the key of `order`. Returns `None` while another record with
    /// that key is in progress.
    pub(super) fn next_blocked(&mut self, order: RecordOrder, blocked: &OffsetMap) -> Option<Offset> {
        let key = self.0.get_mut(&order.key()?).filter(|key| key.active == 0)?;
        let is_same = |(_, bits): &(Offset, u64)| RecordOrder::from_bits(*bits).key() == order.key();
        key.blocked_from = blocked.iter_from(key.blocked_from).find(is_same)?.0;
        Some(key.blocked_from)
    }

    /// Notes that the record at `offset` is now committed as blocked. A record reset by an operator can precede the
    /// key's other blocked records, so the next search may have to start earlier.
    pub(super) fn parked(&mut self, order: RecordOrder, offset: Offset) {
        self.change(order, |key| key.blocked_from = key.blocked_from.min(offset));
    }

    fn change(&mut self, order: RecordOrder, change: impl FnOnce(&mut Key)) {
        let Some(hash) = order.key() else { return };
        let key = self.0.entry(hash).or_insert(Key { active: 0, blocked: 0, blocked_from: Offset::MAX });
        change(key);
        if key.active == 0 && key.blocked == 0 {
            self.0.remove(&hash);
        }
    }
}
