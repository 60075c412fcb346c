//! Changes the members of a group step by step. The group works after every step, so a crash between steps is safe.
//!
//! A new replica joins as a learner, catches up, and then becomes a voter. The same change removes the voter that it
//! replaces, so the number of copies never drops. Only the leader takes steps. After a failover, the next leader
//! resumes from the current members.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use tidelog_log::{LogReader, ReadError};
use tidelog_proto::ids::RaftIndex;
use tidelog_state::ReplicaId;
use tokio::time::{Instant, timeout};

use crate::consensus::entry::Proposal;
use crate::consensus::type_config::TypeConfig;
use crate::election::leader_lease::Lease;
use crate::replica::Replica;
use crate::tasks::blocking;

/// A replica counts as caught up if it has every entry that the leader had this long ago.
const LAG_MAX_TIME: Duration = Duration::from_millis(500);

/// How long a sample of the leader's last index stays valid. Measured against an older sample, a follower that is far
/// behind could appear caught up.
const ENDS_KNOWN_FOR: Duration = Duration::from_secs(2);

/// The timeout for committing the no-op in [`Replica::confirm_caught_up`].
const PROOF_TIMEOUT: Duration = Duration::from_secs(2);

/// How much one call reads, so that other moves go on.
const VERIFY_STEP_BYTES: u64 = 256 * 1024 * 1024;

const VERIFY_PART_BYTES: u64 = 1024 * 1024;

/// After a longer pause, the verification was that of an earlier move, and starts again.
const VERIFY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The current members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// In joint consensus, both the old and the new voters.
    pub(crate) voters: BTreeSet<ReplicaId>,
    learners: BTreeSet<ReplicaId>,
    /// Whether the group is in joint consensus, where decisions need a majority of both the old and the new voters.
    is_joint: bool,
    /// The replicas that have caught up closely enough to become voters.
    pub(crate) caught_up: BTreeSet<ReplicaId>,
}

/// The next step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// The group has the target members.
    Done,
    /// A replica has to catch up first.
    Wait,
    /// Add these replicas as learners.
    AddLearners(BTreeSet<ReplicaId>),
    /// Replace the set of voters with these replicas.
    SetVoters(BTreeSet<ReplicaId>),
    /// Transfer the leadership to one of these replicas, because the current leader is to be removed.
    HandOver(BTreeSet<ReplicaId>),
    /// Remove these learners.
    Remove(BTreeSet<ReplicaId>),
}

impl Members {
    /// Returns the next step of the leader `me` towards the target: `wanted` as the members, and `target` as those of
    /// them that vote. With `None`, the voters must not change now.
    fn next_step(&self, wanted: &[ReplicaId], target: Option<BTreeSet<ReplicaId>>, me: ReplicaId) -> Step {
        let all: BTreeSet<ReplicaId> = wanted.iter().copied().collect();
        let missing: BTreeSet<_> =
            all.iter().filter(|id| !self.voters.contains(id) && !self.learners.contains(id)).copied().collect();
        if !missing.is_empty() {
            return Step::AddLearners(missing);
        }
        let Some(mut target) = target else { return Step::Wait };
        if !target.contains(&me) {
            if !self.is_joint && target.is_subset(&self.voters) {
                return Step::HandOver(target);
            }
            // The leader must stay a voter until another voter can take over.
            target.insert(me);
        }
        if target != self.voters || self.is_joint {
            let is_ready = target.iter().all(|id| self.voters.contains(id) || self.caught_up.contains(id));
            return if is_ready { Step::SetVoters(target) } else { Step::Wait };
        }
        let unwanted: BTreeSet<_> = self.learners.difference(&all).copied().collect();
        if unwanted.is_empty() { Step::Done } else { Step::Remove(unwanted) }
    }

    /// Adapts a step while a damaged entry waits for its purge. A learner that needs the entry would prevent that, so
    /// it leaves, and later returns to get a snapshot.
    fn step_around_damage(&self, step: Step) -> Step {
        let behind: BTreeSet<_> = self.learners.difference(&self.caught_up).copied().collect();
        match step {
            Step::AddLearners(_) | Step::Wait if behind.is_empty() => Step::Wait,
            Step::AddLearners(_) | Step::Wait => Step::Remove(behind),
            other => other,
        }
    }
}

/// Recent samples of the leader's last log index, each with the time of sampling, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentEnds(VecDeque<(Instant, u64)>);

