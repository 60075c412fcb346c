//! The members of share groups (KIP-932).
//!
//! Every member gets all partitions of its topics, so nothing rebalances, and nothing is replicated. The coordinator
//! remembers members because clients send their topics only when these change. Its successor makes them join again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_raft::RunningTime;
use tidelog_raft::metadata::{ChangeShareGroup, MetadataCommand, Rack, ShareGroup};
use tokio::time::Instant;

use super::{Coordination, Groups};
use crate::removal::Removal;
use crate::replicas::Node;

/// The most members of one group, and of all groups of a coordinator. They bound its memory and its responses.
const GROUP_MEMBERS_MAX: usize = 1000;
const MEMBERS_MAX: usize = 10_000;

/// How often `changed_ms` of a group in use is set to the present. Deleting the group's last queue does not change it,
/// so it must always be recent.
const RENEWED_AFTER_MS: i64 = 24 * 60 * 60 * 1000;

/// The age of `changed_ms` at which a group without queues and members is deleted.
const EXPIRED_AFTER_MS: i64 = 8 * RENEWED_AFTER_MS;

/// A member as its coordinator knows it.
#[derive(Clone, Debug, Default)]
pub struct Subscriber {
    /// Rises whenever the assignment changes.
    pub epoch: i32,
    pub client_id: String,
    pub host: String,
    pub rack: Option<Rack>,
    pub topics: BTreeSet<TopicName>,
    /// The number of partitions of each topic whose queue is ready.
    pub assignment: BTreeMap<TopicId, u32>,
}

/// A member was not added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a share group can have {GROUP_MEMBERS_MAX} members, and the groups of one coordinator {MEMBERS_MAX}")]
pub struct TooManyMembers;

/// The members of each share group of one coordinator.
#[derive(Debug, Default)]
pub struct ShareMembers(Mutex<Rosters>);

/// The sessions of each group. An expired session stays until the next `prune`, so every query must skip it.
#[derive(Debug, Default)]
struct Rosters(BTreeMap<GroupId, BTreeMap<MemberId, Session>>);

#[derive(Debug)]
struct Session {
    member: Subscriber,
    expires: Instant,
}

impl ShareMembers {
    pub fn get(&self, group_id: &GroupId, id: &MemberId) -> Option<Subscriber> {
        let rosters = self.0.lock();
        let session = rosters.0.get(group_id)?.get(id)?;
        (session.expires > Instant::now()).then(|| session.member.clone())
    }

    pub fn of_group(&self, group_id: &GroupId) -> BTreeMap<MemberId, Subscriber> {
        self.0.lock().alive(group_id, Instant::now()).map(|(id, member)| (id.clone(), member.clone())).collect()
    }

    pub fn has_any(&self, group_id: &GroupId) -> bool {
        self.0.lock().alive(group_id, Instant::now()).next().is_some()
    }

    /// Adds or replaces a member, which expires after `timeout`.
    pub fn put(
        &self,
        group_id: &GroupId,
        id: MemberId,
        member: Subscriber,
        timeout: Duration,
    ) -> Result<(), TooManyMembers> {
        let now = Instant::now();
        self.0.lock().put(group_id, id, Session { member, expires: now + timeout }, now)
    }

    pub fn remove(&self, group_id: &GroupId, id: &MemberId) {
        if let Some(members) = self.0.lock().0.get_mut(group_id) {
            members.remove(id);
        }
    }

    /// Forgets all members. They join again at the next coordinator.
    pub(super) fn clear(&self) {
        *self.0.lock() = Rosters::default();
    }
}

impl Rosters {
    fn alive(&self, group_id: &GroupId, now: Instant) -> impl Iterator<Item = (&MemberId, &Subscriber)> {
        let sessions = self.0.get(group_id).into_iter().flatten();
        sessions.filter(move |(_, session)| session.expires > now).map(|(id, session)| (id, &session.member))
    }

    fn put(&mut self, group_id: &GroupId, id: MemberId, session: Session, now: Instant) -> Result<(), TooManyMembers> {
        if self.0.get(group_id).is_none_or(|members| !members.contains_key(&id)) {
            self.prune(now);
            let total: usize = self.0.values().map(BTreeMap::len).sum();
            if total >= MEMBERS_MAX || self.0.get(group_id).is_some_and(|it| it.len() >= GROUP_MEMBERS_MAX) {
                return Err(TooManyMembers);
            }
        }
        self.0.entry(group_id.clone()).or_default().insert(id, session);
        Ok(())
    }

