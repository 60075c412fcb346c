//! The replicas open on this broker, by group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use parking_lot::{Mutex, MutexGuard};
use tidelog_log::LogIdentity;
use tidelog_state::ReplicaId;
use tokio::sync::watch;
use tokio::time::timeout;

use super::LeaderClaim;
use crate::consensus::group_queue::GroupQueue;
use crate::consensus::progress::Progress;
use crate::consensus::replica_log::ReplicaLog;
use crate::replicated_log::Leadership;
use crate::state_machine::RaftHandle;

/// All open replicas.
pub(crate) struct Groups {
    open: watch::Sender<BTreeMap<LogIdentity, Open>>,
    /// Followers that lost acknowledged entries, in groups that this broker leads.
    lost: Mutex<BTreeSet<(LogIdentity, ReplicaId)>>,
    /// The groups that the failure detector must check again, because the local replica has changed.
    pub(crate) changed: Arc<GroupQueue>,
    /// The partitions whose replica has stopped after an error.
    pub(crate) stopped: Arc<GroupQueue>,
    /// The groups whose health or size may have changed.
    pub(crate) active: Arc<GroupQueue>,
}

/// An open replica.
#[derive(Clone)]
pub(crate) struct Open {
    pub(crate) replica: ReplicaId,
    pub(crate) raft: RaftHandle,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// The latest term in which this replica started to transfer its leadership. It no longer leads in that term.
    pub(crate) given_up: Arc<AtomicU64>,
    pub(crate) log: Arc<ReplicaLog>,
    /// True if no leader is known, or if this replica is the leader but cannot reach a majority.
    pub(crate) is_cut_off: Arc<watch::Sender<bool>>,
    /// Another replica that, according to broker heartbeats, leads in a later term. Tracked here because the local Raft
    /// instance may not notice the new leader while the disk is stalled.
    pub(crate) successor: Arc<watch::Sender<Option<LeaderClaim>>>,
    pub(crate) progress: Arc<Progress>,
    /// The term in which this replica was opened; 0 if it has never voted.
    pub(crate) first_term: u64,
    /// Whether this replica is the preferred leader of its group.
    pub(crate) is_preferred: bool,
}

impl Open {
    pub(crate) fn set_cut_off(&self, now: bool) {
        self.is_cut_off.send_if_modified(|is_cut_off| std::mem::replace(is_cut_off, now) != now);
    }

    /// Returns the term of this replica, even if its vote in that term is not synced yet.
    pub(crate) fn term(&self) -> u64 {
        let synced = self.raft.server_metrics().borrow_watched().vote.leader_id.term;
        synced.max(self.log.voted_term.load(Ordering::Relaxed))
    }

    /// Records that another replica claims to lead in a later term. Returns `true` if this claim is new.
    pub(crate) fn set_successor(&self, now: LeaderClaim) -> bool {
        self.successor.send_if_modified(|successor| successor.replace(now) != Some(now))
    }

    /// Checks whether this replica leads, and neither transfers its leadership nor gives way.
    pub(crate) fn is_leading(&self) -> bool {
        let leadership = *self.leadership.borrow();
        let is_given_up = self.given_up.load(Ordering::Relaxed) == u64::from(leadership.epoch.get());
        leadership.leader == Some(self.replica.broker()) && !is_given_up && !self.progress.gives_way()
    }
}

impl Groups {
    pub(crate) fn new() -> Self {
        let (changed, stopped, active) = Default::default();
        Self { open: watch::Sender::new(BTreeMap::new()), lost: Mutex::default(), changed, stopped, active }
    }

    pub(crate) fn add(&self, group: LogIdentity, opened: Open) {
        opened.log.active.get_or_init(|| Arc::clone(&self.active));
        self.open.send_modify(|open| drop(open.insert(group, opened)));
        self.changed.add(group);
    }

    /// Returns all open replicas. While the guard is held, no replica can be opened or closed.
    pub(crate) fn all(&self) -> watch::Ref<'_, BTreeMap<LogIdentity, Open>> {
        self.open.borrow()
    }

    pub(crate) fn remove(&self, group: LogIdentity) {
        self.open.send_modify(|open| drop(open.remove(&group)));
        self.changed.add(group);
    }

    /// Unregisters the replica that owns the log `closed`. If the group has been reopened since, the new replica stays
    /// registered. That can happen because the last handle of a closed replica may be dropped much later.
    pub(crate) fn remove_closed(&self, closed: &Arc<ReplicaLog>) {
        self.open.send_if_modified(|open| {
            let is_open = open.get(&closed.identity).is_some_and(|open| Arc::ptr_eq(&open.log, closed));
            if is_open {
                open.remove(&closed.identity);
            }
            is_open
        });
        self.changed.add(closed.identity);
    }

    /// Checks whether the leader of a group must send no Raft heartbeats. They would renew the leases of its followers,
    /// which then elect no other leader. Once there is a successor, heartbeats are how the leader learns its term.
    pub(super) fn withholds_heartbeats(&self, group: LogIdentity) -> bool {
        let open = self.open.borrow();
        open.get(&group).is_some_and(|open| {
            open.progress.gives_way() && open.leadership.borrow().leader == Some(open.replica.broker())
        })
    }

    /// Records that a follower has lost entries that it had acknowledged. Called on the leader's broker.
    pub(crate) fn note_lost(&self, group: LogIdentity, replica: ReplicaId) {
        if self.lost().insert((group, replica)) {
            tracing::error!(
                partition = %group, %replica,
                "replica lost acknowledged entries, excluded from quorum decisions"
            );
        }
    }

    pub(crate) fn lost(&self) -> MutexGuard<'_, BTreeSet<(LogIdentity, ReplicaId)>> {
        self.lost.lock()
    }

    /// Returns the openraft handle and the log of an open replica.
    pub(crate) fn find(&self, group: LogIdentity, replica: ReplicaId) -> Option<(RaftHandle, Arc<ReplicaLog>)> {
        found(&self.open.borrow(), group, replica).map(|open| (open.raft.clone(), Arc::clone(&open.log)))
    }

    /// Returns the openraft handle of a group, if any replica of it is open.
    pub(crate) fn raft(&self, group: LogIdentity) -> Option<RaftHandle> {
        self.open.borrow().get(&group).map(|open| open.raft.clone())
    }

    /// Returns the log of a group, if any replica of it is open.
    pub(crate) fn log(&self, group: LogIdentity) -> Option<Arc<ReplicaLog>> {
        self.open.borrow().get(&group).map(|open| Arc::clone(&open.log))
    }

    /// Returns an open replica, waiting up to `within` for it to be opened. The wait is needed because brokers open the
    /// replicas of a new group at slightly different times.
    pub(crate) async fn find_soon(&self, group: LogIdentity, replica: ReplicaId, within: Duration) -> Option<Open> {
        let mut open = self.open.subscribe();
        let opened = open.wait_for(|open| found(open, group, replica).is_some());
        let opened = timeout(within, opened).await.ok()?.ok()?;
        found(&opened, group, replica).cloned()
    }
}

fn found(open: &BTreeMap<LogIdentity, Open>, group: LogIdentity, replica: ReplicaId) -> Option<&Open> {
    open.get(&group).filter(|open| open.replica == replica)
}

impl fmt::Debug for Groups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Groups").field("open", &self.open.borrow().len()).finish()
    }
}
