//! The group coordinator: membership, assignment and committed offsets of consumer groups. The leader of a partition of
//! `__coordinator` coordinates the groups stored in that partition.
//!
//! The replicated state (`tidelog_raft::coordinator`) enforces safety: each partition has one owner, and only the owner
//! commits. This module proposes changes of that state, and keeps the member sessions, which only the leader needs. A
//! new leader starts from the replicated state alone.
//!
//! - `assignor`: computes the target assignment
//! - `rebalance`: plans which partitions move now, and what each member may read meanwhile
//! - `sessions`: member sessions, revoked partitions, and the last assignment sent to each member
//! - `member`: the stream of one member
//! - `heartbeats`, `handover`: Kafka clients that are members without a stream (KIP-848)
//! - `classic`: Kafka clients with the classic protocol, alone or beside other members
//! - `share`: the members of share groups, which read queues
//! - `commits`: which offsets a member may commit
//! - `pattern`: subscriptions by a regular expression
//! - `consumer_protocol`: the subscriptions and assignments in the messages of classic members
//! - `expiry`: decides which groups have been empty for too long
//! - `deleted_topics`: deletes the offsets of deleted topics
//! - `copied`: keeps the groups that a mirror has copied
//! - `lag`: computes the lag of groups, kept in `group_lags`
//! - `coordinator_topic`: creates `__coordinator` and adds its replicas
//! - `offsets`: partitions and offsets in messages
//! - `calls`: the calls of members and administrators

mod assignor;
pub mod calls;
pub mod classic;
pub mod commits;
mod consumer_protocol;
pub(crate) mod coordinator_topic;
mod copied;
mod deleted_topics;
mod expiry;
pub mod group_lags;
mod handover;
pub mod heartbeats;
pub mod lag;
mod member;
pub mod offsets;
mod pattern;
mod rebalance;
mod sessions;
pub mod share;
#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::coordinator::{
    ConsumerGroup, CoordinatorCommand, CoordinatorState, GroupChange, GroupError, GroupOutcome,
};
use tidelog_raft::metadata::MetadataState;
use tidelog_raft::{ClusterClock, CoordinateError, Coordinator, Group};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use crate::metrics::Removals;
use crate::removal::Removal;
use crate::replicas::Node;
use crate::replicas::defaults::Defaults;
use crate::replicas::feature::{Attachment, Feature};
use classic::ClassicGroups;
use copied::SourceGroups;
use expiry::IdleGroups;
pub(crate) use member::coordinate_error;
use rebalance::{Patterns, Plan};
use sessions::Sessions;
use share::ShareMembers;
use tidelog_raft::tasks::{AbortOnDrop, TaskKind, spawn};

/// Interval between two checks for expired sessions. An expiry is detected at most this late.
const TICK: Duration = Duration::from_millis(500);

/// Minimum interval between two confirmations of this broker's leadership by a quorum. After one confirmation, the
/// coordinator answers all heartbeats that arrived before it.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);

/// How long a quorum has to confirm this broker's leadership.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// How often expired groups are deleted.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// How many earlier snapshots of the coordinator's state are kept, to measure how fast each group's offsets advance.
/// Snapshots are cheap, as they share unchanged data.
const EARLIER_MAX: usize = 2;

/// Delay before a failed change is retried.
const RETRY: Duration = Duration::from_millis(100);

/// The coordinator of one partition of `__coordinator`. It is active while this broker leads the partition, and stops
/// when dropped.
#[derive(Debug)]
pub(crate) struct Coordination {
    pub(crate) groups: Arc<Groups>,
    /// Holds the coordinator's task, which is aborted when this field is dropped.
    _task: AbortOnDrop,
}

/// Attaches a coordinator to each partition of `__coordinator`, and adds replicas to that topic.
#[derive(Debug)]
pub(crate) struct ConsumerGroups;

