//! Finds the record that crashes members, without charging the other records that these members hold.
//!
//! If a member is lost or stops renewing, any of its records may be the cause, and it may not have started some of
//! them. So the records are released, and no attempt is counted. A record that was released this way several times is
//! *isolated* (`is_suspect` in the API). A partition delivers one isolated record at a time, and a further loss counts
//! against that record. A member that reports starts also runs one at a time, so the isolated records of other
//! partitions and brokers are not charged.
//!
//! Isolation is not replicated. A new leader starts again, and `RELEASES_FREE` bounds the repetitions.

use std::collections::BTreeSet;

use tidelog_proto::ids::Offset;

/// The isolated records that are due for delivery.
#[derive(Debug, Default)]
pub(super) struct IsolatedRecords {
    /// The one isolated record that is listed as available, or locked.
    current: Option<Offset>,
    /// The available isolated records that wait for `current`. Empty if there is no current one.
    waiting: BTreeSet<Offset>,
}

impl IsolatedRecords {
    /// Adds an isolated record that has become available. Returns `false` if it must wait for another one.
    pub(super) fn admit(&mut self, offset: Offset) -> bool {
        let is_current = *self.current.get_or_insert(offset) == offset;
        self.waiting.extend((!is_current).then_some(offset));
        is_current
    }

    pub(super) fn contains(&self, offset: Offset) -> bool {
        self.current == Some(offset) || self.is_waiting(offset)
    }

    pub(super) fn is_waiting(&self, offset: Offset) -> bool {
        self.waiting.contains(&offset)
    }

    /// Removes a record, if it is listed. Returns the isolated record that takes its turn.
    pub(super) fn remove(&mut self, offset: Offset) -> Option<Offset> {
        if self.current != Some(offset) {
            self.waiting.remove(&offset);
            return None;
        }
        self.current = self.waiting.pop_first();
        self.current
    }
}
