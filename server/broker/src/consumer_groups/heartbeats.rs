//! Kafka clients with the consumer protocol of KIP-848. They are members like those of gRPC, but have no stream: each
//! heartbeat may change the subscription, and its answer carries the assignment.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_log::LogIdentity;
use tidelog_proto::api::{Assignor, TopicSelector, v1};
use tidelog_proto::group::{GroupId, InstanceId, MemberId};
use tidelog_proto::ids::{RaftIndex, TopicName};
use tidelog_raft::CoordinateError;
use tidelog_raft::coordinator::{ConsumerGroup, GroupChange, GroupEpoch, GroupError, Member};
use tidelog_raft::metadata::Rack;
use tokio::time::Instant;

use super::Groups;
use super::handover::Handover;
use super::member::coordinate_error;
use super::pattern::pattern;
pub use super::rebalance::assignor;
use super::sessions::Sessions;
use crate::access::Access;
use crate::access::permission::DescribeTopic;

/// The session timeout, which the broker sets in this protocol. It is Kafka's default.
pub const SESSION_TIMEOUT_MS: u32 = 45_000;

/// The interval between heartbeats. A member learns of a revocation at most this late.
pub const INTERVAL: Duration = Duration::from_secs(3);

/// The interval while a member may get another assignment soon.
const SHORT_INTERVAL: Duration = Duration::from_millis(250);

/// How long after a revocation the whole group uses the short interval. It is bounded, so that a stuck member does not
/// keep the others sending heartbeats at that rate.
const SHORT_INTERVAL_FOR: Duration = Duration::from_secs(10);

/// How long a new coordinator keeps the instance ID of a member that has not called it yet. Clients wait up to 10 s
/// before they connect again.
const RECONNECT_WITHIN: Duration = Duration::from_secs(15);

/// The number of positive epochs in Kafka's protocol.
const EPOCHS: u64 = i32::MAX as u64;

/// A heartbeat. `None` stands for a field that has not changed.
#[derive(Debug)]
pub struct Heartbeat {
    pub member_id: MemberId,
    pub step: Step,
    pub instance_id: Option<InstanceId>,
    pub client_id: String,
    pub rack: Option<Rack>,
    pub rebalance_timeout_ms: Option<u32>,
    pub topics: Option<BTreeSet<TopicName>>,
    /// An empty pattern removes the member's pattern.
    pub pattern: Option<String>,
    pub assignor: Option<Assignor>,
    /// The partitions that the member reads.
    pub owned: Option<BTreeSet<LogIdentity>>,
}

/// What a heartbeat asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Joins the group. A member that joins again has stopped reading.
    Join,
    /// Stays in the group, with the epoch of the last answer.
    Stay(i32),
    Leave,
    /// A static member stops, and keeps its partitions until its session ends.
    Stop,
}

/// The answer to a member that is in its group.
#[derive(Debug)]
pub struct Alive {
    pub epoch: i32,
    /// The time until the next heartbeat.
    pub interval: Duration,
    /// `None` if the member knows its assignment.
    pub assignment: Option<BTreeSet<LogIdentity>>,
}

