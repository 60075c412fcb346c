//! State of all groups, built from the entries of the journal.

use std::collections::BTreeMap;

use tidelog_log::LogIdentity;

use super::record::Entry;
use crate::journal::hard_state::HardState;

/// Journaled state of every group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Groups(BTreeMap<LogIdentity, HardState>);

impl Groups {
    pub(super) fn get(&self, group: LogIdentity) -> Option<&HardState> {
        self.0.get(&group)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns an upper bound on the number of groups that `entries` add. A new group is counted once per vote or purge
    /// entry, so it may be counted several times.
    pub(super) fn count_new(&self, entries: &[Entry]) -> usize {
        let is_new = |entry: &&Entry| match entry {
            Entry::Vote(group, _) | Entry::Purged(group, _) => !self.0.contains_key(group),
            Entry::Committed(..) | Entry::Removed(_) | Entry::Durable => false,
        };
        entries.iter().filter(is_new).count()
    }

    pub(super) fn into_map(self) -> BTreeMap<LogIdentity, HardState> {
        self.0
    }

    /// Applies an entry. A vote or purge mark replaces the previous one. A committed index is ignored if it is lower
    /// than the current one, or if the group is unknown.
    pub(super) fn apply(&mut self, entry: &Entry) {
        match *entry {
            Entry::Vote(group, vote) => self.0.entry(group).or_default().vote = Some(vote),
            Entry::Purged(group, mark) => self.0.entry(group).or_default().purged = Some(mark),
            Entry::Committed(group, index) => {
                if let Some(state) = self.0.get_mut(&group) {
                    state.committed = state.committed.max(Some(index));
                }
            }
            Entry::Removed(group) => {
                self.0.remove(&group);
            }
            Entry::Durable => {}
        }
    }

    pub(super) fn apply_all(&mut self, entries: &[Entry]) {
        entries.iter().for_each(|entry| self.apply(entry));
    }

    /// Returns entries that rebuild this state from scratch.
    pub(super) fn entries(&self) -> Vec<Entry> {
        let of_group = |(&group, state): (&LogIdentity, &HardState)| {
            let vote = state.vote.map(|vote| Entry::Vote(group, vote));
            let purged = state.purged.map(|mark| Entry::Purged(group, mark));
            let committed = state.committed.map(|index| Entry::Committed(group, index));
            [vote, purged, committed]
        };
        self.0.iter().flat_map(of_group).flatten().collect()
    }
}
