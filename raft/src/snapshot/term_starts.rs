//! The first entries of a partition's latest terms, like Kafka's leader epoch checkpoint.
//!
//! They tell the term of entries that retention or compaction has removed. So a replica can compare its log with the
//! leader's before a snapshot replaces it.

use crate::consensus::type_config::LogId;

/// How many terms a partition remembers.
const TERMS_MAX: usize = 256;

/// The first entry of each term, oldest first. No term after the oldest one is missing.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct TermStarts(Vec<LogId>);

impl TermStarts {
    /// Adds the first entry of a new term.
    pub(crate) fn push(&mut self, start: LogId) {
        if self.0.len() == TERMS_MAX {
            self.0.remove(0);
        }
        self.0.push(start);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = LogId> {
        self.0.iter().copied()
    }

    /// Returns the id of an applied entry, unless its term is forgotten.
    pub(crate) fn entry_at(&self, index: u64) -> Option<LogId> {
        let start = self.0.iter().rfind(|start| start.index() <= index)?;
        Some(LogId::new(*start.committed_leader_id(), index))
    }

    /// Returns the entries on both sides of each change of the term.
    pub(crate) fn boundaries(&self) -> impl Iterator<Item = LogId> {
        let ends = self.iter().filter_map(|start| self.entry_at(start.index().checked_sub(1)?));
        self.iter().chain(ends)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::type_config::CommittedLeaderId;

    fn entry(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), index)
    }

    #[test]
    fn entries_have_a_term_until_it_is_forgotten() {
        let mut starts = TermStarts::default();
        starts.push(entry(2, 5));
        starts.push(entry(4, 9));
        assert_eq!([4, 8, 9].map(|index| starts.entry_at(index)), [None, Some(entry(2, 8)), Some(entry(4, 9))]);
        assert_eq!(starts.boundaries().collect::<Vec<_>>(), [entry(2, 5), entry(4, 9), entry(2, 8)]);
        for later in (10..).take(TERMS_MAX - 1) {
            starts.push(entry(later, later));
        }
        assert_eq!([8, 9].map(|index| starts.entry_at(index)), [None, Some(entry(4, 9))]);
    }
}
