//! Detects failed leaders and starts elections.
//!
//! Idle groups exchange no messages: each broker sends one heartbeat for all groups that it leads. A replica's election
//! timeout therefore runs only while no broker claims to lead the replica's group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tidelog_log::LogIdentity;
use tidelog_proto::api::peer::answer::Message as Reply;
use tidelog_proto::api::peer::request::Message;
use tidelog_proto::ids::{BrokerId, RaftTerm};
use tokio::time::{Instant, timeout};

use crate::consensus::type_config::{TypeConfig, Vote};
use crate::peers::{LeaderClaim, LedGroups, Open, PeerHeartbeats, Peers, wire};
use crate::replica_id::ReplicaId;

/// How often the failure detector checks all groups. A heartbeat that reports a change triggers an earlier check.
const LOOK: Duration = Duration::from_millis(100);

/// Staggers elections after a leader fails. The replicas are ranked from 0, and each waits its rank times this delay.
const TURN: Duration = Duration::from_millis(150);

/// The timeout for pre-votes.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// The minimum interval between a group's attempts to find or elect a leader.
const ASK_AGAIN: Duration = Duration::from_millis(300);

/// What the failure detector tracks for a group that has no known live leader.
#[derive(Debug, Default)]
struct Unled {
    /// When this replica last asked a leader for heartbeats, or started an election.
    asked: Option<Instant>,
}

/// What the failure detector has decided to do about a group.
enum Action {
    /// Send Raft heartbeats to the followers, because either side may have missed a leader change.
    Heartbeat(Open),
    /// Another replica claims to be the leader. Ask it to confirm that with a Raft heartbeat.
    Ask(LogIdentity, Open, LeaderClaim),
    /// Start an election, because the leader's broker is down and it is this replica's turn to be the candidate.
    TakeOver(LogIdentity, Open),
}

/// Starts to monitor the leaders of all groups that this broker opens. Does nothing if it was called before.
pub(crate) fn start(peers: &Peers) {
    peers.failure_detector().get_or_init(|| tokio::spawn(run(peers.clone())).abort_handle());
}

/// Checks all groups until the task is aborted.
async fn run(peers: Peers) {
    let (mut unled, mut news) = (BTreeMap::new(), peers.liveness().news());
    loop {
        news.borrow_and_update();
        peers.link_all();
        for action in look(&peers, &mut unled) {
            // Errors are ignored, because an action fails only if its group has stopped.
            match action {
                Action::Heartbeat(open) => drop(open.raft.trigger().heartbeat().await),
                Action::Ask(group, open, claim) => drop(tokio::spawn(ask(peers.clone(), group, open, claim))),
                Action::TakeOver(group, open) => drop(tokio::spawn(take_over(peers.clone(), group, open))),
            }
        }
        // Wait for a reported change or for the next periodic check. Either outcome leads to another round.
        drop(timeout(LOOK, news.changed()).await);
    }
}

/// Checks all groups once. Returns the actions to take.
fn look(peers: &Peers, unled: &mut BTreeMap<LogIdentity, Unled>) -> Vec<Action> {
    let mut heard = peers.liveness().heard();
    let has_new_links = heard.take_new_links();
    let all_up = peers.others().iter().all(|broker| heard.is_up(*broker));
    let (mut actions, mut led) = (Vec::new(), Vec::new());
    let open = peers.groups().all();
    for (group, open) in open.iter() {
        let leadership = *open.leadership.borrow();
        let (has_leader_role, term) = {
            let metrics = open.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_leader == Some(open.replica), RaftTerm::new(metrics.vote.leader_id.term))
        };
        if has_leader_role {
            settle(unled, *group, open);
            // Advertise this leadership in broker heartbeats only while this broker hears from a majority. Otherwise,
            // after a one-way network failure, followers would keep a leader that gets no replies and cannot commit.
            let is_heard = all_up || is_heard_by_majority(open, &heard);
            open.set_cut_off(!is_heard);
            if open.is_leading() && is_heard {
                led.push((*group, LeaderClaim { term, leader: open.replica }));
            }
            let successor = heard.leader(*group).filter(|claim| claim.term > term);
            // A successor is a replica that claims to lead in a later term. Raft heartbeats make this leader discover
            // that term. Trigger them only once per successor, because the local Raft group does not respond while its
            // disk is stalled.
            if successor.is_some_and(|claim| open.set_successor(claim)) || has_new_links {
                actions.push(Action::Heartbeat(open.clone()));
            }
        } else if leadership.leader.is_some_and(|leader| heard.leads(leader, *group)) {
            settle(unled, *group, open);
            open.set_cut_off(false);
        } else {
            open.set_cut_off(true);
            actions.extend(stand(unled.entry(*group).or_default(), *group, open, &heard, leadership.leader));
        }
    }
    unled.retain(|group, _| open.contains_key(group));
    peers.led().send_if_modified(|old| {
        let is_news = old.groups != led;
        if is_news {
            *old = LedGroups { version: old.version + 1, groups: led };
        }
        is_news
    });
    actions
}

/// Stops the election timeout of a replica that has a leader.
fn settle(unled: &mut BTreeMap<LogIdentity, Unled>, group: LogIdentity, open: &Open) {
    if unled.remove(&group).is_some() {
        open.raft.runtime_config().tick(false);
    }
}