/// Why a heartbeat is refused.
#[derive(Debug, thiserror::Error)]
pub enum HeartbeatError {
    #[error("this broker does not coordinate the group, or has only just begun to")]
    NotCoordinator,
    #[error("the member is not in the group: its session has expired, or it has left")]
    UnknownMember,
    #[error("the member has not released a revoked partition in time, or its epoch is unknown or outdated")]
    FencedEpoch,
    #[error("another member has joined with the same instance ID")]
    FencedInstance,
    #[error("member {0} has the same instance ID; stop it, or wait until its session has expired")]
    UnreleasedInstance(MemberId),
    #[error("the group has members with the classic protocol, and {0}")]
    Classic(&'static str),
    #[error("the group is changing; try again")]
    Changing,
    #[error("{0}")]
    Pattern(regex::Error),
    #[error("{}", .0.message)]
    Failed(Box<v1::Error>),
}

/// Returns an epoch as Kafka's protocol has it, from 1 on. A Raft index can exceed its range.
pub fn short_epoch(epoch: GroupEpoch) -> i32 {
    i32::try_from(epoch.get().get() % EPOCHS + 1).unwrap_or(i32::MAX)
}

/// Returns the last epoch up to `current` that has this short form.
pub(super) fn full_epoch(short: i32, current: GroupEpoch) -> Option<GroupEpoch> {
    let rest = u64::try_from(short).ok()?.checked_sub(1)?;
    let current = current.get().get();
    Some(GroupEpoch::new(RaftIndex::new(current - current.checked_sub(rest)? % EPOCHS)))
}

impl Groups {
    /// Serves a heartbeat, and returns `None` if the member has left or stopped. The caller has authorized the group,
    /// and confirmed this broker's leadership.
    pub async fn heartbeat(
        &self,
        group_id: &GroupId,
        access: &Access,
        heartbeat: Heartbeat,
    ) -> Result<Option<Alive>, HeartbeatError> {
        let member_id = &heartbeat.member_id;
        if heartbeat.step == Step::Join && self.is_classic(group_id) {
            let member = heartbeat.applied_to(None)?;
            check_topics(access, &member)?;
            self.upgrade(group_id, member_id, member).await?;
        }

        let group = self.stored(group_id);
        let known = group.as_ref().and_then(|group| group.member(member_id)).filter(|it| it.classic.is_none());
        let holder = group.as_ref().zip(heartbeat.instance_id.as_ref()).and_then(|(group, it)| group.instance(it));
        let rival = holder.filter(|holder| *holder != member_id);
        match (heartbeat.step, group.as_deref().filter(|_| known.is_some())) {
            (Step::Join, _) => self.check_joinable(group_id, rival)?,
            _ if rival.is_some() => return Err(HeartbeatError::FencedInstance),
            (_, None) => return Err(HeartbeatError::UnknownMember),
            (Step::Stay(epoch), Some(group)) => self.resume(group_id, group, &heartbeat, epoch)?,
            (Step::Stop, Some(group)) if known.is_some_and(|member| member.instance_id.is_some()) => {
                let resumed = || Handover::resumed(group.epoch(), group.owned_by(member_id).collect());
                let stop = |handover: &mut Option<Handover>| handover.get_or_insert_with(resumed).has_stopped = true;
                self.led(|sessions| sessions.handover(group_id, member_id).map(stop))?;
                return Ok(None);
            }
            (Step::Leave | Step::Stop, _) => {
                self.remove_member(group_id, member_id).await?;
                return Ok(None);
            }
        }

        let member = heartbeat.applied_to(known.filter(|_| heartbeat.step != Step::Join))?;
        check_topics(access, &member)?;
        let is_changed = known != Some(&member);
        if is_changed {
            self.change(group_id, GroupChange::JoinLarge { member_id: member_id.clone(), member: member.clone() })
                .await?;
        }

        let epoch = self.stored(group_id).ok_or(HeartbeatError::UnknownMember)?.epoch();
        let now = Instant::now();
        let (answer, last_asked) = self.led(|sessions| {
            if heartbeat.step == Step::Join {
                sessions.open(group_id, member_id, (&member, access.clone()), now);
                sessions.join_consumer(group_id, member_id, epoch);
            } else if is_changed {
                sessions.update(group_id, member_id, &member);
            }
            (sessions.answer(group_id, member_id, (heartbeat.owned, access), now), sessions.last_asked(group_id))
        })?;
        let answer = answer.ok_or(HeartbeatError::UnknownMember)?;

        let is_calm = answer.is_settled && !is_changed && last_asked.is_none_or(|at| now >= at + SHORT_INTERVAL_FOR);
        let interval = if is_calm { INTERVAL } else { SHORT_INTERVAL };
        Ok(Some(Alive { epoch: short_epoch(answer.epoch), interval, assignment: answer.assignment }))
    }

    /// Removes a member that is not classic, and reassigns its partitions.
    pub async fn remove_member(&self, group_id: &GroupId, member_id: &MemberId) -> Result<(), HeartbeatError> {
        self.change(group_id, GroupChange::Leave { member_ids: vec![member_id.clone()], time_ms: self.clock.now_ms() })
            .await?;
        self.led(|sessions| sessions.schedule_rebalance([group_id.clone()].into()))
    }

    /// Returns the partitions that a member owns and keeps, and the epoch in which it got them.
    pub fn assignment(&self, group_id: &GroupId, member_id: &MemberId) -> Option<(GroupEpoch, BTreeSet<LogIdentity>)> {
        self.sessions.lock().as_ref()?.assignment(group_id, member_id).map(|sent| (sent.epoch, sent.partitions))
    }

    /// Checks whether a member of a group has yet to release a partition.
    pub fn is_reconciling(&self, group_id: &GroupId) -> bool {
        self.sessions.lock().as_ref().is_some_and(|sessions| sessions.last_asked(group_id).is_some())
    }

    /// Calls `work` with the members' sessions, if this broker coordinates the group.
    fn led<T>(&self, work: impl FnOnce(&mut Sessions) -> T) -> Result<T, HeartbeatError> {
        self.with_sessions(work).ok_or(HeartbeatError::NotCoordinator)
    }

