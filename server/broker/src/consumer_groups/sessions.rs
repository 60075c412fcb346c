//! The sessions of group members: heartbeats received, and assignments sent. Pure: the caller passes the current time.

mod classic;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_log::LogIdentity;
use tidelog_proto::group::{GroupId, InstanceId, MemberId};
use tidelog_raft::coordinator::{GroupEpoch, Member};
use tokio::sync::watch;
use tokio::time::Instant;

use self::classic::ClassicShare;
use super::handover::{Answer, Handover};
use super::rebalance::Plan;
use crate::access::Access;

/// The assignment sent to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SentAssignment {
    /// The assignment's sequence number within the member's stream, starting at 1.
    pub(crate) number: u64,
    /// The group epoch with which the member must commit.
    pub(crate) epoch: GroupEpoch,
    pub(crate) partitions: BTreeSet<LogIdentity>,
}

/// Watches the newest assignment for a member's stream; the value is `None` before the first one.
pub(crate) type AssignmentReceiver = watch::Receiver<Option<SentAssignment>>;

/// The sessions of all members that this coordinator serves, keyed by group and member ID.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    groups: BTreeMap<GroupId, BTreeMap<MemberId, Session>>,
    /// Groups that may need a rebalance.
    changed: BTreeSet<GroupId>,
    /// Groups whose first assignment is complete, even if there was nothing to assign. Contains only groups with
    /// members.
    assigned: BTreeSet<GroupId>,
}

#[derive(Debug)]
struct Session {
    /// The instance ID of a static member, by which its successor is recognised.
    instance_id: Option<InstanceId>,
    session_timeout: Duration,
    rebalance_timeout: Duration,
    /// When the member's last request or heartbeat arrived.
    last_heard: Instant,
    /// A request of the member is being processed, so its session must not expire.
    is_busy: bool,
    /// The number of the member's newest stream. Older streams are ignored.
    stream: u64,
    assignment: watch::Sender<Option<SentAssignment>>,
    /// What the member last reported: the number of the newest assignment it had received, and the partitions it read.
    reads: Option<(u64, BTreeSet<LogIdentity>)>,
    /// Whether the member has restarted, and has been sent no assignment since. It reads none of the partitions that
    /// it owns, so they can move without its report.
    reads_nothing: bool,
    /// When the rebalance timeout started. It starts when a partition is revoked, and restarts whenever the member
    /// releases one. A reconnection does not restart it, because a member that keeps reconnecting could then keep its
    /// partitions forever. `None` if the member has no partition to release.
    asked: Option<Instant>,
    /// Whether a classic member has received an assignment since its rebalance timeout first started.
    has_synced: bool,
    /// Whether the member failed to release revoked partitions within its rebalance timeout. The coordinator then ends
    /// the member's stream. The member may still be reading, so its partitions move only when its session expires.
    is_late: bool,
    /// The caller of the member's newest stream; `None` until the member connects to this coordinator.
    access: Option<Access>,
    /// What a Kafka client has received and reported; `None` until it calls this coordinator, and for a stream.
    handover: Option<Handover>,
    /// The same for a client of the classic protocol; `None` until it joins at this coordinator.
    classic: Option<ClassicShare>,
}

impl Sessions {
    /// Creates the sessions when this broker becomes the coordinator. Every known member gets a full session timeout to
    /// reconnect.
    pub(crate) fn new<'a>(
        members: impl Iterator<Item = (&'a GroupId, &'a MemberId, &'a Member)>,
        now: Instant,
    ) -> Self {
        let mut sessions = Self::default();
        for (group_id, member_id, member) in members {
            sessions.groups.entry(group_id.clone()).or_default().insert(member_id.clone(), Session::new(member, now));
            sessions.changed.insert(group_id.clone());
            // Assume that the previous coordinator completed the group's first assignment. This is wrong only if that
            // coordinator stopped right after the members joined.
            sessions.assigned.insert(group_id.clone());
        }
        sessions
    }

    /// Opens a new stream of a member; returns its number and the receiver of its assignments. The member's rebalance
    /// timeout runs on.
    pub(crate) fn open(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        (member, access): (&Member, Access),
        now: Instant,
    ) -> (u64, AssignmentReceiver) {
        let members = self.groups.entry(group_id.clone()).or_default();
        let before = members.remove(member_id).unwrap_or_else(|| Session::beside(members, member, now));
        let session = Session {
            stream: before.stream + 1,
            reads_nothing: before.reads_nothing,
            asked: before.asked,
            has_synced: before.has_synced,
            is_late: before.is_late,
            access: Some(access),
            ..Session::new(member, now)
        };
        let opened = (session.stream, session.assignment.subscribe());
        members.insert(member_id.clone(), session);
        self.changed.insert(group_id.clone());
        opened
    }

