//! Converts a running group from the classic protocol, and back (KIP-848). Its members keep their partitions.
//!
//! The coordinator's task commits a conversion, so that a caller that disconnects cannot leave it half done. Meanwhile,
//! classic requests for the group get an error that clients retry.

use std::collections::BTreeMap;

use tidelog_proto::api::Assignor;
use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::ids::TopicName;
use tidelog_raft::CoordinateError;
use tidelog_raft::coordinator::{
    ClassicMember, ClassicRole, ConsumerGroup, Generation, GroupChange, GroupError, Member, Transfer,
};
use tidelog_raft::metadata::MetadataState;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::{ClassicGroup, Phase, Refusal};
use crate::consumer_groups::consumer_protocol::{self, CONSUMER};
use crate::consumer_groups::heartbeats::HeartbeatError;
use crate::consumer_groups::{Groups, RETRY};

/// The strategies whose members need nothing from an assignment but its partitions.
const PLAIN_STRATEGIES: [&str; 4] = ["cooperative-sticky", "range", "roundrobin", "sticky"];

/// The leader of a generation that no member has assigned. Such a generation begins with a rebalance.
const NO_LEADER: &str = "coordinator";

/// A conversion that waits for the coordinator's task.
#[derive(Debug)]
pub(super) struct Conversion {
    change: GroupChange,
    outcome: oneshot::Sender<Result<(), CoordinateError>>,
}

impl Groups {
    /// Checks whether a group has members, and all of them are in the classic protocol's own rebalances.
    pub(crate) fn is_classic(&self, group_id: &GroupId) -> bool {
        self.assigned_group(group_id).is_none()
            && self.with_classic(false, |classic| Ok(classic.get(group_id).is_some())) == Ok(true)
    }

    /// Converts a classic group, and adds its first member of the new protocol.
    pub(crate) async fn upgrade(
        &self,
        group_id: &GroupId,
        member_id: &MemberId,
        member: Member,
    ) -> Result<(), HeartbeatError> {
        let refused = |reason| {
            // Some clients do not show the message of the error.
            let error = HeartbeatError::Classic(reason);
            tracing::warn!(group = %group_id, %error, "member with group.protocol=consumer refused");
            error
        };
        if !self.has_fourth_version() {
            return Err(refused("converting it needs cluster version 4; run: tidelog cluster upgrade"));
        }
        let group = self.stored(group_id);
        let generation = group.as_ref().and_then(|group| group.generation()).ok_or(HeartbeatError::Changing)?;
        let change = upgraded(&self.metadata.borrow(), generation, member_id, member);
        let change = change.ok_or_else(|| refused("their assignor has data of its own; stop them all first"))?;
        let is_ready = |group: Option<&ClassicGroup>| {
            // The members in memory must be the stored ones.
            group.is_some_and(|it| it.phase() == Phase::Stable && it.is_written() && it.is_generation(generation))
        };
        match self.convert(group_id, change, is_ready).await {
            Some(Ok(())) => Ok(()),
            Some(Err(CoordinateError::TooLarge(_) | CoordinateError::Refused(GroupError::Limit { .. }))) => {
                Err(refused("it is too large to be converted; stop them all first"))
            }
            _ => Err(HeartbeatError::Changing),
        }
    }

    /// Returns a group of classic members to their own protocol. Returns whether that is committed.
    pub(crate) async fn downgrade(&self, group_id: &GroupId, group: &ConsumerGroup, role: &ClassicRole) -> bool {
        let Ok(leader) = MemberId::new(NO_LEADER) else { return false };
        let metadata = self.metadata.borrow().clone();
        let members = group.members().map(|(member_id, member)| {
            let classic = ClassicMember {
                instance_id: member.instance_id.clone(),
                client_id: member.client_id.clone(),
                host: String::new(),
                session_timeout_ms: member.session_timeout_ms,
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                subscription: consumer_protocol::encode_subscription(&member.topics),
                assignment: consumer_protocol::encode_assignment(&metadata, &group.owned_by(member_id).collect()),
            };
            (member_id.clone(), classic)
        });
        let generation = Generation {
            number: role.generation,
            protocol_type: CONSUMER.to_owned(),
            protocol: role.protocol.clone(),
            leader,
            members: members.collect(),
        };
        let change = GroupChange::Downgrade { epoch: group.epoch(), generation };
        self.convert(group_id, change, |group| group.is_none()).await == Some(Ok(()))
    }

