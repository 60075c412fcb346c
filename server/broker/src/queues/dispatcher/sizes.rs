//! Adds up the values of the tracked records that count towards `length_bytes_max`.
//!
//! The replicated state has no sizes, so a dispatcher reads those of the records that it takes from there.

use std::collections::BTreeSet;

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{RecordPhase, UnsettledRecord};

use super::Tracked;

/// Maximum number of records in one read for their sizes.
const READ_RECORDS: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Sizes {
    pub(super) bytes: u64,
    /// The records that count, but whose size is missing from `bytes`.
    unknown: BTreeSet<Offset>,
}

/// Checks whether a record in this state is ready or in backoff.
pub(super) const fn is_weighed(state: &UnsettledRecord) -> bool {
    match state.phase {
        RecordPhase::Available => true,
        RecordPhase::Waiting { .. } => state.lock_id != 0,
        _ => false,
    }
}

impl Sizes {
    /// Adds a record to the total, or removes it.
    pub(super) fn set(&mut self, offset: Offset, record: &mut Tracked, is_weighed: bool) {
        if std::mem::replace(&mut record.is_weighed, is_weighed) == is_weighed {
            return;
        }
        match (record.value_bytes, is_weighed) {
            (Some(bytes), true) => self.bytes += u64::from(bytes),
            (Some(bytes), false) => self.bytes -= u64::from(bytes),
            (None, true) => drop(self.unknown.insert(offset)),
            (None, false) => drop(self.unknown.remove(&offset)),
        }
    }

    pub(super) fn learn(&mut self, offset: Offset, record: &mut Tracked, value_bytes: u32) {
        let is_weighed = record.is_weighed;
        self.set(offset, record, false);
        record.value_bytes = Some(value_bytes);
        self.set(offset, record, is_weighed);
    }

    /// Lists the next records whose sizes must be read.
    pub(super) fn unknown(&self) -> impl Iterator<Item = Offset> {
        self.unknown.iter().copied().take(READ_RECORDS)
    }
}
