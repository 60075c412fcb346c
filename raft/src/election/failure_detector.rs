//! Detects failed leaders and starts elections.
//!
//! Idle groups exchange no messages and have no timers: each broker sends one heartbeat for all groups that it leads.
//! The detector checks a group when its replica or a claim to it changes, and all groups when a broker goes down or
//! comes up. It starts every election of this broker, a bounded number at a time.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use openraft::async_runtime::WatchReceiver;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::{BrokerId, RaftTerm};
use tokio::time::{Instant, sleep_until};

use super::pre_vote;
use super::schedule::Schedule;
use super::situation::{Need, Situation, reaches_majority};
use crate::peers::{LeaderClaim, Open, PeerHeartbeats, Peers};
use crate::state_machine::RaftHandle;
use crate::tasks::{TaskKind, spawn};

/// How often the failure detector checks which brokers are silent.
const LOOK: Duration = Duration::from_millis(100);

/// Starts to monitor the leaders of all groups that this broker opens. Does nothing if it was called before.
pub(crate) fn start(peers: &Peers) {
    let detector = || Detector { peers: peers.clone(), schedule: Schedule::default(), greeted: BTreeSet::new() };
    peers.failure_detector().get_or_init(|| {
        spawn(TaskKind::Owned(peers.supervisor()), "failure detector", detector().run()).abort_handle()
    });
}

struct Detector {
    peers: Peers,
    schedule: Schedule,
    /// The groups whose replica has been in contact with a leader since it was opened. Any other replica may have
    /// missed a commit, of which an idle leader does not inform it by itself.
    greeted: BTreeSet<LogIdentity>,
}

impl Detector {
    /// Runs until the task is aborted.
    async fn run(mut self) {
        let peers = self.peers.clone();
        let mut attempts = FuturesUnordered::new();
        let mut news = peers.leaders();
        let mut next_look = Instant::now();
        let mut ended = Vec::new();
        loop {
            let now = Instant::now();
            if now >= next_look {
                peers.link_all();
                peers.liveness().expire(now - next_look);
                next_look = now + LOOK;
            }
            news.borrow_and_update();
            for raft in self.check(std::mem::take(&mut ended), now) {
                // The triggers fail only if their group has stopped.
                drop(raft.trigger().reset_backoff([]).await);
                drop(raft.trigger().heartbeat().await);
            }
            while let Some((group, need)) = self.schedule.start_next(now) {
                attempts.push(pre_vote::attempt(peers.clone(), group, need).map(move |is_met| (group, need, is_met)));
            }
            tokio::select! {
                biased;
                Some(attempt) = attempts.next() => ended.push(attempt),
                () = peers.groups().changed.filled() => {}
                _ = news.changed() => {}
                () = sleep_until(self.schedule.next_due().map_or(next_look, |due| due.min(next_look))) => {}
            }
            // Let the groups run, so that the next round handles their changes together.
            tokio::task::yield_now().await;
            ended.extend(std::iter::from_fn(|| attempts.next().now_or_never().flatten()));
        }
    }

    /// Checks the groups that may have changed, and those whose attempts have `ended`. Returns the leaders that must
    /// contact their followers at once, because either side may have missed a message.
    fn check(&mut self, ended: Vec<(LogIdentity, Need, bool)>, now: Instant) -> Vec<RaftHandle> {
        let peers = self.peers.clone();
        let mut groups = peers.groups().changed.take();
        let mut heard = peers.liveness().heard();
        let all = peers.groups().all();
        let news = heard.take_news();
        groups.extend(news.groups);
        for (group, need, is_met) in ended {
            self.schedule.end(group);
            groups.insert(group);
            if is_met && matches!(need, Need::Contact(_)) {
                self.greeted.insert(group);
            }
        }
        if news.has_liveness_changed {
            self.schedule.reset_back_off();
        }
        if news.has_liveness_changed || !news.linked.is_empty() {
            groups.extend(all.keys());
        }
        let mut claims = Vec::new();
        let mut heartbeats = Vec::new();
        for group in groups {
            peers.groups().active.add(group);
            let open = all.get(&group).filter(|open| !open.progress.has_stopped());
            match open {
                Some(open) if has_leader_role(open) => {
                    self.greeted.insert(group);
                    self.schedule.plan(group, None, now);
                    let (claim, needs_heartbeat) = check_leader(group, open, &heard, &news.linked);
                    claims.push((group, claim));
                    heartbeats.extend(needs_heartbeat.then(|| open.raft.clone()));
                    continue;
                }
                Some(open) => self.check_follower(group, open, &heard, now),
                None => {
                    self.greeted.remove(&group);
                    self.schedule.plan(group, None, now);
                    all.get(&group).inspect(|stopped| stopped.set_cut_off(true));
                }
            }
            claims.push((group, None));
        }
        drop((heard, all));
        peers
            .led()
            .send_if_modified(|led| claims.into_iter().filter(|(group, claim)| led.set(*group, *claim)).count() > 0);
        heartbeats
    }

    fn check_follower(&mut self, group: LogIdentity, open: &Open, heard: &PeerHeartbeats, now: Instant) {
        let leadership = *open.leadership.borrow();
        let is_led = leadership.leader.is_some_and(|leader| heard.leads(leader, group));
        open.set_cut_off(!is_led);
        // A leader of a later term has contacted this replica, or it would not know that leader.
        let is_greeted = self.greeted.contains(&group) || u64::from(leadership.epoch.get()) > open.first_term;
        let situation = if is_led && is_greeted { None } else { Situation::of(group, open, heard) };
        self.schedule.plan(group, situation, now);
    }
}

fn has_leader_role(open: &Open) -> bool {
    open.raft.server_metrics().borrow_watched().current_leader == Some(open.replica)
}

/// Returns the claim that this broker's heartbeats make for a leader, and whether the leader must send Raft heartbeats.
/// `linked` are the brokers with a new connection.
fn check_leader(
    group: LogIdentity,
    open: &Open,
    heard: &PeerHeartbeats,
    linked: &BTreeSet<BrokerId>,
) -> (Option<LeaderClaim>, bool) {
    let (term, is_heard, has_new_link) = {
        let metrics = open.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let has_new_link = members.nodes().any(|(member, ())| linked.contains(&member.broker()));
        (RaftTerm::new(metrics.vote.leader_id.term), reaches_majority(open.replica, members, heard), has_new_link)
    };
    // Claim the leadership only while this broker hears from a majority. Otherwise, after a one-way network failure,
    // followers would keep a leader that gets no replies and cannot commit.
    open.set_cut_off(!is_heard);
    let claim = (is_heard && open.is_leading()).then_some(LeaderClaim { term, leader: open.replica });
    // A successor is a replica that claims to lead in a later term. Raft heartbeats make this leader discover that
    // term. Trigger them only once per successor, because the local Raft group does not respond while its disk is
    // stalled.
    let successor = heard.leader(group).filter(|claim| claim.term > term);
    (claim, successor.is_some_and(|claim| open.set_successor(claim)) || has_new_link)
}
