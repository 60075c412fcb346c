//! Pre-votes: a replica starts an election only if a majority would vote for it, so it never disturbs a live leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tidelog_log::LogIdentity;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::request::Message;
use tidelog_state::ReplicaId;
use tokio::time::timeout;

use super::situation::{Need, is_quorum};
use crate::consensus::type_config::{TypeConfig, Vote};
use crate::peers::{Open, Peers, wire};

/// The timeout for pre-votes.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an election counts as in progress: two round trips at the timeout of votes.
const ELECTED_WITHIN: Duration = Duration::from_secs(2);

/// A replica whose disk has made no progress for this long is no candidate.
const DISK_STALL: Duration = Duration::from_secs(2);

/// Makes one attempt to get a leader for this broker's replica of a group. Returns whether it succeeded.
pub(super) fn attempt(peers: Peers, group: LogIdentity, need: Need) -> BoxFuture<'static, bool> {
    async move {
        let Some(open) = peers.groups().all().get(&group).cloned() else { return false };
        match need {
            // A leader that receives a pre-vote request sends Raft heartbeats to all followers.
            Need::Contact(claim) => ask(&peers, group, claim.leader, &ballot(&open, false)).await.is_some(),
            Need::TakeOver(vote) | Need::Election(vote) => {
                let is_leader_gone = matches!(need, Need::TakeOver(_));
                timeout(ASK_TIMEOUT + ELECTED_WITHIN, elect(&peers, &open, vote, is_leader_gone)).await == Ok(true)
            }
        }
    }
    .boxed()
}

/// Runs an election if a majority grants a pre-vote and the replica's vote is still `vote`. Returns whether the group
/// has a new leader.
async fn elect(peers: &Peers, open: &Open, vote: Vote, is_leader_gone: bool) -> bool {
    if open.log.stalls.is_stalled() || open.log.stalled_for() > Some(DISK_STALL) {
        return false;
    }
    let group = open.log.identity;
    let me = open.replica;
    let ballot = &ballot(open, is_leader_gone);
    let members = Arc::clone(&open.raft.server_metrics().borrow_watched().membership_config);
    // A broker that is down would only make the attempt last until its timeout.
    let others = members.voter_ids().filter(|voter| *voter != me && peers.is_up(voter.broker()));
    let mut answers: FuturesUnordered<_> =
        others.map(|voter| async move { (voter, ask(peers, group, voter, ballot).await) }).collect();
    let mut granted = BTreeSet::from([me]);
    let mut is_outdated = false;
    while !is_quorum(members.membership(), |voter| granted.contains(&voter)) {
        let Some((voter, answer)) = answers.next().await else {
            if is_outdated && stays_in_term(open, vote).await {
                // The pre-vote of openraft adopts the later term, which the next attempt needs.
                drop(open.raft.trigger().elect(true).await);
            }
            return false;
        };
        let Some(answer) = answer else { continue };
        granted.extend(answer.vote_granted.then_some(voter));
        is_outdated |= answer.vote.leader_id.term > vote.leader_id.term;
    }
    drop(answers);
    // If the vote has changed meanwhile, another replica may have become leader, and the pre-votes are stale.
    if open.raft.server_metrics().borrow_watched().vote != vote || open.term() > vote.leader_id.term {
        return false;
    }
    let started = match is_leader_gone {
        true => open.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, me, None)).await.map(drop),
        // openraft repeats the pre-vote, and so notices a leader that has appeared in the meantime.
        false => open.raft.trigger().elect(true).await,
    };
    let mut leadership = open.leadership.clone();
    let is_new = |epoch: u32| u64::from(epoch) > vote.leader_id.term;
    let elected = leadership.wait_for(|now| is_new(now.epoch.get()) && now.is_settled(me.broker()));
    started.is_ok() && timeout(ELECTED_WITHIN, elected).await.is_ok_and(|elected| elected.is_ok())
}

/// Checks that no candidate or leader brings the replica into a later term. The request of one may be on its way, and a
/// pre-vote that runs just after it would depose the winner.
async fn stays_in_term(open: &Open, vote: Vote) -> bool {
    let mut metrics = open.raft.server_metrics();
    let has_voted = async { while metrics.borrow_and_update().vote == vote && metrics.changed().await.is_ok() {} };
    timeout(ASK_TIMEOUT, has_voted).await.is_err() && open.term() == vote.leader_id.term
}

/// Asks a replica for a pre-vote; `None` if it does not answer.
async fn ask(
    peers: &Peers,
    group: LogIdentity,
    voter: ReplicaId,
    ballot: &peer::Ballot,
) -> Option<VoteResponse<TypeConfig>> {
    let request = wire::request(group, voter, Message::PreVote(ballot.clone()));
    let link = peers.link(voter.broker());
    wire::read_ballot_answer(timeout(ASK_TIMEOUT, link.urgent.ask(request, ASK_TIMEOUT)).await.ok()??)
}

/// Creates the request with which this replica asks for votes in the next term.
fn ballot(open: &Open, is_leader_gone: bool) -> peer::Ballot {
    let vote = open.raft.server_metrics().borrow_watched().vote;
    let last = open.raft.data_metrics().borrow_watched().last_log;
    let mut request = VoteRequest::new(Vote::new(vote.leader_id.term + 1, open.replica), last);
    request.leadership_transfer_from = is_leader_gone.then_some(vote);
    wire::ballot(&request, &open.log.history)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use tidelog_log::environment::simulated::SimulatedEnvironment;

    use super::*;
    use crate::cluster_tests::machines::{Broker, GROUP, Machines, append_somewhere, replicas, until};
    use crate::partition::full_disk_tests::RunningMachine;
    use crate::replicated_log::ReplicatedLog;

    /// Regression: if a sync took longer than the turn of a candidate, the next candidate split the vote, or
    /// deposed the winner.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn candidate_refuses_a_rival_while_it_syncs_its_own_vote() {
        let (machines, disk) = (Machines::new(2), RunningMachine::new(SimulatedEnvironment::new(1)));
        let first = machines.start(1, None);
        let second = machines.start_on(Arc::new(disk.machine.clone()), 2, Some(first.host.me().identity.cluster_id));
        let groups = [first.open(&replicas(1..=2)).await, second.open(&replicas(1..=2)).await];
        append_somewhere(&groups, 0, "first").await;
        let transfer = async || {
            groups[1].transfer_leadership(Some(first.id())).await.ok();
            groups[0].leadership().borrow().is_serving
        };
        until("the first broker leads", transfer).await;
        let open = |broker: &Broker| broker.host.peers().groups().all().get(&GROUP).cloned().expect("it is open");
        let (rival, candidate) = (open(&first), open(&second));
        let grants = async || {
            let answer = first.within(ask(first.host.peers(), GROUP, candidate.replica, &ballot(&rival, true))).await;
            answer.map(|answer| answer.vote_granted)
        };
        until("a follower grants a pre-vote", async || grants().await == Some(true)).await;

        disk.is_stalled.store(true, Ordering::Relaxed);
        let vote = candidate.raft.server_metrics().borrow_watched().vote;
        let take_over =
            candidate.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, candidate.replica, None));
        take_over.await.expect("it runs").expect("it has the whole log");
        until("a candidate refuses it", async || grants().await == Some(false)).await;
        assert!(!stays_in_term(&candidate, vote).await, "it starts no further election");
        disk.is_stalled.store(false, Ordering::Relaxed);
    }
}
