//! Chooses the voters of the metadata group. All other brokers are its learners.
//!
//! The choice is not stored: the leader makes it from what it observes, and carries it out by ordinary changes of
//! membership. A leader of an earlier release keeps the voters that it finds.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_state::ReplicaId;
use tidelog_state::metadata::Rack;

/// A voter that has been offline or behind for this long is replaced. Most restarts take less.
pub(crate) const ABSENCE_MAX: Duration = Duration::from_secs(30);

/// A registered broker, as the leader of the metadata group sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate<'a> {
    pub(crate) id: ReplicaId,
    /// A broker without a rack is treated as if it had a rack to itself.
    pub(crate) rack: Option<&'a Rack>,
    pub(crate) is_voter: bool,
    pub(crate) presence: Presence,
}

/// Whether a replica takes part in the work of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// Online and caught up.
    Present,
    /// Offline or behind, but not for long.
    Absent,
    /// Offline or behind for longer than [`ABSENCE_MAX`].
    Lost,
}

/// Returns the voters that the group should have. Returns `None` if a change to them could cost the quorum, or needs a
/// broker that is not present.
///
/// In the order of importance: lost voters are replaced, the voters are spread over the racks, and `leader` and the
/// other current voters stay.
pub(crate) fn choose_voters(candidates: &[Candidate<'_>], leader: ReplicaId) -> Option<BTreeSet<ReplicaId>> {
    let fitness = |candidate: &Candidate<'_>| match (candidate.presence, candidate.is_voter) {
        (Presence::Present, _) | (Presence::Absent, true) => 0,
        (Presence::Lost, true) => 1,
        (Presence::Absent | Presence::Lost, false) => 2,
    };
    let chosen = pick(candidates, voter_count(candidates), |it, mates| {
        (fitness(it), mates, it.id != leader, !it.is_voter, it.presence != Presence::Present)
    });
    let present = chosen.iter().filter(|it| it.presence == Presence::Present).count();
    let is_unchanged = candidates.iter().all(|it| it.is_voter == chosen.iter().any(|chosen| chosen.id == it.id));
    let is_safe = chosen.iter().all(|it| fitness(it) < 2) && 2 * present > chosen.len();
    // If the leader's broker was removed, the other voters are unchanged, but must form a quorum without it.
    let is_settled = is_unchanged && chosen.iter().any(|it| it.id == leader);
    (is_settled || is_safe).then(|| chosen.iter().map(|it| it.id).collect())
}

/// Returns how many voters the group should have. The count is odd, because one more voter would enlarge the quorum
/// without tolerating more failures. It does not depend on which brokers are online.
fn voter_count(candidates: &[Candidate<'_>]) -> usize {
    let survives_a_rack = |count: usize| {
        let spread = pick(candidates, count, |_, mates| mates);
        spread.iter().all(|it| 2 * rack_mates(&spread, it) < count)
    };
    match candidates.len() {
        0..=2 => 1,
        3..=4 => 3,
        // With one large rack and two single brokers, five voters would have their majority in the large rack.
        _ if survives_a_rack(3) && !survives_a_rack(5) => 3,
        _ => 5,
    }
}

/// Picks `count` candidates, each time the one with the lowest key. `key` also gets the number of those already picked
/// in the candidate's rack.
fn pick<'a, K: Ord>(
    candidates: &[Candidate<'a>],
    count: usize,
    key: impl Fn(&Candidate<'a>, usize) -> K,
) -> Vec<Candidate<'a>> {
    let mut picked: Vec<Candidate<'a>> = Vec::with_capacity(count);
    for _ in 0..count {
        let free = candidates.iter().filter(|it| picked.iter().all(|picked| picked.id != it.id));
        let best = free.min_by_key(|it| key(it, rack_mates(&picked, it))).copied();
        picked.extend(best);
    }
    picked
}

fn rack_mates(picked: &[Candidate<'_>], candidate: &Candidate<'_>) -> usize {
    picked.iter().filter(|it| it.rack.is_some() && it.rack == candidate.rack).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidelog_proto::ids::BrokerId;

    use super::*;

    /// Chooses voters for brokers 1 and up, led by broker 1. Each text has one character for each broker: its rack or
    /// `-`; `v` for a voter; and `+` if present, `?` if absent, `x` if lost. Returns the voters in the same form.
    fn chosen(racks: &str, voters: &str, presence: &str) -> Option<String> {
        let racks: Vec<_> =
            racks.chars().map(|rack| (rack != '-').then(|| Rack::new(rack.to_string()).unwrap())).collect();
        let id = |broker| ReplicaId::new(BrokerId::new(broker), 1);
        let facts = (1..).zip(&racks).zip(voters.chars().zip(presence.chars()));
        let candidates = facts.map(|((broker, rack), (voter, presence))| {
            let presence = match presence {
                '+' => Presence::Present,
                '?' => Presence::Absent,
                _ => Presence::Lost,
            };
            Candidate { id: id(broker), rack: rack.as_ref(), is_voter: voter == 'v', presence }
        });
        let candidates: Vec<_> = candidates.collect();
        let chosen = choose_voters(&candidates, id(1))?;
        Some(candidates.iter().map(|it| if chosen.contains(&it.id) { 'v' } else { '.' }).collect())
    }

    /// Regression: the first five brokers voted, so the loss of their rack took the quorum.
    #[test]
    fn no_rack_has_a_majority_if_there_are_three() {
        assert_eq!(chosen("aaabbcc", "vvvvv..", "+++++++").unwrap(), "vv.vvv.");
        assert_eq!(chosen("aaaabc", "vvvvv.", "++++++").unwrap(), "v...vv");
        assert_eq!(chosen("aabc", "vvv.", "++++").unwrap(), "v.vv");
        assert_eq!(chosen("aaaaab", "vvvvv.", "++++++").unwrap(), "vvvv.v");
    }

    #[test]
    fn lost_voter_is_replaced_but_a_restarting_one_is_not() {
        assert_eq!(chosen("----", "vvv.", "++?+").unwrap(), "vvv.");
        assert_eq!(chosen("----", "vvv.", "++x+").unwrap(), "vv.v");
        assert_eq!(chosen("----", "vvv.", "++x?").unwrap(), "vvv.", "no broker can replace it");
        assert_eq!(chosen("abcabca", "vvvvv..", "+x+++++").unwrap(), "v.vvvv.");
    }

    #[test]
    fn voters_leave_a_lost_rack_and_return_with_it() {
        assert_eq!(chosen("aaabbbcc", "vv.vv.v.", "++++++xx").unwrap(), "vvvvv...");
        assert_eq!(chosen("aaabbbcc", "vvvvv...", "++++++++").unwrap(), "vv.vv.v.");
    }

    #[test]
    fn no_change_is_made_that_needs_absent_brokers() {
        assert_eq!(chosen("aaabc", "vvvvv", "+++??"), None);
        assert_eq!(chosen("---", "v..", "++?"), None);
    }

    proptest! {
        #[test]
        fn chosen_voters_are_chosen_again(racks in "[abc-]{9}", voters in "v[v.]{8}", presence in "\\+[+?x]{0,8}") {
            if let Some(voters) = chosen(&racks, &voters, &presence) {
                prop_assert_eq!(chosen(&racks, &voters, &presence), Some(voters));
            }
        }
    }
}