impl RecentEnds {
    /// Records `last`, the current last index, and returns the last index as of [`LAG_MAX_TIME`] ago. Followers are
    /// compared with that older index, because they always trail a busy leader a little. Returns `last` if there is no
    /// sample of a suitable age.
    fn note(&mut self, now: Instant, last: u64) -> u64 {
        self.0.push_back((now, last));
        let age = |then: Instant| now.duration_since(then);
        while self.0.get(1).is_some_and(|(then, _)| age(*then) >= LAG_MAX_TIME) {
            self.0.pop_front();
        }
        let known = self.0.front().filter(|(then, _)| (LAG_MAX_TIME..ENDS_KNOWN_FOR).contains(&age(*then)));
        known.map_or(last, |(_, end)| *end)
    }
}

/// How far a verification has come.
pub(super) struct Verified {
    end: RaftIndex,
    at: Instant,
}

impl Replica {
    /// Returns the log index that a replica must reach to count as caught up.
    fn recent_end(&self) -> u64 {
        let last = self.raft.data_metrics().borrow_watched().last_log.map_or(0, |last| last.index());
        self.recent_ends.lock().note(Instant::now(), last)
    }

    /// Checks whether these replicas have caught up, as far as this leader knows.
    pub(crate) fn have_caught_up(&self, replicas: &[ReplicaId]) -> bool {
        let recent_end = self.recent_end();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = |id: &ReplicaId| metrics.replication.iter().flatten().find(|(follower, _)| *follower == id);
        let is_near = |id: &ReplicaId| {
            matched(id).and_then(|(_, matched)| *matched).is_some_and(|matched| matched.index() >= recent_end)
        };
        replicas.iter().all(|id| *id == self.id || is_near(id))
    }

    /// Confirms that the replicas in `joining` have caught up.
    ///
    /// The progress recorded by the leader is not enough, because a replica may have restarted with an empty log under
    /// its old ID. That happens only in a group of two. Such a group needs both replicas to commit, so this method
    /// commits a no-op as proof.
    pub(crate) async fn confirm_caught_up(&self, joining: &[ReplicaId]) -> bool {
        if joining.is_empty() {
            return true;
        }
        let has_proof = |proposed: Result<_, _>| matches!(proposed, Ok(Ok(_)));
        self.have_caught_up(joining)
            && has_proof(timeout(PROOF_TIMEOUT, self.propose(Proposal::NoOp)).await)
            && self.have_caught_up(joining)
    }

    /// Takes the next step towards the members in `wanted`, if this replica leads. Returns the progress.
    ///
    /// `choose` returns those of `wanted` that are to vote, or `None` if the voters must not change now.
    ///
    /// # Errors
    /// The step failed, or its outcome is unknown. The leader can repeat the call.
    pub(crate) async fn follow(
        &self,
        wanted: &[ReplicaId],
        choose: impl FnOnce(&Members) -> Option<BTreeSet<ReplicaId>>,
    ) -> Result<Reconfiguration, MembershipChangeError> {
        if self.serving().is_err() {
            return Ok(Reconfiguration::NotLeader);
        }
        // A replica that waits before a damaged entry is not about to catch up.
        let damaged = self.log.repair.places().into_iter().map(|(_, index)| index.get());
        let recent_end = damaged.fold(self.recent_end(), u64::max);
        let members = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let membership = metrics.membership_config.membership();
            let replication = metrics.replication.iter().flatten();
            let is_near = |matched: &Option<crate::consensus::type_config::LogId>| {
                matched.is_some_and(|matched| matched.index() >= recent_end)
            };
            Members {
                voters: membership.voter_ids().collect(),
                learners: membership.non_write_voter_ids().collect(),
                is_joint: membership.get_joint_config().len() > 1,
                caught_up: replication.filter(|(_, matched)| is_near(matched)).map(|(id, _)| *id).collect(),
            }
        };
        let mut step = members.next_step(wanted, choose(&members), self.id);
        if self.log.deleted_damage().is_some() {
            step = members.step_around_damage(step);
        }
        let leaves_it_alone = matches!(&step, Step::SetVoters(_)) && wanted == [self.id] && !members.is_joint;
        if leaves_it_alone && !self.is_fit_to_be_alone().await {
            return Ok(Reconfiguration::InProgress);
        }
        // A voter that is to become a learner stays a member, so that it misses no entries.
        let is_demoted = |ids: &BTreeSet<ReplicaId>| members.voters.difference(ids).any(|id| wanted.contains(id));
        let retain = matches!(&step, Step::SetVoters(ids) if is_demoted(ids));
        let partition = self.log.identity;
        match &step {
            Step::Done | Step::Wait | Step::HandOver(_) => {}
            Step::AddLearners(ids) => tracing::info!(%partition, replicas = %listed(ids), "adding learners"),
            Step::SetVoters(ids) => tracing::info!(%partition, replicas = %listed(ids), "changing voters"),
            Step::Remove(ids) => tracing::info!(%partition, replicas = %listed(ids), "removing learners"),
        }
        let change = match step {
            Step::Done => return Ok(Reconfiguration::Done),
            Step::Wait => return Ok(Reconfiguration::InProgress),
            Step::HandOver(to) => {
                // If no replica can take over now, a later step tries again.
                let _ = self.transfer_leadership(|id| to.contains(&id)).await;
                return Ok(Reconfiguration::InProgress);
            }
            Step::AddLearners(ids) => ChangeMembers::AddNodes(ids.into_iter().map(|id| (id, ())).collect()),
            Step::SetVoters(ids) => ChangeMembers::ReplaceAllVoters(ids),
            Step::Remove(ids) => ChangeMembers::RemoveNodes(ids),
        };
        Lease::new(self.raft.clone(), self.peers.clone()).renew().await;
        self.raft
            .change_membership(change, retain)
            .await
            .map(|_| Reconfiguration::InProgress)
            .map_err(MembershipChangeError::from)
    }
}