    /// Notes that a Kafka client has joined with the consumer protocol, after its session was opened. A client that
    /// joins has stopped reading, so it has released its revoked partitions.
    pub(crate) fn join_consumer(&mut self, group_id: &GroupId, member_id: &MemberId, epoch: GroupEpoch) {
        if let Some(session) = self.session(group_id, member_id) {
            session.handover = Some(Handover::joined(epoch));
            session.reads_nothing = true;
            session.asked = None;
            session.is_late = false;
        }
    }

    /// Updates a member's timeouts after its subscription has changed.
    pub(crate) fn update(&mut self, group_id: &GroupId, member_id: &MemberId, member: &Member) {
        if let Some(session) = self.session(group_id, member_id) {
            let Session { session_timeout, rebalance_timeout, .. } = Session::new(member, session.last_heard);
            session.session_timeout = session_timeout;
            session.rebalance_timeout = rebalance_timeout;
        }
        self.changed.insert(group_id.clone());
    }

    /// Records a heartbeat; returns `false` if a newer stream has replaced this one, or the member missed its rebalance
    /// timeout.
    pub(crate) fn record_heartbeat(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        stream: u64,
        now: Instant,
        is_busy: bool,
    ) -> bool {
        let session = self.session(group_id, member_id).filter(|session| session.stream == stream && !session.is_late);
        session.is_some_and(|session| {
            session.last_heard = now;
            session.is_busy = is_busy;
            true
        })
    }

    /// Records what a member reports: which partitions it is reading, and the newest assignment that it has received.
    pub(crate) fn record_reading(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        stream: u64,
        (number, partitions): (u64, BTreeSet<LogIdentity>),
    ) {
        let session = self.session(group_id, member_id).filter(|session| session.stream == stream);
        if let Some(session) = session {
            session.reads = Some((number, partitions));
            // The report can unblock a rebalance only if the member was asked to release a partition.
            if session.asked.is_some() {
                self.changed.insert(group_id.clone());
            }
        }
    }

    /// Returns what a Kafka client has received and reported; `None` if the member has no session.
    pub(crate) fn handover(&mut self, group_id: &GroupId, member_id: &MemberId) -> Option<&mut Option<Handover>> {
        self.session(group_id, member_id).map(|session| &mut session.handover)
    }

    /// Records the heartbeat of a Kafka client, with the partitions that it reports, and returns the answer. Returns
    /// `None` if the member has no handover.
    pub(crate) fn answer(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        (owned, access): (Option<BTreeSet<LogIdentity>>, &Access),
        now: Instant,
    ) -> Option<Answer> {
        let session = self.session(group_id, member_id)?;
        let handover = session.handover.as_mut()?;
        let newest = session.assignment.borrow().clone();
        let answer = handover.exchange(owned, newest.as_ref());

        let stream = session.stream;
        let reads = newest.map(|newest| (newest.number, handover.may_read().clone()));
        let is_news = reads != session.reads;
        session.last_heard = now;
        // A pattern matches the topics that the caller may read.
        if session.access.replace(access.clone()).is_none() {
            self.changed.insert(group_id.clone());
        }
        if let Some(reads) = reads.filter(|_| is_news) {
            self.record_reading(group_id, member_id, stream, reads);
        }
        Some(answer)
    }

    /// Returns since when this coordinator has waited for the first call of a member; `None` after that call.
    pub(crate) fn awaited_since(&self, group_id: &GroupId, member_id: &MemberId) -> Option<Instant> {
        let session = self.groups.get(group_id)?.get(member_id)?;
        (session.access.is_none() && session.handover.is_none()).then_some(session.last_heard)
    }

    /// Returns when a member of a group was last asked to release a partition, if any has yet to release one.
    pub(crate) fn last_asked(&self, group_id: &GroupId) -> Option<Instant> {
        self.groups.get(group_id)?.values().filter_map(|session| session.asked).max()
    }

    /// Returns the newest assignment of a member.
    pub(crate) fn assignment(&self, group_id: &GroupId, member_id: &MemberId) -> Option<SentAssignment> {
        self.groups.get(group_id)?.get(member_id)?.assignment.borrow().clone()
    }

