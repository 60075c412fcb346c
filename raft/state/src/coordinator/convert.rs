//! Converts a running group between Kafka's classic protocol and assignment by the coordinator (KIP-848).

use std::collections::BTreeMap;

use tidelog_proto::group::MemberId;
use tidelog_proto::ids::TopicId;

use super::{ConsumerGroup, Generation, GroupEpoch, GroupError, GroupOutcome, Member, Transfer};

impl ConsumerGroup {
    pub(super) fn upgrade(
        &mut self,
        epoch: GroupEpoch,
        members: &BTreeMap<MemberId, Member>,
        transfers: &[Transfer],
        partition_counts: &BTreeMap<TopicId, u32>,
        others_bytes: usize,
    ) -> Result<GroupOutcome, GroupError> {
        // Any step may fail, so a copy takes them.
        let mut next = self.clone();
        next.set_generation(None);
        for (member_id, member) in members {
            next.join(epoch, member_id, member, others_bytes)?;
        }
        next.assign(epoch, transfers, partition_counts, others_bytes)?;
        *self = next;
        Ok(GroupOutcome::Changed(epoch))
    }

    pub(super) fn downgrade(
        &mut self,
        epoch: GroupEpoch,
        generation: &Generation,
        others_bytes: usize,
    ) -> Result<GroupOutcome, GroupError> {
        let mut next = self.clone();
        for (member_id, _) in self.members() {
            next.remove_member(member_id);
        }
        let outcome = next.replace_generation(epoch, Some(generation), self.last_active_ms, others_bytes)?;
        *self = next;
        Ok(outcome)
    }
}