    fn prune(&mut self, now: Instant) {
        self.0.retain(|_, members| {
            members.retain(|_, session| session.expires > now);
            !members.is_empty()
        });
    }
}

/// Lists the share groups that this broker coordinates, and whether each has members.
pub fn list(node: &Node) -> BTreeMap<GroupId, bool> {
    let state = node.metadata.state().borrow().clone();
    let mut names: Vec<_> = state.share_groups().map(|(name, _)| name.clone()).collect();
    for groups in node.all_groups() {
        names.extend(groups.share.0.lock().0.keys().cloned());
    }
    let listed = |name: GroupId| {
        let groups = coordinator(node, &name).filter(|groups| groups.is_share_group(&name))?;
        let has_members = groups.share.has_any(&name);
        Some((name, has_members))
    };
    names.into_iter().filter_map(listed).collect()
}

fn coordinator(node: &Node, name: &GroupId) -> Option<Arc<Groups>> {
    node.coordinating(name, |coordination: &Coordination| Arc::clone(&coordination.groups)).ok()
}

/// Removes the expired members and the unused groups that this broker coordinates.
pub(super) async fn expire(node: &Node) {
    node.all_groups().iter().for_each(|groups| groups.share.0.lock().prune(Instant::now()));

    let Some(now) = node.clock().running() else { return };
    let state = node.metadata.state().borrow().clone();
    for (name, group) in state.share_groups() {
        let Some(groups) = coordinator(node, name) else { continue };
        let after = aged(group, groups.share.has_any(name), &now);
        if after.as_ref() == Some(group) {
            continue;
        }

        let is_deleted = after.is_none();
        let change = ChangeShareGroup {
            name: name.clone(),
            before: Some(group.clone()),
            after,
            put: Vec::new(),
            deleted: Vec::new(),
        };
        if node.propose_or_log(&MetadataCommand::ChangeShareGroup(change)).await && is_deleted {
            groups.removals.count(Removal::ShareGroupExpired, 1);
        }
    }
}

/// Returns what a group should be at this time; `None` if it has expired.
fn aged(group: &ShareGroup, has_members: bool, now: &RunningTime) -> Option<ShareGroup> {
    let now_ms = now.now_ms();
    let age_ms = now_ms.saturating_sub(group.changed_ms);
    if (has_members || !group.queues.is_empty()) && age_ms >= RENEWED_AFTER_MS {
        return Some(ShareGroup { changed_ms: now_ms, ..group.clone() });
    }
    (group.changed_ms > now.before(Duration::from_millis(EXPIRED_AFTER_MS.unsigned_abs()))).then(|| group.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_group_takes_a_member_once_others_have_expired() {
        let mut rosters = Rosters::default();
        let group_id = GroupId::new("g").unwrap();
        let start = Instant::now();
        let timeout = Duration::from_secs(45);
        let mut put = |number: usize, now| {
            let session = Session { member: Subscriber::default(), expires: now + timeout };
            rosters.put(&group_id, MemberId::new(number.to_string()).unwrap(), session, now)
        };
        (0..GROUP_MEMBERS_MAX).for_each(|number| put(number, start).unwrap());
        assert_eq!(put(GROUP_MEMBERS_MAX, start), Err(TooManyMembers));
        assert_eq!(put(0, start + timeout / 2), Ok(()));
        assert_eq!(put(GROUP_MEMBERS_MAX, start + timeout), Ok(()));
        assert_eq!(rosters.alive(&group_id, start + timeout).count(), 2);
    }

    #[test]
    fn only_an_unused_group_expires() {
        let changed_ms = |has_members, now_ms| {
            aged(&ShareGroup::default(), has_members, &RunningTime::assumed(now_ms, [])).map(|it| it.changed_ms)
        };
        assert_eq!(changed_ms(false, EXPIRED_AFTER_MS - 1), Some(0));
        assert_eq!(changed_ms(false, EXPIRED_AFTER_MS), None);
        assert_eq!(changed_ms(true, RENEWED_AFTER_MS - 1), Some(0));
        assert_eq!(changed_ms(true, EXPIRED_AFTER_MS), Some(EXPIRED_AFTER_MS));
    }
}
