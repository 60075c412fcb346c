//! Conversion of old offsets to new ones in a restored partition.
//!
//! The new offsets start at 0 without gaps. The old ones may start later, and compaction leaves gaps.

use std::collections::{BTreeMap, BTreeSet};

/// The new offsets of a restored partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Renumbered {
    /// The original offset of the first restored record; `None` if the partition has no records.
    pub(super) old_start: Option<u64>,
    /// The number of restored records. This is also the new log end offset.
    pub(super) records: u64,
    /// Old committed offsets that the restore has not reached yet, so their new offsets are still unknown.
    waiting: BTreeSet<u64>,
    /// Maps each old committed offset to its new offset.
    committed: BTreeMap<u64, u64>,
}

impl Renumbered {
    /// Creates the mapping for one partition. `committed` lists the old committed offsets to convert.
    pub(super) fn new(committed: impl IntoIterator<Item = u64>) -> Self {
        Self { waiting: committed.into_iter().collect(), ..Self::default() }
    }

    /// Assigns the next new offset to the record that had `old_offset`. Call this in ascending order of old offsets.
    pub(super) fn add(&mut self, old_offset: u64) {
        self.old_start.get_or_insert(old_offset);
        while let Some(committed) = self.waiting.first().copied().filter(|committed| *committed <= old_offset) {
            self.waiting.remove(&committed);
            self.committed.insert(committed, self.records);
        }
        self.records += 1;
    }

    /// Converts an old committed offset to the new offset at which the group resumes.
    pub(super) fn new_offset(&self, committed: u64) -> u64 {
        // Offsets after the last record become the new log end offset.
        self.committed.get(&committed).copied().unwrap_or(self.records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_resumes_at_the_same_record() {
        let committed = [10, 60, 70, 73, 80];
        let mut renumbered = Renumbered::new(committed);
        // 71 to 74 were compacted away.
        [60, 61, 70, 75].into_iter().for_each(|offset| renumbered.add(offset));
        assert_eq!((renumbered.old_start, renumbered.records), (Some(60), 4));
        assert_eq!(committed.map(|offset| renumbered.new_offset(offset)), [0, 0, 2, 3, 4]);
    }
}
