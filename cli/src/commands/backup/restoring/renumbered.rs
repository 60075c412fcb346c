//! Conversion of old offsets to new ones in a restored partition.
//!
//! The new offsets start at 0 without gaps. The old ones may start later, and compaction leaves gaps.

/// The new offsets of a restored partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Renumbered {
    /// The original offset of the first restored record; `None` if the partition has no records.
    pub old_start: Option<u64>,
    /// The original offset after the last restored record; 0 if the partition has no records.
    pub old_end: u64,
    /// The number of restored records. This is also the new log end offset.
    pub records: u64,
    /// The old committed offsets, in ascending order.
    old_committed: Vec<u64>,
    /// The new offsets for those of them that the restore has reached.
    new_committed: Vec<u64>,
}

impl Renumbered {
    /// Creates the mapping for one partition. `committed` lists the old committed offsets to convert.
    pub(crate) fn new(committed: impl IntoIterator<Item = u64>) -> Self {
        let mut old_committed: Vec<u64> = committed.into_iter().collect();
        old_committed.sort_unstable();
        Self { old_committed, ..Self::default() }
    }

    /// Assigns the next new offset to the record that had `old_offset`. Call this in ascending order of old offsets.
    pub(crate) fn add(&mut self, old_offset: u64) {
        self.old_start.get_or_insert(old_offset);
        while self.old_committed.get(self.new_committed.len()).is_some_and(|committed| *committed <= old_offset) {
            self.new_committed.push(self.records);
        }
        self.old_end = old_offset + 1;
        self.records += 1;
    }

    /// Converts an old committed offset to the new offset at which the group resumes.
    pub(crate) fn new_offset(&self, committed: u64) -> u64 {
        // Offsets after the last record become the new log end offset.
        let place = self.old_committed.binary_search(&committed).ok();
        place.and_then(|place| self.new_committed.get(place)).copied().unwrap_or(self.records)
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