// Verifies a log before its replica becomes the only one. Until then, the others can repair it.
impl Replica {
    /// Continues the verification. Returns whether it is complete: each entry is intact, or damaged on every replica.
    pub(super) async fn is_fit_to_be_alone(&self) -> bool {
        let resumed = self.verified.lock().take().filter(|verified| verified.at.elapsed() < VERIFY_PAUSE_MAX);
        let from = resumed.map_or(RaftIndex::ZERO, |verified| verified.end);
        let reader = self.log.reader.clone();
        let Ok((mut end, outcome)) = blocking(move || verify(&reader, from)).await else { return false };
        // The read has started a repair. A later call passes the place, or learns that no replica has a copy.
        if let Err(ReadError::Damaged(damage)) = &outcome {
            let log_start_offset = self.log.reader.log_start_offset();
            let unrepaired = self.log.repair.unrepaired(log_start_offset);
            let is_final = unrepaired.iter().any(|it| it.is_final && it.offsets.start == damage.offset);
            if is_final || damage.offset < log_start_offset {
                end = end.max(damage.index).next();
            }
        }
        *self.verified.lock() = Some(Verified { end, at: Instant::now() });
        matches!(outcome, Ok(true))
    }
}

fn listed(ids: &BTreeSet<ReplicaId>) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// The progress of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reconfiguration {
    /// The group has the target members.
    Done,
    /// More steps are needed.
    InProgress,
    /// Another replica leads, and is responsible for the change.
    NotLeader,
}

/// A membership change failed, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipChangeError {
    /// This replica lost the leadership.
    #[error("this replica no longer leads the group")]
    NotLeader,
    /// The group rejected the change, for example because an earlier one is in progress.
    #[error("the group rejected the membership change: {0}")]
    Refused(String),
    /// The replica has stopped.
    #[error("the replica has stopped")]
    Stopped,
}

impl From<RaftError<TypeConfig, ClientWriteError<TypeConfig>>> for MembershipChangeError {
    fn from(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Self {
        match error {
            RaftError::Fatal(_) => Self::Stopped,
            RaftError::APIError(ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_)) => {
                Self::NotLeader
            }
            RaftError::APIError(error) => Self::Refused(error.to_string()),
        }
    }
}

