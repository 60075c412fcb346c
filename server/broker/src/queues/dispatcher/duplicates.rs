//! Relates a duplicate to its original: the first record with its message ID.

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{Ending, UnsettledRecord};

use super::Dispatcher;

impl Dispatcher {
    /// If the record at `offset` was dropped as a duplicate, returns the offset of the original.
    pub(crate) fn original(&self, offset: Offset) -> Option<Offset> {
        let Ending::Duplicate { distance } = self.committed.ending(offset)? else { return None };
        offset.get().checked_sub(distance).map(Offset::new).filter(|original| *original < offset)
    }

    /// Returns the record that the queue has read with this message ID, if it was appended at or after `since_ms`.
    pub(crate) fn first_with_id(&self, hash: u128, since_ms: i64) -> Option<Offset> {
        self.message_ids.find(hash).filter(|id| id.append_ms >= since_ms).map(|id| id.offset)
    }

    /// Checks whether a record is still unread, and no member or operator has referred to it.
    pub(crate) fn is_untouched(&self, offset: Offset) -> bool {
        let has_state = self.records.contains_key(&offset) || self.is_parked(offset);
        offset >= self.position && !has_state && self.committed.ending(offset).is_none()
    }

    /// Drops a record as a duplicate before the queue reads it. Does nothing unless the record is untouched.
    pub(crate) fn drop_duplicate(&mut self, offset: Offset, original: Offset) {
        if self.is_untouched(offset) && original < offset && self.seek.is_none() {
            self.track(offset, UnsettledRecord::default());
            self.end(offset, Ending::Duplicate { distance: offset.get() - original.get() });
        }
    }
}
