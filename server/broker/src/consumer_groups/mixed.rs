//! Serves the classic members of a group that also has other members, as during a change of `group.protocol` (KIP-848).
//!
//! The coordinator assigns all partitions, so no classic member is the leader, and each one rebalances alone. Their
//! generation stays the same: the ownership of partitions fences their commits.

use std::sync::Arc;

use tidelog_proto::group::{GroupId, MemberId};
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::CoordinateError;
use tidelog_raft::coordinator::{ClassicRole, ConsumerGroup, GroupChange, GroupError};
use tokio::time::{Instant, timeout};

use super::classic::{Claim, Join, Joined, Refusal, Synced, converted};
use super::consumer_protocol::{self, CONSUMER};
use super::{Groups, TICK};
use crate::access::Access;

impl Groups {
    /// Returns a group if it has members whose partitions the coordinator assigns.
    pub fn assigned_group(&self, group_id: &GroupId) -> Option<Arc<ConsumerGroup>> {
        self.stored(group_id).filter(|group| group.members().len() > 0)
    }

    /// Serves `JoinGroup`.
    pub async fn join_mixed(
        &self,
        group_id: &GroupId,
        group: &ConsumerGroup,
        access: &Access,
        join: Join,
    ) -> Result<Joined, Refusal> {
        let Join { member_id, is_new, member, protocol_type, protocols, .. } = join;
        if !self.has_fourth_version() {
            tracing::warn!(group = %group_id, "classic member refused: a mixed group needs tidelog cluster upgrade");
            return Err(Refusal::InconsistentProtocol);
        }
        let shared = group.members().find_map(|(_, member)| member.classic.as_ref());
        let chosen = protocols.into_iter().find(|(name, _)| shared.is_none_or(|role| role.protocol == *name));
        let (protocol, subscription) =
            chosen.filter(|_| protocol_type == CONSUMER).ok_or(Refusal::InconsistentProtocol)?;
        let generation = shared.map_or(1, |role| role.generation);
        let role = ClassicRole { generation, protocol: protocol.clone() };
        let mut member = converted(&member, &subscription, role).ok_or(Refusal::InconsistentProtocol)?;
        member.topics.retain(|topic| access.may(Operation::Describe, Resource::Topic(topic.as_str())));
        let holder = member.instance_id.as_ref().and_then(|instance_id| group.instance(instance_id));
        if !is_new && holder.is_some_and(|holder| *holder != member_id) {
            return Err(Refusal::Fenced);
        }
        // The generation never changes, so only its ID fences an evicted member. A new member gets its ID with this
        // answer, which does not wait for a rebalance.
        if !is_new && group.member(&member_id).is_none_or(|known| known.classic.is_none()) {
            return Err(Refusal::UnknownMember);
        }
        if self.is_late(group_id, &member_id) {
            return Err(Refusal::UnknownMember);
        }
        if group.member(&member_id) != Some(&member) {
            let change = GroupChange::JoinLarge { member_id: member_id.clone(), member: member.clone() };
            self.change(group_id, change).await.map_err(|error| match error {
                CoordinateError::TooLarge(_) | CoordinateError::Refused(GroupError::Limit { .. }) => Refusal::Full,
                _ => Refusal::NotCoordinator,
            })?;
        }
        let owned = consumer_protocol::resolve(&self.metadata.borrow(), consumer_protocol::owned(&subscription));
        let opened = self.with_sessions(|sessions| {
            sessions.open(group_id, &member_id, (&member, access.clone()), Instant::now());
            sessions.join_classic(group_id, &member_id, owned);
        });
        opened.ok_or(Refusal::NotCoordinator)?;
        Ok(Joined {
            generation,
            protocol_type,
            protocol,
            leader: String::new(),
            members: Vec::new(),
            skips_assignment: false,
        })
    }

    /// Serves `SyncGroup`.
    pub async fn sync_mixed(
        &self,
        group_id: &GroupId,
        group: &ConsumerGroup,
        claim: &Claim,
    ) -> Result<Synced, Refusal> {
        let (member_id, role) = check_claim(group, claim)?;
        if let Some(mut planned) =
            self.with_sessions(|sessions| sessions.watch_assignment(group_id, member_id)).flatten()
        {
            // Without an assignment in time, the member joins again.
            drop(timeout(10 * TICK, planned.wait_for(Option::is_some)).await);
        }
        let partitions = self.with_sessions(|sessions| sessions.sync_classic(group_id, member_id, Instant::now()));
        let partitions = partitions.ok_or(Refusal::NotCoordinator)??;
        let assignment = consumer_protocol::encode_assignment(&self.metadata.borrow(), &partitions);
        Ok(Synced { protocol_type: CONSUMER.to_owned(), protocol: role.protocol.clone(), assignment })
    }

    /// Serves `Heartbeat`. Returns the group to the classic protocol if only classic members are left.
    pub async fn heartbeat_mixed(
        &self,
        group_id: &GroupId,
        group: &ConsumerGroup,
        claim: &Claim,
    ) -> Result<(), Refusal> {
        let (member_id, role) = check_claim(group, claim)?;
        let heard = self.with_sessions(|sessions| sessions.hear_classic(group_id, member_id, Instant::now()));
        if group.members().all(|(_, member)| member.classic.is_some()) && self.downgrade(group_id, group, role).await {
            return Err(Refusal::Rebalancing);
        }
        heard.ok_or(Refusal::NotCoordinator)?
    }
}

/// Checks that a request comes from a classic member of the group.
pub(super) fn check_claim<'a>(
    group: &'a ConsumerGroup,
    claim: &'a Claim,
) -> Result<(&'a MemberId, &'a ClassicRole), Refusal> {
    let found = claim.member_id.as_ref().and_then(|id| Some((id, group.member(id)?.classic.as_ref()?)));
    let holder = claim.instance_id.as_ref().and_then(|instance_id| group.instance(instance_id));
    let (member_id, role) = found.ok_or(if holder.is_some() { Refusal::Fenced } else { Refusal::UnknownMember })?;
    if u32::try_from(claim.generation) == Ok(role.generation) {
        Ok((member_id, role))
    } else {
        Err(Refusal::IllegalGeneration)
    }
}