    /// Waits for the outcome of a conversion; `None` if it cannot begin now, or this broker stops coordinating.
    async fn convert(
        &self,
        group_id: &GroupId,
        change: GroupChange,
        is_ready: impl FnOnce(Option<&ClassicGroup>) -> bool,
    ) -> Option<Result<(), CoordinateError>> {
        let (outcome, converted) = oneshot::channel();
        let queued = self.with_classic(true, |classic| {
            classic.check_not_converting(group_id)?;
            if !is_ready(classic.groups.get(group_id)) {
                return Err(Refusal::Rebalancing);
            }
            classic.converting.insert(group_id.clone(), Some(Conversion { change, outcome }));
            Ok(())
        });
        queued.ok()?;
        converted.await.ok()
    }

    pub(super) async fn commit_conversion(&self, group_id: GroupId, conversion: Conversion) {
        // Both commands name the state that they replace, so a repetition changes nothing.
        let outcome = loop {
            match self.change(&group_id, conversion.change.clone()).await {
                Err(CoordinateError::Log(_)) => sleep(RETRY).await,
                outcome => break outcome.map(drop),
            }
        };
        let stored = self.stored(&group_id);
        let generation = stored.as_ref().and_then(|group| group.generation());
        if let Some(classic) = self.classic.lock().as_mut() {
            classic.converting.remove(&group_id);
            if let Some(generation) = generation {
                classic
                    .groups
                    .entry(group_id.clone())
                    .or_insert_with(|| ClassicGroup::restored(generation, Instant::now()));
            } else {
                classic.groups.remove(&group_id);
            }
        }
        if outcome.is_ok() {
            let protocol = if generation.is_some() { "classic" } else { "consumer" };
            tracing::info!(group = %group_id, protocol, "Kafka group converted");
        }
        self.with_sessions(|sessions| sessions.schedule_rebalance([group_id].into()));
        drop(conversion.outcome.send(outcome));
    }
}

/// Returns a classic member as one of a mixed group; `None` if its subscription is malformed.
pub(crate) fn converted(member: &ClassicMember, subscription: &[u8], role: ClassicRole) -> Option<Member> {
    Some(Member {
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        // An application may rely on getting the same partitions of each topic.
        assignor: if role.protocol == "range" { Assignor::Range } else { Assignor::Sticky },
        session_timeout_ms: member.session_timeout_ms,
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        classic: Some(role),
        ..Member::of(consumer_protocol::subscription(subscription)?.into_iter().flat_map(TopicName::new))
    })
}

/// Returns the command that converts a generation; `None` if only its own leader can compute its assignments.
fn upgraded(
    metadata: &MetadataState,
    generation: &Generation,
    joining_id: &MemberId,
    joining: Member,
) -> Option<GroupChange> {
    let has_user_data = generation.members.values().any(|it| consumer_protocol::has_user_data(&it.assignment));
    if generation.protocol_type != CONSUMER || has_user_data && !PLAIN_STRATEGIES.contains(&&*generation.protocol) {
        return None;
    }
    let role = ClassicRole { generation: generation.number, protocol: generation.protocol.clone() };
    let mut members = BTreeMap::new();
    let mut owners = BTreeMap::new();
    for (member_id, member) in &generation.members {
        let is_replaced = member.instance_id.is_some() && member.instance_id == joining.instance_id;
        let owner = if is_replaced { joining_id } else { member_id };
        members.insert(owner.clone(), converted(member, &member.subscription, role.clone())?);
        // Between the two rounds of a cooperative rebalance, a member still reads what is assigned to none.
        for partition in consumer_protocol::resolve(metadata, consumer_protocol::owned(&member.subscription)) {
            owners.entry(partition).or_insert(owner);
        }
        for partition in consumer_protocol::resolve(metadata, consumer_protocol::assignment(&member.assignment)) {
            owners.insert(partition, owner);
        }
    }
    members.insert(joining_id.clone(), joining);
    let topics = owners.keys().filter_map(|partition| metadata.topic(partition.topic_id));
    let partition_counts = topics.map(|topic| (topic.id, topic.partition_count())).collect();
    let transfers = owners.into_iter().map(|(partition, to)| Transfer { partition, from: None, to: Some(to.clone()) });
    Some(GroupChange::Upgrade {
        generation: generation.number,
        members,
        transfers: transfers.collect(),
        partition_counts,
    })
}
