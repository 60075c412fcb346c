//! Adds up the values of the tracked and blocked records that count towards `length_bytes_max`.
//!
//! The replicated state has no sizes, so a dispatcher reads those of the records that it takes from there.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{RecordPhase, UnsettledRecord};

use super::Tracked;

/// Maximum number of records in one read for their sizes.
const READ_RECORDS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Sizes {
    bytes: u64,
    /// The records that count, but whose size is missing from `bytes`.
    unknown: BTreeSet<Offset>,
    /// The blocked records that are not tracked, with their sizes if known. Empty without a limit of bytes.
    blocked: BTreeMap<Offset, Option<u32>>,
}

/// Checks whether a record in this state is ready or in backoff.
pub(super) const fn counts_bytes(state: &UnsettledRecord) -> bool {
    match state.phase {
        RecordPhase::Available => true,
        RecordPhase::Waiting { .. } => state.lock_id != 0,
        _ => false,
    }
}

impl Sizes {
    /// Returns the total of the sizes that are known.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a record to the total, or removes it.
    pub(super) fn set(&mut self, offset: Offset, record: &mut Tracked, counts_bytes: bool) {
        if std::mem::replace(&mut record.counts_bytes, counts_bytes) == counts_bytes {
            return;
        }
        self.count(offset, record.value_bytes, counts_bytes);
    }

    /// Adds a blocked record that is not tracked.
    pub(super) fn park(&mut self, offset: Offset, value_bytes: Option<u32>) {
        self.blocked.insert(offset, value_bytes);
        self.count(offset, value_bytes, true);
    }

    /// Removes such a record, and returns its size if known.
    pub(super) fn unpark(&mut self, offset: Offset) -> Option<u32> {
        let value_bytes = self.blocked.remove(&offset)?;
        self.count(offset, value_bytes, false);
        value_bytes
    }

    pub(super) fn learn_parked(&mut self, offset: Offset, value_bytes: u32) {
        if self.blocked.contains_key(&offset) {
            self.unpark(offset);
            self.park(offset, Some(value_bytes));
        }
    }

    pub(crate) fn parked(&self) -> impl ExactSizeIterator<Item = (Offset, Option<u32>)> {
        self.blocked.iter().map(|(offset, value_bytes)| (*offset, *value_bytes))
    }

    fn count(&mut self, offset: Offset, value_bytes: Option<u32>, counts_bytes: bool) {
        match (value_bytes, counts_bytes) {
            (Some(bytes), true) => self.bytes += u64::from(bytes),
            (Some(bytes), false) => self.bytes -= u64::from(bytes),
            (None, true) => drop(self.unknown.insert(offset)),
            (None, false) => drop(self.unknown.remove(&offset)),
        }
    }

    pub(super) fn learn(&mut self, offset: Offset, record: &mut Tracked, value_bytes: u32) {
        let counts_bytes = record.counts_bytes;
        self.set(offset, record, false);
        record.value_bytes = Some(value_bytes);
        self.set(offset, record, counts_bytes);
    }

    /// Lists the next records whose sizes must be read.
    pub(crate) fn unknown(&self) -> impl Iterator<Item = Offset> {
        self.unknown.iter().copied().take(READ_RECORDS)
    }
}