    /// Checks whether a partition would be new in the assignment of a member's stream. A Kafka client fetches its
    /// offsets itself.
    pub(crate) fn needs_offset(&self, group_id: &GroupId, member_id: &MemberId, partition: LogIdentity) -> bool {
        self.groups.get(group_id).and_then(|members| members.get(member_id)).is_some_and(|session| {
            session.handover.is_none()
                && session.classic.is_none()
                && session.assignment.borrow().as_ref().is_none_or(|sent| !sent.partitions.contains(&partition))
        })
    }

    /// Returns the revoked partitions that their members have released.
    pub(crate) fn released<'a>(
        &self,
        group_id: &GroupId,
        owners: impl Iterator<Item = (LogIdentity, &'a MemberId)>,
    ) -> BTreeSet<LogIdentity> {
        let Some(members) = self.groups.get(group_id) else { return BTreeSet::new() };
        let is_free = |(partition, member_id): &(LogIdentity, &MemberId)| {
            members.get(*member_id).is_some_and(|session| session.has_released(*partition))
        };
        owners.filter(is_free).map(|(partition, _)| partition).collect()
    }

    /// Takes the assignments out of a plan, and sends each member its own, if it has changed. Starts, restarts and ends
    /// the members' rebalance timeouts.
    pub(crate) fn send_assignments(&mut self, group_id: &GroupId, epoch: GroupEpoch, plan: &mut Plan, now: Instant) {
        let releasing: BTreeSet<&MemberId> = plan.transfers.iter().filter_map(|it| it.from.as_ref()).collect();
        for (member_id, partitions) in std::mem::take(&mut plan.reading) {
            let Some(session) = self.session(group_id, &member_id) else { continue };
            if !plan.asked.contains(&member_id) {
                session.asked = None;
                session.has_synced = false;
            } else if session.asked.is_none() || releasing.contains(&member_id) {
                session.asked = Some(now);
            }
            session.reads_nothing = false;
            session.assignment.send_if_modified(|assignment| {
                let is_new = assignment.as_ref().is_none_or(|assignment| assignment.partitions != partitions);
                if is_new {
                    let number = assignment.as_ref().map_or(1, |assignment| assignment.number + 1);
                    *assignment = Some(SentAssignment { number, epoch, partitions });
                }
                is_new
            });
        }
    }

    /// Returns the callers of a group's members, as far as they are known.
    pub(crate) fn callers(&self, group_id: &GroupId) -> BTreeMap<MemberId, Access> {
        let members = self.groups.get(group_id).into_iter().flatten();
        members.filter_map(|(member_id, session)| Some((member_id.clone(), session.access.clone()?))).collect()
    }

    /// Returns whether a member missed its rebalance timeout.
    pub(crate) fn is_late(&self, group_id: &GroupId, member_id: &MemberId) -> bool {
        let session = self.groups.get(group_id).and_then(|members| members.get(member_id));
        session.is_some_and(|session| session.is_late)
    }

    /// Ends the stream of each member that missed its rebalance timeout. Schedules a rebalance for each group with an
    /// expired session.
    pub(crate) fn note_expired(&mut self, now: Instant) {
        for session in self.groups.values_mut().flat_map(BTreeMap::values_mut) {
            if !session.is_late && session.asked.is_some_and(|asked| now >= asked + session.rebalance_timeout) {
                session.is_late = true;
                // The end of a pending request is ignored from now on, so that request must not keep the session.
                session.is_busy = false;
                session.assignment = watch::Sender::new(None);
            }
        }

        let has_expired =
            |members: &BTreeMap<MemberId, Session>| members.values().any(|session| session.is_expired(now));
        let expired = self.groups.iter().filter(|(_, members)| has_expired(members));
        self.changed.extend(expired.map(|(group_id, _)| group_id.clone()));
    }

    /// Returns the members of a group whose sessions have expired.
    pub(crate) fn expired(&self, group_id: &GroupId, now: Instant) -> Vec<MemberId> {
        let members = self.groups.get(group_id).into_iter().flatten();
        members.filter(|(_, session)| session.is_expired(now)).map(|(member_id, _)| member_id.clone()).collect()
    }