    /// Checks that `rival`, which has the same instance ID, has stopped.
    fn check_joinable(&self, group_id: &GroupId, rival: Option<&MemberId>) -> Result<(), HeartbeatError> {
        // A client without a stream might not learn why it was replaced, and would take the instance ID back.
        let Some(rival) = rival else { return Ok(()) };
        // A static member of the classic protocol stops without a request.
        if self.stored(group_id).is_some_and(|group| group.member(rival).is_some_and(|it| it.classic.is_some())) {
            return Ok(());
        }

        let awaited_since = self.led(|sessions| sessions.awaited_since(group_id, rival))?;
        if awaited_since.is_some_and(|since| since.elapsed() < RECONNECT_WITHIN) {
            return Err(HeartbeatError::Changing);
        }
        let is_running = self.led(|sessions| Some(!sessions.handover(group_id, rival)?.as_ref()?.has_stopped))?;
        if is_running == Some(true) { Err(HeartbeatError::UnreleasedInstance(rival.clone())) } else { Ok(()) }
    }

    /// Checks that a member may stay, and begins its handover if it has joined at an earlier coordinator.
    fn resume(
        &self,
        group_id: &GroupId,
        group: &ConsumerGroup,
        Heartbeat { member_id, owned, .. }: &Heartbeat,
        epoch: i32,
    ) -> Result<(), HeartbeatError> {
        let epoch = full_epoch(epoch, group.epoch()).ok_or(HeartbeatError::FencedEpoch)?;
        self.led(|sessions| {
            if sessions.is_late(group_id, member_id) {
                return Err(HeartbeatError::FencedEpoch);
            }
            let handover = sessions.handover(group_id, member_id).ok_or(HeartbeatError::NotCoordinator)?;
            let is_new = handover.is_none();
            let handover =
                handover.get_or_insert_with(|| Handover::resumed(epoch, group.owned_by(member_id).collect()));
            if !handover.accept(epoch) {
                return Err(HeartbeatError::FencedEpoch);
            }
            // The earlier coordinator may have got the last report. After this error, clients repeat it.
            if is_new && owned.is_none() { Err(HeartbeatError::NotCoordinator) } else { Ok(()) }
        })?
    }
}

fn check_topics(access: &Access, member: &Member) -> Result<(), HeartbeatError> {
    for topic in &member.topics {
        let permit = access.topic::<DescribeTopic>(&TopicSelector::Name(topic.clone()), None);
        permit.map_err(|denied| HeartbeatError::Failed(Box::new(denied.into())))?;
    }
    Ok(())
}

impl Heartbeat {
    /// Returns the member with the fields that this heartbeat changes.
    fn applied_to(&self, known: Option<&Member>) -> Result<Member, HeartbeatError> {
        let mut member = known.cloned().unwrap_or_else(|| Member {
            instance_id: self.instance_id.clone(),
            client_id: self.client_id.clone(),
            session_timeout_ms: SESSION_TIMEOUT_MS,
            ..Member::of([])
        });
        if let Some(text) = self.pattern.as_ref().filter(|_| self.pattern != member.pattern) {
            pattern(text).map_err(HeartbeatError::Pattern)?;
            member.pattern = Some(text.clone()).filter(|text| !text.is_empty());
        }
        Ok(Member {
            rack: self.rack.clone().or(member.rack),
            topics: self.topics.clone().unwrap_or(member.topics),
            assignor: self.assignor.unwrap_or(member.assignor),
            rebalance_timeout_ms: self.rebalance_timeout_ms.unwrap_or(member.rebalance_timeout_ms),
            ..member
        })
    }
}

impl From<CoordinateError> for HeartbeatError {
    fn from(error: CoordinateError) -> Self {
        match error {
            CoordinateError::Refused(GroupError::HasMembers { .. }) => Self::Changing,
            CoordinateError::Refused(GroupError::UnknownGroup { .. }) => Self::UnknownMember,
            error => Self::Failed(Box::new(coordinate_error(&error))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_beyond_the_range_of_kafka_are_restored() {
        let epoch = |index| GroupEpoch::new(RaftIndex::new(index));
        for index in [0, 1, EPOCHS - 1, EPOCHS, EPOCHS + 1, 5 * EPOCHS + 7] {
            for later in [0, 1, EPOCHS - 1] {
                let short = short_epoch(epoch(index));
                assert_eq!((short > 0, full_epoch(short, epoch(index + later))), (true, Some(epoch(index))));
            }
        }
        assert_eq!([12, 0, -1].map(|short| full_epoch(short, epoch(10))), [None; 3]);
    }
}