impl Feature for ConsumerGroups {
    fn maintain<'a>(&'a self, node: &'a Node) -> Option<BoxFuture<'a, ()>> {
        Some(Box::pin(async {
            coordinator_topic::grow(node).await;
            deleted_topics::delete_offsets(node).await;
            share::expire(node).await;
        }))
    }

    fn attach(&self, node: &Node, group: &Group) -> Option<Attachment> {
        let groups = Arc::new(Groups {
            coordinator: group.coordinator()?.clone(),
            metadata: node.metadata.state(),
            defaults: node.defaults.subscribe(),
            clock: node.clock().clone(),
            removals: node.plane.metrics.removals(),
            sessions: Mutex::default(),
            classic: Mutex::default(),
            share: ShareMembers::default(),
            wake_classic: Notify::new(),
            patterns: Mutex::default(),
            wake: Notify::new(),
            heard: Notify::new(),
            earlier: Mutex::default(),
            at_sources: Mutex::default(),
            confirmed: watch::Sender::new(None),
            rebalances: node.plane.metrics.rebalances.clone(),
        });
        Some(Box::new(Coordination {
            _task: AbortOnDrop(spawn(TaskKind::Owned(node.supervisor()), "consumer groups", Arc::clone(&groups).run())),
            groups,
        }))
    }
}

/// The consumer groups that are stored in one partition of `__coordinator`.
#[derive(Debug)]
pub struct Groups {
    coordinator: Coordinator,
    metadata: watch::Receiver<MetadataState>,
    defaults: watch::Receiver<Arc<Defaults>>,
    clock: ClusterClock,
    removals: Removals,
    /// The members' sessions; `None` while this broker does not lead the partition. Hold this lock only briefly, and
    /// never together with the lock of the replicated state.
    sessions: Mutex<Option<Sessions>>,
    /// The groups with the classic protocol. The rules for `sessions` apply to this lock too.
    classic: Mutex<Option<ClassicGroups>>,
    share: ShareMembers,
    /// Wakes the coordinator's task when a classic group has changed.
    wake_classic: Notify,
    /// The cache of compiled topic patterns. Used only by the coordinator's task.
    patterns: Mutex<Patterns>,
    /// Wakes the coordinator's task when a group has changed.
    wake: Notify,
    /// Wakes the coordinator's task when a heartbeat arrives. The task confirms its leadership before the heartbeat is
    /// answered.
    heard: Notify,
    /// Snapshots of the replicated state from the last two periodic cleanups, each with its time, oldest first. They
    /// show how fast each group's offsets advance.
    earlier: Mutex<VecDeque<(i64, CoordinatorState)>>,
    /// The groups that the sources of mirrors have. The mirrors write it, and the periodic cleanup keeps these groups.
    pub(crate) at_sources: Mutex<SourceGroups>,
    /// When this broker's leadership was last confirmed.
    confirmed: watch::Sender<Option<Instant>>,
    /// Counts the partitions that moved from one member to another.
    rebalances: Counter,
}

impl Groups {
    /// Coordinates the groups in each epoch in which this broker leads their partition.
    async fn run(self: Arc<Self>) {
        let mut leadership = self.coordinator.leadership();
        loop {
            let Ok(led) = leadership.wait_for(|leadership| leadership.is_serving).await.map(|led| *led) else { return };
            // Accept members only after a quorum has confirmed this broker's leadership. Otherwise another broker may
            // already lead, and the members must look for it.
            if !self.is_confirmed_leader().await {
                sleep(RETRY).await;
                continue;
            }

            let now = Instant::now();
            let sessions = self.coordinator.look(|groups| {
                let members =
                    |(group_id, group)| ConsumerGroup::members(group).map(move |(id, member)| (group_id, id, member));
                Sessions::new(groups.groups().flat_map(members), now)
            });
            *self.sessions.lock() = Some(sessions);
            let classic = self.coordinator.look(|groups| ClassicGroups::restored(groups, now));
            *self.classic.lock() = Some(classic);

            let is_over = leadership.wait_for(|leadership| !leadership.is_serving || leadership.epoch != led.epoch);
            tokio::select! {
                _ = is_over => {}
                () = self.rebalance_groups() => {}
                () = self.run_classic() => {}
                () = self.confirm() => {}
                () = self.expire_idle_groups() => {}
            }

            // Dropping the sessions ends every member's stream.
            *self.sessions.lock() = None;
            *self.classic.lock() = None;
            self.share.clear();
        }
    }

