//! The health of a replica, judged by its progress, and the task that monitors it.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use openraft::async_runtime::WatchReceiver;
use tidelog_proto::ids::{BrokerId, LeaderEpoch};
use tidelog_state::metadata::METADATA_LOG;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::election::leadership::follow_leadership;
use crate::election::progress::follow_progress;
use crate::election::removed_leader::step_down_when_removed;
use crate::election::role_changes::role_changes;
use crate::peers::{Open, Peers};
use crate::replica::Replica;
use crate::replicated_log::Leadership;
use crate::tasks::{TaskKind, spawn};

/// A replica is out of sync if its disk has completed no write for this long.
const DISK_STALL: Duration = Duration::from_secs(5);

/// Within this time, a failed append stops its replica by itself, and reports the error to the waiting requests.
const FAILS_WITHIN: Duration = Duration::from_millis(500);

/// The health of a group, as one of its replicas sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupHealth {
    /// Whether the group has a leader that reaches a majority and commits.
    pub is_led: bool,
    /// The brokers whose replicas are offline, cannot write, or have lacked an entry for 5 s. Only the leader knows
    /// this of other brokers.
    pub out_of_sync: Vec<BrokerId>,
}

impl GroupHealth {
    /// Checks whether the group has no leader or is under-replicated.
    #[must_use]
    pub fn is_troubled(&self) -> bool {
        !self.is_led || !self.out_of_sync.is_empty()
    }
}

/// Starts the task that publishes the leadership and the progress of a replica, and reports when it stops.
pub(super) fn monitor(
    peers: &Peers,
    open: Open,
    leadership: watch::Sender<Leadership>,
    won: impl Fn(LeaderEpoch) + Send + 'static,
) -> JoinHandle<()> {
    let changes = Arc::clone(&peers.groups().changed);
    let stopped = Arc::clone(&peers.groups().stopped);
    let stops = peers.metrics().replicas_stopped.clone();
    let (poison, poisoned) = mpsc::channel(1);
    open.log.reader.on_poison(move |cause| drop(poison.try_send(cause)));
    let roles = role_changes(&open.raft, peers.supervisor());
    spawn(TaskKind::Owned(peers.supervisor()), "replica", async move {
        let partition = open.log.identity;
        let changed = || changes.add(partition);
        let followed = join3(
            follow_leadership(&open, roles.clone(), leadership, won, changed),
            step_down_when_removed(&open, roles.clone(), changed),
            follow_progress(&open, roles, changed),
        );
        tokio::select! {
            biased;
            ((), (), ()) = followed => {}
            never = stop_when_poisoned(&open, poisoned) => match never {},
        }
        open.progress.note_stopped();
        changed();
        if open.log.stalls.is_closing() {
            return;
        }
        stops.inc();
        let error = open.raft.metrics().borrow_watched().running_state.clone().err();
        tracing::error!(%partition, error = error.map(tracing::field::display), "replica stopped, will reopen it");
        if partition != METADATA_LOG {
            stopped.add(partition);
        }
    })
}

/// Stops a replica whose log is poisoned by a write for which no request waits, such as a checkpoint. Otherwise it would
/// count as in sync until its next append.
async fn stop_when_poisoned(open: &Open, mut poisoned: mpsc::Receiver<String>) -> Infallible {
    if let Some(error) = poisoned.recv().await {
        sleep(FAILS_WITHIN).await;
        tracing::error!(partition = %open.log.identity, error, "background write failed");
        // The shutdown gets a task of its own, because openraft does not allow cancelling it.
        let raft = open.raft.clone();
        spawn(TaskKind::Detached, "shut a replica down", async move { drop(raft.shutdown().await) });
    }
    pending().await
}

impl Replica {
    /// Returns the health of the group.
    pub(crate) fn health(&self) -> GroupHealth {
        let me = self.id.broker();
        let leadership = *self.leadership.borrow();
        let cannot_write =
            self.progress.has_stopped() || self.log.stalls.is_stalled() || self.log.stalled_for() > Some(DISK_STALL);
        let mut out_of_sync = Vec::from_iter(cannot_write.then_some(me));
        if leadership.leader != Some(me) {
            // Without a quorum no successor is elected, so the last known leader may be down or have given way.
            let is_led = leadership.leader.is_some_and(|leader| self.peers.is_up(leader)) && !*self.is_cut_off.borrow();
            return GroupHealth { is_led, out_of_sync };
        }
        let replication = self.raft.metrics().borrow_watched().replication.clone();
        for (replica, matched) in replication.into_iter().flatten().filter(|(replica, _)| *replica != self.id) {
            if self.progress.lags(matched) || !self.peers.reaches(replica.broker()) {
                out_of_sync.push(replica.broker());
            }
        }
        let is_stuck = self.progress.is_stuck();
        if is_stuck && out_of_sync.is_empty() {
            out_of_sync.push(me);
        }
        let voters: Vec<_> = self.raft.voter_ids().collect();
        let up = voters.iter().filter(|voter| **voter == self.id || self.peers.is_up(voter.broker())).count();
        GroupHealth { is_led: leadership.is_serving && !is_stuck && 2 * up > voters.len(), out_of_sync }
    }
}
