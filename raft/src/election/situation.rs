//! Why a replica lacks a leader, what it does about that, and how long it waits first.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tidelog_log::LogIdentity;
use tidelog_state::ReplicaId;

use crate::consensus::membership::Membership;
use crate::consensus::type_config::Vote;
use crate::peers::{LeaderClaim, Open, PeerHeartbeats};

/// Staggers elections. The candidates of a group are ranked from 0, and each waits its rank times this delay.
const TURN: Duration = Duration::from_millis(150);

/// How long a replica waits before it contacts a broker that claims to lead. A new leader's first entry is usually on
/// its way.
const CLAIM_WAIT: Duration = Duration::from_millis(50);

/// How long a replica waits after the leader's broker has fallen silent.
const SILENCE_WAIT: Duration = Duration::from_millis(700);

/// How long a replica waits while an election or a transfer may be in progress, or a claim may be on its way.
const ELECTION_WAIT: Duration = Duration::from_secs(1);

/// What a replica without a leader needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// Another replica claims to lead. It must confirm that with a Raft heartbeat.
    Contact(LeaderClaim),
    /// The leader's broker refuses connections, so an election need not wait for leases. Holds the replica's vote.
    TakeOver(Vote),
    /// An ordinary election. Holds the replica's vote.
    Election(Vote),
}

/// The next step of a replica without a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Situation {
    pub(super) need: Need,
    /// How long the situation must last before the replica acts.
    pub(super) wait: Duration,
    /// The replica's rank among the candidates. Rank 0 acts first.
    pub(super) rank: u32,
}

impl Situation {
    /// Returns the situation of a replica that does not lead. Returns `None` if the replica can only wait: it does not
    /// vote, or a majority is down.
    pub(super) fn of(group: LogIdentity, open: &Open, heard: &PeerHeartbeats) -> Option<Self> {
        if let Some(claim) = heard.leader(group) {
            return Some(Self { need: Need::Contact(claim), wait: CLAIM_WAIT, rank: 0 });
        }
        let leader = open.leadership.borrow().leader;
        let metrics = open.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        // A voter whose removal is not committed may have the longest log, and must then be able to lead.
        let mut voters: BTreeSet<_> =
            members.voter_ids().chain(metrics.committed_membership_config.voter_ids()).collect();
        if !voters.contains(&open.replica) || !reaches_majority(open.replica, members, heard) {
            return None;
        }
        let election = Need::Election(metrics.vote);
        if voters.len() == 1 {
            // The only voter wins as soon as its vote is durable.
            let is_elected = metrics.state == ServerState::Candidate && metrics.vote.leader_id.term > open.first_term;
            return (!is_elected).then_some(Self { need: election, wait: Duration::ZERO, rank: 0 });
        }
        voters.retain(|voter| *voter == open.replica || Some(voter.broker()) != leader);
        let rank = rank(group, &voters, open.replica);
        let (need, wait, rank) = match leader {
            Some(leader) if heard.is_gone(leader) => (Need::TakeOver(metrics.vote), Duration::ZERO, rank),
            Some(leader) if !heard.is_up(leader) => (election, SILENCE_WAIT, rank),
            Some(_) => (election, ELECTION_WAIT, rank),
            None if !open.is_preferred => (election, ELECTION_WAIT, rank + 1),
            None if metrics.vote.leader_id.term > open.first_term => (election, ELECTION_WAIT, 0),
            None => (election, Duration::ZERO, 0),
        };
        Some(Self { need, wait: wait + TURN * rank, rank })
    }
}

/// Returns the rank of `me` among the candidates. The order differs by topic and partition, to spread a failed broker's
/// leaderships.
pub(crate) fn rank(group: LogIdentity, candidates: &BTreeSet<ReplicaId>, me: ReplicaId) -> u32 {
    let place = candidates.iter().position(|candidate| *candidate == me).unwrap_or(0);
    let number = usize::try_from(group.partition.get()).unwrap_or(0) + usize::from(group.topic_id.as_bytes()[15]);
    u32::try_from((place + number) % candidates.len()).unwrap_or(0)
}

/// Checks whether the replicas on live brokers are a quorum.
pub(super) fn reaches_majority(me: ReplicaId, members: &Membership, heard: &PeerHeartbeats) -> bool {
    is_quorum(members, |voter| voter == me || heard.is_up(voter.broker()))
}

/// Checks whether the voters that `counts` selects are a quorum. During a change of the voters, that takes a majority
/// of both the old and the new ones.
pub(super) fn is_quorum(members: &Membership, counts: impl Fn(ReplicaId) -> bool) -> bool {
    let mut configs = members.get_joint_config().iter();
    configs.all(|config| config.iter().filter(|voter| counts(**voter)).count() * 2 > config.len())
}