    /// Brings a group's sessions in line with its members: starts a session for each new member, and ends the session
    /// and stream of each member that has left.
    pub(crate) fn match_members<'a>(
        &mut self,
        group_id: &GroupId,
        members: impl Iterator<Item = (&'a MemberId, &'a Member)>,
        now: Instant,
    ) {
        let mut before = self.groups.remove(group_id).unwrap_or_default();
        let session = |(member_id, member): (&'a MemberId, &'a Member)| {
            (member_id.clone(), before.remove(member_id).unwrap_or_else(|| Session::beside(&before, member, now)))
        };
        let sessions: BTreeMap<MemberId, Session> = members.map(session).collect();
        if sessions.is_empty() {
            self.assigned.remove(group_id);
        } else {
            self.groups.insert(group_id.clone(), sessions);
        }
    }

    /// Records that the first assignment of a group is complete.
    pub(crate) fn note_assigned(&mut self, group_id: &GroupId) {
        if self.groups.contains_key(group_id) && !self.assigned.contains(group_id) {
            self.assigned.insert(group_id.clone());
        }
    }

    /// Returns whether the group has completed its first assignment of partitions.
    pub(crate) fn is_assigned(&self, group_id: &GroupId) -> bool {
        self.assigned.contains(group_id)
    }

    /// Lists the groups that have sessions.
    pub(crate) fn group_ids(&self) -> Vec<GroupId> {
        self.groups.keys().cloned().collect()
    }

    /// Schedules a rebalance of every group, after a change of racks or permissions.
    pub(crate) fn schedule_all(&mut self) {
        self.changed.extend(self.groups.keys().cloned());
    }

    /// Schedules a rebalance of each group in `groups`.
    pub(crate) fn schedule_rebalance(&mut self, groups: BTreeSet<GroupId>) {
        self.changed.extend(groups);
    }

    /// Takes the groups that may need a rebalance.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.changed)
    }

    fn session(&mut self, group_id: &GroupId, member_id: &MemberId) -> Option<&mut Session> {
        self.groups.get_mut(group_id)?.get_mut(member_id)
    }
}

impl Session {
    fn new(member: &Member, now: Instant) -> Self {
        Self {
            instance_id: member.instance_id.clone(),
            session_timeout: Duration::from_millis(member.session_timeout_ms.into()),
            rebalance_timeout: Duration::from_millis(member.rebalance_timeout_ms.into()),
            last_heard: now,
            is_busy: false,
            stream: 0,
            assignment: watch::Sender::new(None),
            reads: None,
            reads_nothing: false,
            asked: None,
            has_synced: false,
            is_late: false,
            access: None,
            handover: None,
            classic: None,
        }
    }

    /// Starts the session of a new member in a group with the sessions `others`. A restarted static member takes over
    /// the partitions of its predecessor, but does not read them yet.
    fn beside(others: &BTreeMap<MemberId, Self>, member: &Member, now: Instant) -> Self {
        let is_successor =
            member.instance_id.is_some() && others.values().any(|other| other.instance_id == member.instance_id);
        Self { reads_nothing: is_successor, ..Self::new(member, now) }
    }

    fn has_released(&self, partition: LogIdentity) -> bool {
        if self.reads_nothing {
            return true;
        }
        let assignment = self.assignment.borrow();
        let reads = self.reads.as_ref();
        assignment.as_ref().zip(reads).is_some_and(|(assignment, (number, reads))| {
            assignment.number == *number && !assignment.partitions.contains(&partition) && !reads.contains(&partition)
        })
    }

    fn is_expired(&self, now: Instant) -> bool {
        !self.is_busy && now >= self.last_heard + self.session_timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_member_expires_at_its_session_timeout_not_at_its_rebalance_timeout() {
        let group_id = GroupId::new("g").unwrap();
        let member_id = MemberId::new("m").unwrap();
        let member = Member { session_timeout_ms: 10_000, rebalance_timeout_ms: 60_000, ..Member::of([]) };
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut sessions = Sessions::new([(&group_id, &member_id, &member)].into_iter(), start);
        sessions.session(&group_id, &member_id).unwrap().asked = Some(start);

        assert_eq!(sessions.expired(&group_id, after(9)), []);
        assert_eq!(sessions.expired(&group_id, after(10)), [member_id]);
    }

    /// Regression test: the end of the request was ignored like a heartbeat, so the session never expired.
    #[test]
    fn session_expires_if_its_rebalance_timeout_passes_during_a_request() {
        let group_id = GroupId::new("g").unwrap();
        let member_id = MemberId::new("m").unwrap();
        let member = Member { session_timeout_ms: 10_000, rebalance_timeout_ms: 1000, ..Member::of([]) };
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut sessions = Sessions::new([(&group_id, &member_id, &member)].into_iter(), start);
        sessions.session(&group_id, &member_id).unwrap().asked = Some(start);

        assert!(sessions.record_heartbeat(&group_id, &member_id, 0, start, true));
        sessions.note_expired(after(1));
        assert!(!sessions.record_heartbeat(&group_id, &member_id, 0, after(2), false));

        assert_eq!(sessions.expired(&group_id, after(9)), []);
        assert_eq!(sessions.expired(&group_id, after(10)), [member_id]);
    }
}