/// Starts the election timeout of a leaderless replica. May return an action that can find a leader sooner.
fn stand(
    unled: &mut Unled,
    group: LogIdentity,
    open: &Open,
    heard: &PeerHeartbeats,
    leader: Option<BrokerId>,
) -> Option<Action> {
    // openraft starts an election when the timeout ends.
    open.raft.runtime_config().tick(true);
    if unled.asked.is_some_and(|asked| asked.elapsed() < ASK_AGAIN) {
        return None;
    }
    if let Some(claim) = heard.leader(group) {
        unled.asked = Some(Instant::now());
        return Some(Action::Ask(group, open.clone(), claim));
    }
    let gone_for = heard.gone_for(leader?)?;
    let turn = turn(group, open, leader?)?;
    if gone_for < TURN * turn {
        return None;
    }
    unled.asked = Some(Instant::now());
    Some(Action::TakeOver(group, open.clone()))
}

/// Returns this replica's rank among the candidates after broker `gone` has failed; `None` if it is not a voter. Rank 0
/// starts an election first. The order differs by partition, to spread the failed broker's leaderships.
fn turn(group: LogIdentity, open: &Open, gone: BrokerId) -> Option<u32> {
    let others: Vec<ReplicaId> = voters(open).into_iter().filter(|voter| voter.broker() != gone).collect();
    let place = others.iter().position(|voter| *voter == open.replica)?;
    let first = usize::try_from(group.partition.get()).unwrap_or(0) % others.len();
    u32::try_from((place + others.len() - first) % others.len()).ok()
}

fn voters(open: &Open) -> BTreeSet<ReplicaId> {
    open.raft.server_metrics().borrow_watched().membership_config.voter_ids().collect()
}

fn is_heard_by_majority(open: &Open, heard: &PeerHeartbeats) -> bool {
    let is_there = |id: &ReplicaId| *id == open.replica || heard.is_up(id.broker());
    let metrics = open.raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let mut configs = metrics.membership_config.membership().get_joint_config().iter();
    configs.all(|config| config.iter().filter(|id| is_there(id)).count() * 2 > config.len())
}

/// Sends a pre-vote request to a replica that claims to lead. This makes it send Raft heartbeats to all followers.
async fn ask(peers: Peers, group: LogIdentity, open: Open, claim: LeaderClaim) {
    let ballot = ballot(&open, false);
    let request = wire::request(group, claim.leader, Message::PreVote(wire::ballot(&ballot)));
    let link = peers.link(claim.leader.broker());
    drop(timeout(ASK_TIMEOUT, link.urgent.ask(request, ASK_TIMEOUT)).await);
}

/// Starts an election right after the leader's broker went down, without waiting for the election timeout. A majority
/// must grant a pre-vote first.
async fn take_over(peers: Peers, group: LogIdentity, open: Open) {
    // Remember the current vote. If the vote changes while pre-votes are collected, another replica may have become
    // leader, and the pre-votes are stale.
    let vote = open.raft.server_metrics().borrow_watched().vote;
    let (me, ballot) = (open.replica, ballot(&open, true));
    let voters = voters(&open);
    let mut answers: FuturesUnordered<_> =
        voters.iter().filter(|voter| **voter != me).map(|voter| would_vote(&peers, group, *voter, &ballot)).collect();
    // The failed broker does not answer, so stop as soon as there is a majority.
    let mut granted = 1;
    while granted * 2 <= voters.len() {
        match answers.next().await {
            Some(true) => granted += 1,
            Some(false) => {}
            None => return,
        }
    }
    drop(answers);
    let request = TransferLeaderRequest::new(vote, open.replica, None);
    drop(open.raft.handle_transfer_leader(request).await);
}

/// Asks a replica for a pre-vote.
async fn would_vote(peers: &Peers, group: LogIdentity, voter: ReplicaId, ballot: &VoteRequest<TypeConfig>) -> bool {
    let request = wire::request(group, voter, Message::PreVote(wire::ballot(ballot)));
    let link = peers.link(voter.broker());
    let answer = timeout(ASK_TIMEOUT, link.urgent.ask(request, ASK_TIMEOUT)).await;
    matches!(answer, Ok(Some(Reply::Ballot(answer))) if answer.granted)
}

/// Answers a pre-vote request. Denies it while broker heartbeats show a live leader, even if the group has long been
/// idle.
pub(crate) async fn pre_vote(
    peers: &Peers,
    caller: BrokerId,
    group: LogIdentity,
    open: Open,
    request: VoteRequest<TypeConfig>,
) -> Option<VoteResponse<TypeConfig>> {
    let leader = open.leadership.borrow().leader;
    let is_leading = open.is_leading();
    if is_leading {
        // A pre-vote request shows that its sender has not heard from this leader, so send Raft heartbeats now.
        open.raft.trigger().heartbeat().await.ok()?;
    }
    let others = peers.liveness();
    let is_led = is_leading || leader.is_some_and(|leader| leader != caller && others.heard().leads(leader, group));
    if !is_led && !request.leadership_transfer {
        return open.raft.pre_vote(request).await.ok();
    }
    let vote = open.raft.server_metrics().borrow_watched().vote;
    let last = open.raft.data_metrics().borrow_watched().last_log;
    Some(VoteResponse::new(vote, last, !is_led && request.last_log_id >= last))
}

/// Creates the request with which this replica asks for votes in the next term.
fn ballot(open: &Open, is_leader_gone: bool) -> VoteRequest<TypeConfig> {
    let term = open.raft.server_metrics().borrow_watched().vote.leader_id.term;
    let last = open.raft.data_metrics().borrow_watched().last_log;
    let mut request = VoteRequest::new(Vote::new(term + 1, open.replica), last);
    request.leadership_transfer = is_leader_gone;
    request
}
