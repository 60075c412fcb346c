//! Protects committed entries from a leader that lacks them.
//!
//! Raft elects no such leader, unless a voter has gone back in time or an operator has forced a recovery. openraft
//! therefore does not check, and would overwrite the entries or mix two logs.

use std::collections::BTreeSet;

use openraft::entry::RaftEntry;
use parking_lot::Mutex;
use tidelog_state::ReplicaId;

use crate::consensus::entry::LogEntry;
use crate::consensus::term_starts::{TermStart, TermStarts};
use crate::consensus::type_config::{LogId, Vote};

/// A forced recovery of the metadata raises the term to the next multiple of this. Elections never get that far, so the
/// quotient counts the recoveries.
const TERMS_PER_RECOVERY: u64 = 1 << 24;

/// What a replica knows to be final.
#[derive(Debug, Default)]
pub(crate) struct History {
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    vote: Option<Vote>,
    committed: Option<LogId>,
    terms: TermStarts,
    /// Whether a leader has contradicted the replica, which then takes no more entries.
    is_contradicted: bool,
    /// Whether that leader stems from a later forced recovery. The replica has then never been one of its voters.
    is_superseded: bool,
    /// On a leader: the followers that have refused its log.
    dissenters: BTreeSet<ReplicaId>,
}

impl Known {
    /// Checks whether a log with `terms` and `entries` has a second leadership of a term, or lacks a committed entry.
    fn contradicts(&self, terms: &TermStarts, entries: impl IntoIterator<Item = LogId>) -> bool {
        self.terms.differs_from(terms)
            || self.committed.is_some_and(|committed| entries.into_iter().any(|it| exclude_each_other(it, committed)))
    }
}

impl History {
    pub(crate) fn note_vote(&self, vote: Option<Vote>) {
        self.known.lock().vote = vote;
    }

    pub(crate) fn note_committed(&self, committed: Option<LogId>) {
        let mut known = self.known.lock();
        known.committed = known.committed.max(committed);
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        self.known.lock().committed
    }

    /// Notes the start of a term, if `entry` directly follows one of another term.
    pub(crate) fn note_entry(&self, previous: Option<LogId>, entry: &LogEntry) {
        let is_start =
            previous.is_some_and(|it| term_of(it) != term_of(entry.log_id()) && it.index() + 1 == entry.index());
        if is_start && let Some(frame) = entry.frame() {
            self.known.lock().terms.insert(TermStart::of(frame));
        }
    }

    /// Forgets the terms that start at or after the entry `from`.
    pub(crate) fn note_truncation(&self, from: u64) {
        let mut known = self.known.lock();
        known.terms = known.terms.iter().filter(|start| start.index < from).collect();
    }

    /// Replaces the terms up to the entry `applied` by those of its snapshot.
    pub(crate) fn note_snapshot(&self, applied: LogId, terms: &TermStarts) {
        let mut known = self.known.lock();
        known.terms = terms
            .iter()
            .chain(known.terms.iter().filter(|start| start.index > applied.index() && start.term > term_of(applied)))
            .collect();
    }

    /// Returns the terms of the log up to that of `entry`.
    pub(crate) fn terms_up_to(&self, entry: Option<LogId>) -> TermStarts {
        self.known.lock().terms.iter().filter(|start| Some(start.term) <= entry.map(term_of)).collect()
    }

    /// Returns the terms of the log from that of `entry` on.
    pub(crate) fn terms_from(&self, entry: Option<LogId>) -> TermStarts {
        self.known.lock().terms.iter().filter(|start| Some(start.term) >= entry.map(term_of)).collect()
    }

    /// Checks whether this replica would refuse a candidate's log. Without such votes, the log of the majority prevails.
    pub(crate) fn opposes(&self, terms: &TermStarts, last: Option<LogId>) -> bool {
        self.known.lock().contradicts(terms, terms.boundaries().chain(last))
    }

    /// Returns the last committed entry, if the replica must refuse a leader whose log has `terms` and `entries`. Ignores
    /// a deposed leader.
    pub(crate) fn check(
        &self,
        leader: &Vote,
        terms: &TermStarts,
        entries: impl IntoIterator<Item = LogId>,
    ) -> Option<LogId> {
        let mut known = self.known.lock();
        let committed = known.committed.filter(|committed| term_of(*committed) <= leader.leader_id.term)?;
        let vote = known.vote.filter(|vote| vote.leader_id.term <= leader.leader_id.term)?;
        // Two leaders of one term write different entries with the same ids.
        let is_second_leader = vote.committed
            && vote.leader_id.term == leader.leader_id.term
            && term_of(committed) == leader.leader_id.term
            && vote.leader_id.voted_for != leader.leader_id.voted_for;
        if is_second_leader || known.contradicts(terms, entries) {
            known.is_contradicted = true;
            known.is_superseded = has_missed_recovery(leader, Some(committed));
        }
        known.is_contradicted.then_some(committed)
    }