/// Reads committed entries. Returns the end of the intact ones, and whether that is the end of all.
fn verify(reader: &LogReader, from: RaftIndex) -> (RaftIndex, Result<bool, ReadError>) {
    let mut source = reader.source(from..reader.committed_end());
    let mut end = from;
    let mut read_bytes = 0;
    while read_bytes < VERIFY_STEP_BYTES {
        let frames = match source.next_part(VERIFY_PART_BYTES) {
            Ok(Some(part)) => part.frames,
            last => return (end, last.map(|_| true)),
        };
        read_bytes += frames.iter().map(|frame| frame.frame_bytes() as u64).sum::<u64>();
        end = frames.last().map_or(end, |last| last.stamp().index.next());
    }
    (end, Ok(false))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidelog_proto::ids::BrokerId;

    use super::*;

    fn id(broker: u32) -> ReplicaId {
        ReplicaId::new(BrokerId::new(broker), 1)
    }

    fn ids(brokers: &[u32]) -> BTreeSet<ReplicaId> {
        brokers.iter().copied().map(id).collect()
    }

    /// Simulates the effect of a step on the members. Assumes that new learners catch up before the next step.
    fn take(members: &mut Members, step: &Step) {
        match step {
            Step::Done | Step::Wait | Step::HandOver(_) => {}
            Step::AddLearners(new) => members.learners.extend(new),
            Step::SetVoters(voters) => {
                let kept: BTreeSet<_> = members.learners.difference(voters).copied().collect();
                members.learners = kept;
                members.voters = voters.clone();
                members.is_joint = false;
            }
            Step::Remove(gone) => members.learners.retain(|id| !gone.contains(id)),
        }
        members.caught_up = members.voters.union(&members.learners).copied().collect();
    }

    #[test]
    fn replica_catches_up_with_the_log_end_of_a_moment_ago() {
        let (mut ends, begin) = (RecentEnds::default(), Instant::now());
        let mut at = |ms: u64, last: u64| ends.note(begin + Duration::from_millis(ms), last);
        assert_eq!((at(0, 10), at(300, 20), at(600, 30), at(900, 40)), (10, 20, 10, 20));
        let days = 86_400_000;
        assert_eq!((at(days, 5000), at(days + 100, 5001), at(days + 700, 5002)), (5000, 5001, 5001));
    }

    #[test]
    fn replacing_a_replica_never_reduces_the_number_of_voters() {
        let mut members = Members { voters: ids(&[1, 2, 3]), ..Members::default() };
        let (wanted, all) = ([id(1), id(2), id(4)], || Some(ids(&[1, 2, 4])));
        assert_eq!(members.next_step(&wanted, all(), id(1)), Step::AddLearners(ids(&[4])));
        members.learners = ids(&[4]);
        assert_eq!(members.next_step(&wanted, all(), id(1)), Step::Wait);
        members.caught_up = ids(&[4]);
        assert_eq!(members.next_step(&wanted, all(), id(1)), Step::SetVoters(ids(&[1, 2, 4])));
        members.is_joint = true;
        assert_eq!(
            members.next_step(&wanted, all(), id(2)),
            Step::SetVoters(ids(&[1, 2, 4])),
            "the next leader resumes the change"
        );
    }

    #[test]
    fn members_that_are_not_chosen_stay_learners() {
        let mut members = Members { voters: ids(&[1]), ..Members::default() };
        let wanted: Vec<_> = (1..=4).map(id).collect();
        take(&mut members, &Step::AddLearners(ids(&[2, 3, 4])));
        assert_eq!(members.next_step(&wanted, None, id(1)), Step::Wait);
        assert_eq!(members.next_step(&wanted, Some(ids(&[1, 3, 4])), id(1)), Step::SetVoters(ids(&[1, 3, 4])));
        take(&mut members, &Step::SetVoters(ids(&[1, 3, 4])));
        assert_eq!(members.next_step(&wanted, Some(ids(&[1, 3, 4])), id(1)), Step::Done);
    }

    proptest! {
        #[test]
        fn every_membership_change_reaches_the_target_members(
            voters in prop::collection::btree_set(1..6_u32, 1..4),
            learners in prop::collection::btree_set(1..6_u32, 0..4),
            wanted in prop::collection::btree_set(1..6_u32, 1..5),
            voter_count in 1..5_usize,
        ) {
            let (voters, learners): (Vec<_>, Vec<_>) =
                (voters.iter().copied().collect(), learners.difference(&voters).copied().collect());
            let mut members = Members { voters: ids(&voters), learners: ids(&learners), ..Members::default() };
            let wanted: Vec<_> = wanted.into_iter().map(id).collect();
            let voter_count = voter_count.min(wanted.len());
            let mut leader = *members.voters.first().expect("the group has a voter");
            for _ in 0..10 {
                let step = members.next_step(&wanted, Some(wanted[..voter_count].iter().copied().collect()), leader);
                match &step {
                    Step::SetVoters(voters) => prop_assert!(voters.contains(&leader), "the leader stays a voter"),
                    Step::HandOver(successors) => leader = *successors.first().expect("there is a successor"),
                    _ => {}
                }
                take(&mut members, &step);
            }
            let all: BTreeSet<_> = members.voters.union(&members.learners).copied().collect();
            prop_assert_eq!(all, wanted.iter().copied().collect::<BTreeSet<_>>());
            prop_assert_eq!(members.voters.len(), voter_count);
        }
    }
}