    /// Calls `work` with the members' sessions, then wakes the coordinator's task. Returns `None` if this broker does
    /// not lead the partition.
    fn with_sessions<T>(&self, work: impl FnOnce(&mut Sessions) -> T) -> Option<T> {
        let done = self.sessions.lock().as_mut().map(work);
        self.wake.notify_one();
        done
    }

    /// Checks that this broker coordinates its groups, and that everything committed before is visible.
    pub async fn is_active(&self) -> bool {
        self.is_confirmed_leader().await && self.classic.lock().is_some()
    }

    /// Returns the replicated state of all groups and transactional ids of this coordinator.
    pub const fn replicated(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Returns the members of the share groups, which are not replicated.
    pub const fn share_members(&self) -> &ShareMembers {
        &self.share
    }

    /// Returns the replicated state of a group.
    pub fn stored(&self, group_id: &GroupId) -> Option<Arc<ConsumerGroup>> {
        self.coordinator.look(|groups| groups.snapshot(group_id))
    }

    pub fn stored_ids(&self) -> Vec<GroupId> {
        self.coordinator.look(|groups| groups.groups().map(|(group_id, _)| group_id.clone()).collect())
    }

    /// Checks whether a consumer group has this name, even one whose first members are still joining.
    pub fn is_consumer_group(&self, group_id: &GroupId) -> bool {
        self.stored(group_id).is_some()
            || self
                .classic
                .lock()
                .as_ref()
                .is_some_and(|classic| classic.get(group_id).is_some_and(|it| it.current().is_some()))
    }

    /// Checks whether a share group has this name. Configs alone do not take it from a consumer group.
    pub fn is_share_group(&self, group_id: &GroupId) -> bool {
        let is_stored = self.metadata.borrow().share_group(group_id).is_some();
        (is_stored || self.share.has_any(group_id)) && !self.is_consumer_group(group_id)
    }

    /// Checks whether a member has missed its rebalance timeout.
    fn is_late(&self, group_id: &GroupId, member_id: &MemberId) -> bool {
        self.sessions.lock().as_ref().is_some_and(|sessions| sessions.is_late(group_id, member_id))
    }

    fn has_member(&self, group_id: &GroupId, member_id: &MemberId) -> bool {
        self.coordinator.look(|groups| groups.group(group_id).is_some_and(|group| group.member(member_id).is_some()))
    }

    pub async fn change(&self, group_id: &GroupId, change: GroupChange) -> Result<GroupOutcome, CoordinateError> {
        self.coordinator.change(&CoordinatorCommand { group_id: group_id.clone(), change }).await
    }

    /// Rebalances each group whenever its members or topics change. Different groups are rebalanced concurrently.
    async fn rebalance_groups(&self) {
        let mut metadata = self.metadata.clone();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut planned_for = metadata.borrow().clone();
        let mut balancing = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        loop {
            let changed = self.sessions.lock().as_mut().map_or_default(Sessions::take_changed);
            let (later, now): (BTreeSet<_>, BTreeSet<_>) =
                changed.into_iter().partition(|group_id| busy.contains(group_id));
            for group_id in now {
                busy.insert(group_id.clone());
                balancing.push(self.balance(group_id));
            }

            tokio::select! {
                () = self.wake.notified() => {}
                Some(group_id) = balancing.next() => drop(busy.remove(&group_id)),
                Ok(()) = metadata.changed() => {
                    let earlier = std::mem::replace(&mut planned_for, metadata.borrow_and_update().clone());
                    self.schedule_affected(&earlier, &planned_for);
                }
                _ = ticks.tick() => {
                    self.sessions.lock().iter_mut().for_each(|sessions| sessions.note_expired(Instant::now()));
                }
            }
            self.sessions.lock().iter_mut().for_each(|sessions| sessions.schedule_rebalance(later.clone()));
        }
    }

    /// Schedules a rebalance of the groups whose assignment may depend on a change of the metadata.
    fn schedule_affected(&self, earlier: &MetadataState, now: &MetadataState) {
        let Some(topics) = rebalance::affected_topics(earlier, now) else {
            return self.sessions.lock().iter_mut().for_each(Sessions::schedule_all);
        };
        if topics.is_empty() {
            return;
        }

        let connected = self.sessions.lock().as_ref().map_or_default(Sessions::group_ids);
        let is_affected = |group_id: &GroupId| {
            self.stored(group_id).is_some_and(|group| rebalance::subscribes(&group, &topics, &mut self.patterns.lock()))
        };
        let affected = connected.into_iter().filter(is_affected).collect();
        if let Some(sessions) = self.sessions.lock().as_mut() {
            sessions.schedule_rebalance(affected);
        }
    }

    /// Removes expired members and moves revoked partitions, until the group is balanced.
    async fn balance(&self, group_id: GroupId) -> GroupId {
        loop {
            let now = Instant::now();
            // As a side effect, `plan` drops the sessions of members that have left the group.
            let Plan { transfers, mut partition_counts, is_withholding, .. } = self.plan(&group_id, now);
            let gone = self.sessions.lock().as_ref().map_or_default(|sessions| sessions.expired(&group_id, now));
            let change = if !gone.is_empty() {
                tracing::info!(group = %group_id, members = ?gone, "members removed after session timeout");
                GroupChange::Leave { member_ids: gone, time_ms: self.clock.now_ms() }
            } else if transfers.is_empty() {
                self.sessions.lock().iter_mut().for_each(|sessions| sessions.note_assigned(&group_id));
                if !is_withholding {
                    return group_id;
                }
                sleep(RETRY).await;
                continue;
            } else {
                // A group reads a partition from the start if it was added after the topic's partition count was
                // recorded. Topics that appear after the group's first assignment must also be read from the start, so
                // record their counts as 0.
                if self.sessions.lock().as_ref().is_some_and(|sessions| sessions.is_assigned(&group_id)) {
                    partition_counts.values_mut().for_each(|count| *count = 0);
                }
                GroupChange::Assign { transfers, partition_counts }
            };

            let is_rebalance = matches!(change, GroupChange::Assign { .. });
            match self.change(&group_id, change).await {
                Ok(_) if is_rebalance => drop(self.rebalances.inc()),
                Ok(_) => {}
                Err(CoordinateError::Refused(error @ GroupError::Limit { .. })) => {
                    tracing::warn!(group = %group_id, %error, "partitions of consumer group not assigned, will retry");
                    sleep(TICK).await;
                }
                // The group changed after the plan was made. The next iteration plans again.
                Err(CoordinateError::Refused(_)) => {}
                Err(error) => {
                    tracing::debug!(group = %group_id, %error, "failed to change consumer group, will retry");
                    sleep(RETRY).await;
                }
            }
        }
    }

    /// Plans the next step of a group's rebalance, and sends each member the partitions that it may read now. The
    /// caller must still commit the transfers of the returned plan.
    fn plan(&self, group_id: &GroupId, now: Instant) -> Plan {
        let metadata = self.metadata.borrow().clone();
        let (group, mut withheld, unstable) = self
            .coordinator
            .look(|groups| (groups.snapshot(group_id), groups.withheld(group_id), groups.unstable(group_id)));
        let (released, callers) = {
            let mut sessions = self.sessions.lock();
            let Some(sessions) = sessions.as_mut() else { return Plan::default() };
            sessions.match_members(group_id, group.iter().flat_map(|group| group.members()), now);
            let owners = group.iter().flat_map(|group| group.owners());
            (
                sessions.released(group_id, owners.map(|(partition, owner)| (partition, &owner.member_id))),
                sessions.callers(group_id),
            )
        };
        let Some(group) = group else { return Plan::default() };

        let mut patterns = self.patterns.lock();
        let assigned = LazyCell::new(|| {
            let topics = group.owners().filter_map(|(partition, _)| metadata.topic(partition.topic_id));
            topics.map(|topic| topic.name.as_str()).collect::<BTreeSet<_>>()
        });
        // Until a member has connected to this coordinator, its pattern adds no topic to the group.
        let may_read = |member_id: &MemberId, topic: &str| match callers.get(member_id) {
            Some(caller) => caller.may(Operation::Read, Resource::Topic(topic)),
            None => assigned.contains(topic),
        };
        let mut plan = rebalance::plan(&group, &metadata, &mut patterns, &released, &may_read);

        if let Some(sessions) = self.sessions.lock().as_mut() {
            // An assignment carries the offset at which reading starts, so it waits for the owner's own transaction
            // too.
            withheld.extend(unstable.into_iter().filter(|partition| {
                group
                    .owner(*partition)
                    .is_some_and(|owner| sessions.needs_offset(group_id, &owner.member_id, *partition))
            }));
            plan.withhold(&withheld);
            sessions.send_assignments(group_id, group.epoch(), &mut plan, now);
        }
        plan
    }

    /// Whenever a heartbeat is waiting for its answer, asks a quorum to confirm this broker's leadership. Returns when
    /// a confirmation fails.
    async fn confirm(&self) {
        loop {
            self.heard.notified().await;
            let started_at = Instant::now();
            if !self.is_confirmed_leader().await {
                return;
            }
            self.confirmed.send_replace(Some(started_at));
            sleep(CONFIRM_INTERVAL).await;
        }
    }

    /// Returns whether this broker was still the leader when the call started.
    async fn is_confirmed_leader(&self) -> bool {
        matches!(timeout(CONFIRM_TIMEOUT, self.coordinator.confirm()).await, Ok(Ok(())))
    }

    /// Periodically deletes the groups that have been empty for too long, and takes the snapshots in `earlier`.
    async fn expire_idle_groups(&self) {
        let mut idle_groups = IdleGroups::default();
        self.earlier.lock().clear();
        *self.at_sources.lock() = SourceGroups::default();
        loop {
            let now = (self.clock.now_ms(), self.coordinator.look(CoordinatorState::clone));
            {
                let mut earlier = self.earlier.lock();
                if earlier.len() == EARLIER_MAX {
                    earlier.pop_front();
                }
                earlier.push_back(now);
            }
            sleep(EXPIRY_INTERVAL).await;

            let Some(running) = self.clock.running() else { continue };
            let Some(retention) = self.defaults.borrow().offsets_retention() else { continue };
            let mirrors = Arc::clone(self.metadata.borrow().mirrors());
            let at_sources = self.at_sources.lock().clone();
            let expired = self.coordinator.look(|groups| {
                let idle = groups.groups().filter(|(_, group)| group.member_count() == 0);
                let idle = idle.filter(|(id, group)| !at_sources.may_have(&mirrors, id, group));
                let idle = idle.map(|(id, group)| (id.clone(), group.last_active_ms(), group.offsets().len() > 0));
                idle_groups.expired(idle, retention, &running, Instant::now())
            });

            for (group_id, last_active_ms) in expired {
                // The deletion is rejected if the group becomes active in the meantime.
                match self.change(&group_id, GroupChange::Delete { inactive_since_ms: Some(last_active_ms) }).await {
                    Ok(_) => self.removals.count(Removal::GroupExpired, 1),
                    Err(error) => tracing::debug!(group = %group_id, %error, "failed to expire group, will retry"),
                }
            }
        }
    }
}