    /// Checks whether this replica has committed all of a log with `terms` that ends at `last`; `None` if it cannot tell.
    pub(crate) fn has_committed(&self, terms: &TermStarts, last: LogId) -> Option<bool> {
        let known = self.known.lock();
        if known.contradicts(terms, [last]) {
            return Some(false);
        }
        known.committed.filter(|committed| committed.index() >= last.index())?;
        if known.terms.entry_at(last.index())? != last {
            return Some(false);
        }
        // Without the start of its term, the entry may be from a second leadership of that term.
        terms.entry_at(last.index()).map(|_| true)
    }

    pub(crate) fn is_contradicted(&self) -> bool {
        self.known.lock().is_contradicted
    }

    pub(crate) fn is_superseded(&self) -> bool {
        self.known.lock().is_superseded
    }

    pub(crate) fn note_assent(&self, follower: ReplicaId) {
        self.known.lock().dissenters.remove(&follower);
    }

    pub(crate) fn note_dissent(&self, follower: ReplicaId) {
        self.known.lock().dissenters.insert(follower);
    }

    pub(crate) fn dissenters(&self) -> BTreeSet<ReplicaId> {
        self.known.lock().dissenters.clone()
    }
}

/// Checks whether no log can have both entries, given that its terms never decrease.
fn exclude_each_other(one: LogId, other: LogId) -> bool {
    (one.index() <= other.index() && term_of(one) > term_of(other))
        || (one.index() >= other.index() && term_of(one) < term_of(other))
}

fn term_of(entry: LogId) -> u64 {
    **entry.committed_leader_id()
}

/// Returns the term of a forced recovery of the metadata. It deposes any leader that the lost brokers elect.
pub(crate) fn recovery_term(last_term: u64) -> u64 {
    (last_term + 1).next_multiple_of(TERMS_PER_RECOVERY)
}

/// Checks whether a candidate has learned the term of a forced recovery, but its log is from before. It must not lead.
pub(crate) fn has_missed_recovery(candidate: &Vote, last: Option<LogId>) -> bool {
    last.map_or(0, term_of) / TERMS_PER_RECOVERY < candidate.leader_id.term / TERMS_PER_RECOVERY
}

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::BrokerId;

    use super::*;
    use crate::consensus::type_config::CommittedLeaderId;

    fn entry(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), index)
    }

    fn leader(term: u64, broker: u32) -> Vote {
        Vote::new_committed(term, ReplicaId::new(BrokerId::new(broker), 1))
    }

    #[test]
    fn only_a_current_leader_without_the_committed_entry_is_refused() {
        let refuses = |sender, sent| {
            let history = History::default();
            history.note_vote(Some(leader(3, 1)));
            history.note_committed(Some(entry(3, 10)));
            history.check(&sender, &TermStarts::default(), [sent]).is_some()
        };
        for sent in [entry(2, 9), entry(3, 9), entry(3, 10), entry(4, 11)] {
            assert!(!refuses(leader(4, 2), sent), "{sent}");
        }
        for sent in [entry(4, 9), entry(4, 10), entry(2, 10), entry(2, 11)] {
            assert!(refuses(leader(4, 2), sent), "{sent}");
        }
        assert!(!refuses(leader(2, 2), entry(2, 11)), "a deposed leader");
        assert!(refuses(leader(3, 2), entry(3, 10)), "a second leader of the term");
    }

    #[test]
    fn a_voter_opposes_a_longer_log_only_if_it_lacks_the_committed_entry() {
        let history = History::default();
        history.note_committed(Some(entry(3, 10)));
        let opposes = |index| {
            let terms = TermStarts::from_iter([TermStart { term: 7, index, append_time_ms: 0 }]);
            history.opposes(&terms, Some(entry(7, 50)))
        };
        assert!(opposes(10));
        assert!(!opposes(11));
    }

    #[test]
    fn only_a_log_with_the_latest_recovery_may_lead_after_it() {
        let term = recovery_term(7);
        assert!(!has_missed_recovery(&leader(9, 2), Some(entry(8, 50))));
        assert!(has_missed_recovery(&leader(term + 2, 2), Some(entry(9, 50))));
        assert!(!has_missed_recovery(&leader(term + 2, 1), Some(entry(term, 20))));
        assert!(has_missed_recovery(&leader(recovery_term(term), 1), Some(entry(term, 20))));
    }

    #[test]
    fn a_log_is_committed_only_with_the_same_last_entry_and_start_of_its_term() {
        let id = |term, index| LogId::new(CommittedLeaderId::new(term), index);
        let start = |term, index| TermStart { term, index, append_time_ms: 0 };
        let history = History::default();
        history.note_snapshot(id(4, 12), &[start(2, 5), start(4, 9)].into_iter().collect());
        history.note_committed(Some(id(4, 12)));
        let has = |starts: &[TermStart], last| history.has_committed(&starts.iter().copied().collect(), last);
        assert_eq!(has(&[start(2, 5)], id(2, 8)), Some(true));
        assert_eq!(has(&[start(2, 5)], id(2, 9)), Some(false));
        assert_eq!(has(&[start(2, 5)], id(2, 20)), Some(false));
        assert_eq!(has(&[start(2, 6)], id(2, 8)), Some(false));
        assert_eq!(has(&[start(4, 9)], id(4, 13)), None);
        assert_eq!(has(&[start(1, 1)], id(1, 3)), None);
        assert_eq!(has(&[], id(2, 8)), None);
    }
}
