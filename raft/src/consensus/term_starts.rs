//! The first entries of a log's latest terms, like Kafka's leader epoch checkpoint.
//!
//! They tell the term of entries that retention or compaction has removed. Their append times tell two leaderships of
//! one term apart, which a voter that has gone back in time can elect.

use tidelog_proto::frame::Frame;

use crate::consensus::type_config::{CommittedLeaderId, LogId};

/// How many terms a replica remembers.
const TERMS_MAX: usize = 256;

/// The first entry of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TermStart {
    pub(crate) term: u64,
    pub(crate) index: u64,
    pub(crate) append_time_ms: i64,
}

impl TermStart {
    pub(crate) fn of(frame: &Frame) -> Self {
        let stamp = frame.stamp();
        Self { term: stamp.term.get(), index: stamp.index.get(), append_time_ms: stamp.append_time_ms }
    }
}

/// The first entry of each term, oldest first. In a running replica, no term after the oldest one is missing.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct TermStarts(Vec<TermStart>);

impl TermStarts {
    /// Adds the start of a term, unless it is known.
    pub(crate) fn insert(&mut self, start: TermStart) {
        if let Err(place) = self.place_of(start.term) {
            self.0.insert(place, start);
        }
        if self.0.len() > TERMS_MAX {
            self.0.remove(0);
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = TermStart> {
        self.0.iter().copied()
    }

    /// Returns the id of an entry that the log has had, unless its term is forgotten.
    pub(crate) fn entry_at(&self, index: u64) -> Option<LogId> {
        let start = self.iter().rfind(|start| start.index <= index)?;
        Some(LogId::new(CommittedLeaderId::new(start.term), index))
    }

    /// Returns the entries on both sides of each change of the term.
    pub(crate) fn boundaries(&self) -> impl Iterator<Item = LogId> {
        let indexes = self.iter().flat_map(|start| start.index.saturating_sub(1)..=start.index);
        indexes.filter_map(|index| self.entry_at(index))
    }

    /// Checks whether a term has another start in `other`.
    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        other.iter().any(|start| self.place_of(start.term).is_ok_and(|place| self.0[place] != start))
    }

    fn place_of(&self, term: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&term, |start| start.term)
    }
}

impl FromIterator<TermStart> for TermStarts {
    fn from_iter<I: IntoIterator<Item = TermStart>>(starts: I) -> Self {
        let mut all = Self::default();
        for start in starts {
            all.insert(start);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), index)
    }

    fn start(term: u64, index: u64) -> TermStart {
        TermStart { term, index, append_time_ms: 0 }
    }

    #[test]
    fn entries_have_a_term_until_it_is_forgotten() {
        let mut starts = TermStarts::from_iter([start(4, 9), start(2, 5), start(4, 9)]);
        assert_eq!([4, 8, 9].map(|index| starts.entry_at(index)), [None, Some(entry(2, 8)), Some(entry(4, 9))]);
        assert_eq!(starts.boundaries().collect::<Vec<_>>(), [entry(2, 5), entry(2, 8), entry(4, 9)]);
        for later in (10..).take(TERMS_MAX - 1) {
            starts.insert(start(later, later));
        }
        assert_eq!([8, 9].map(|index| starts.entry_at(index)), [None, Some(entry(4, 9))]);
    }

    #[test]
    fn logs_differ_only_if_a_term_of_both_has_two_starts() {
        let differs = |other| TermStarts::from_iter([start(2, 5)]).differs_from(&TermStarts::from_iter([other]));
        assert!(!differs(start(2, 5)));
        assert!(!differs(start(3, 5)));
        assert!(differs(start(2, 6)));
        assert!(differs(TermStart { append_time_ms: 1, ..start(2, 5) }));
    }
}
