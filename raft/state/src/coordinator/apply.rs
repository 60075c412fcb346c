//! Applies commands. Each change is fully validated before it modifies the state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::group::MemberId;
use tidelog_proto::ids::{RaftIndex, TopicId};

use super::{
    CommittedOffset, Committer, ConsumerGroup, CoordinatorCommand, CoordinatorState, EndedGeneration, Generation,
    GroupChange, GroupEpoch, GroupError, GroupLimit, GroupOutcome, Member, Owner, StagedBy, Transfer,
};

/// The outcome of a change, or its rejection.
type Applied = Result<GroupOutcome, GroupError>;

impl CoordinatorState {
    /// Applies a committed command. `index` is the index of its entry, and never decreases.
    ///
    /// Deterministic: the same commands in the same order produce the same state on every broker.
    ///
    /// # Errors
    /// Fails if the command is rejected. The state is then unchanged. Every broker returns the same error.
    pub fn apply(&mut self, index: RaftIndex, command: &CoordinatorCommand) -> Result<GroupOutcome, GroupError> {
        let epoch = GroupEpoch::new(index);
        let group_id = &command.group_id;
        match &command.change {
            GroupChange::Transaction(transaction) => return self.apply_transaction(epoch, group_id, transaction),
            GroupChange::StageOffsets { begin, by, offsets, time_ms } => {
                return self.stage(epoch, group_id, (begin, *time_ms), by, offsets);
            }
            change => self.check_stable(group_id, change)?,
        }
        let begins = matches!(
            command.change,
            GroupChange::Join { .. }
                | GroupChange::Commit { by: None, .. }
                | GroupChange::JoinLarge { .. }
                | GroupChange::CopyOffsets { .. }
                | GroupChange::CommitLatest { by: StagedBy::Outsider | StagedBy::Unchecked, .. }
                | GroupChange::SetGeneration { generation: Some(_), .. }
                | GroupChange::EndGeneration { .. }
        );
        let mut new = begins.then(|| ConsumerGroup::new(epoch, i64::MIN));
        let known = self.groups.get_mut(group_id).map(Arc::make_mut);
        let is_new = known.is_none();
        let group = known.or(new.as_mut()).ok_or_else(|| GroupError::UnknownGroup { group_id: group_id.clone() })?;

        let others_bytes = self.bytes - if is_new { 0 } else { group.bytes() + group_id.as_str().len() };
        let outcome = group.change(epoch, &command.change, others_bytes + group_id.as_str().len())?;
        let is_over = group.is_over();
        self.bytes = others_bytes + if is_over { 0 } else { group.bytes() + group_id.as_str().len() };
        match new.filter(|_| is_new && !is_over) {
            Some(new) => drop(self.groups.insert(group_id.clone(), Arc::new(new))),
            None if is_over => drop(self.groups.remove(group_id)),
            None => {}
        }
        if let GroupChange::CommitLatest { offsets, keeps_higher, .. } = &command.change
            && let GroupOutcome::Committed { refused } = &outcome
        {
            self.drop_staged(group_id, |partition, staged| {
                let latest = offsets.get(partition).filter(|_| refused.binary_search(partition).is_err());
                latest.is_some_and(|latest| !keeps_higher || latest.offset >= staged.offset)
            });
        }
        Ok(outcome)
    }
}

impl ConsumerGroup {
    /// Checks whether the group has nothing left to keep, and can be removed.
    pub(super) fn is_over(&self) -> bool {
        self.member_count() == 0 && self.offsets().len() == 0 && self.ended().is_none()
    }

    /// Checks that a consumer may commit to this group at all.
    pub(super) fn check_consumer(&self, by: &StagedBy) -> Result<(), GroupError> {
        match by {
            StagedBy::Outsider if self.member_count() > 0 => {
                Err(GroupError::HasMembers { members: self.member_count() })
            }
            StagedBy::Generation(number) if self.generation().is_none_or(|current| current.number != *number) => {
                Err(GroupError::OtherGeneration)
            }
            StagedBy::Member(Committer { member_id, .. }) | StagedBy::CurrentMember(member_id)
                if self.member(member_id).is_none() =>
            {
                Err(GroupError::UnknownMember { member_id: member_id.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Checks whether a consumer may commit the offset of a partition.
    pub(super) fn may_commit(&self, by: &StagedBy, partition: LogIdentity) -> bool {
        let owner = self.owner(partition);
        match by {
            StagedBy::Member(by) => {
                owner.is_some_and(|owner| owner.member_id == by.member_id && owner.since <= by.epoch)
            }
            StagedBy::CurrentMember(member_id) => owner.is_none_or(|owner| owner.member_id == *member_id),
            StagedBy::Outsider | StagedBy::Generation(_) | StagedBy::Unchecked => true,
        }
    }

    /// Checks that adding `more` bytes and removing `less` keeps the coordinator's state within its size limit.
    /// `others_bytes` is the size of the state without this group.
    fn check_growth(&self, others_bytes: usize, more: usize, less: usize) -> Result<(), GroupError> {
        // A change that does not grow the state is never rejected.
        if more <= less { Ok(()) } else { GroupLimit::StateBytes.check(others_bytes + self.bytes() + more - less) }
    }

    fn change(&mut self, epoch: GroupEpoch, change: &GroupChange, others_bytes: usize) -> Applied {
        match change {
            GroupChange::Join { member_id, member } => {
                GroupLimit::MemberBytes.check(member.bytes())?;
                self.join(epoch, member_id, member, others_bytes)
            }
            GroupChange::JoinLarge { member_id, member } => self.join(epoch, member_id, member, others_bytes),
            GroupChange::Leave { member_ids, time_ms } => Ok(self.leave(epoch, member_ids, *time_ms)),
            GroupChange::Assign { transfers, partition_counts } => {
                self.assign(epoch, transfers, partition_counts, others_bytes)
            }
            GroupChange::Commit { by, offsets } => {
                self.commit(&by.clone().map_or(StagedBy::Outsider, StagedBy::Member), offsets, others_bytes)
            }
            GroupChange::CommitLatest { by, offsets, .. } => self.commit(by, offsets, others_bytes),
            GroupChange::SetGeneration { generation, time_ms } => {
                self.replace_generation(epoch, generation.as_ref(), *time_ms, others_bytes)
            }
            GroupChange::EndGeneration { number, protocol_type, time_ms } => {
                let ended = EndedGeneration { number: *number, protocol_type: protocol_type.clone() };
                Ok(self.end_generation(epoch, ended, *time_ms, others_bytes))
            }
            GroupChange::CommitInGeneration { generation, offsets } => {
                self.commit(&StagedBy::Generation(*generation), offsets, others_bytes)
            }
            GroupChange::Upgrade { generation, members, transfers, partition_counts } => {
                self.check_consumer(&StagedBy::Generation(*generation))?;
                self.upgrade(epoch, members, transfers, partition_counts, others_bytes)
            }
            GroupChange::Downgrade { epoch: seen, .. } if *seen != self.epoch => Err(GroupError::OtherGeneration),
            GroupChange::Downgrade { generation, .. } => self.downgrade(epoch, generation, others_bytes),
            GroupChange::CopyOffsets { offsets } => self.copy_offsets(offsets, others_bytes),
            GroupChange::DeleteOffsets { partitions } => Ok(self.delete_offsets(partitions)),
            GroupChange::Delete { inactive_since_ms } => self.delete(epoch, *inactive_since_ms),
            GroupChange::StageOffsets { .. } | GroupChange::Transaction(_) => Ok(GroupOutcome::Unchanged),
        }
    }

    pub(super) fn join(
        &mut self,
        epoch: GroupEpoch,
        member_id: &MemberId,
        member: &Member,
        others_bytes: usize,
    ) -> Applied {
        if self.generation().is_some() {
            return Err(GroupError::HasMembers { members: self.member_count() });
        }
        let known = self.member(member_id);
        if known == Some(member) {
            return Ok(GroupOutcome::Unchanged);
        }
        let more = member.bytes() + member_id.as_str().len();
        self.check_growth(others_bytes, more, known.map_or(0, |known| known.bytes() + member_id.as_str().len()))?;
        let before = member.instance_id.as_ref().and_then(|instance_id| self.instance(instance_id));
        if let Some(before) = before.filter(|before| *before != member_id).cloned() {
            for partition in self.remove_member(&before) {
                self.set_owner(partition, Some(Owner { member_id: member_id.clone(), since: epoch }));
            }
        }
        self.put_member(member_id.clone(), member.clone());
        self.epoch = epoch;
        Ok(GroupOutcome::Changed(epoch))
    }

    pub(super) fn replace_generation(
        &mut self,
        epoch: GroupEpoch,
        generation: Option<&Generation>,
        time_ms: i64,
        others_bytes: usize,
    ) -> Applied {
        if generation == self.generation() {
            return Ok(GroupOutcome::Unchanged);
        }
        if self.members().len() > 0 {
            return Err(GroupError::HasMembers { members: self.member_count() });
        }
        let [more, less] = [generation, self.generation()].map(|generation| generation.map_or(0, Generation::bytes));
        self.check_growth(others_bytes, more, less)?;
        self.set_generation(generation.filter(|generation| !generation.members.is_empty()).cloned());
        self.epoch = epoch;
        self.last_active_ms = self.last_active_ms.max(time_ms);
        Ok(GroupOutcome::Changed(epoch))
    }

    /// Never fails, because members that have left must not stay. A full coordinator keeps nothing of them.
    fn end_generation(
        &mut self,
        epoch: GroupEpoch,
        ended: EndedGeneration,
        time_ms: i64,
        others_bytes: usize,
    ) -> GroupOutcome {
        if self.members().len() > 0 {
            return GroupOutcome::Unchanged;
        }
        self.set_generation(None);
        if self.check_growth(others_bytes, ended.bytes(), 0).is_ok() {
            self.set_ended(Some(ended));
        }
        self.epoch = epoch;
        self.last_active_ms = self.last_active_ms.max(time_ms);
        GroupOutcome::Changed(epoch)
    }

    fn leave(&mut self, epoch: GroupEpoch, member_ids: &[MemberId], time_ms: i64) -> GroupOutcome {
        let mut outcome = GroupOutcome::Unchanged;
        for member_id in member_ids {
            if self.member(member_id).is_some() {
                self.remove_member(member_id);
                self.last_active_ms = self.last_active_ms.max(time_ms);
                self.epoch = epoch;
                outcome = GroupOutcome::Changed(epoch);
            }
        }
        outcome
    }

    pub(super) fn assign(
        &mut self,
        epoch: GroupEpoch,
        transfers: &[Transfer],
        partition_counts: &BTreeMap<TopicId, u32>,
        others_bytes: usize,
    ) -> Applied {
        let mut named = BTreeSet::new();
        let mut more = 0;
        for Transfer { partition, from, to } in transfers {
            let owner = self.owner(*partition).map(|owner| &owner.member_id);
            if owner != from.as_ref() || !named.insert(*partition) {
                return Err(GroupError::NotOwner { partition: *partition, owner: owner.cloned() });
            }
            if let Some(member_id) = to.as_ref().filter(|to| self.member(to).is_none()) {
                return Err(GroupError::UnknownMember { member_id: member_id.clone() });
            }
            let to = to.clone().filter(|_| from.is_none());
            more += to.map_or(0, |member_id| Owner { member_id, since: epoch }.bytes());
        }
        self.check_growth(others_bytes, more, 0)?;
        let mut outcome = GroupOutcome::Unchanged;
        for Transfer { partition, to, .. } in transfers.iter().filter(|transfer| transfer.from != transfer.to) {
            self.set_owner(*partition, to.clone().map(|member_id| Owner { member_id, since: epoch }));
            self.epoch = epoch;
            outcome = GroupOutcome::Changed(epoch);
        }
        if outcome != GroupOutcome::Unchanged {
            for (topic_id, count) in partition_counts {
                self.note_partition_count(*topic_id, *count);
            }
        }
        Ok(outcome)
    }

    fn commit(
        &mut self,
        by: &StagedBy,
        offsets: &BTreeMap<LogIdentity, CommittedOffset>,
        others_bytes: usize,
    ) -> Applied {
        self.check_consumer(by)?;
        let is_taken = |partition: LogIdentity| self.may_commit(by, partition);
        let (taken, refused): (Vec<_>, Vec<_>) = offsets.iter().partition(|(partition, _)| is_taken(**partition));
        let mut more = 0;
        let mut less = 0;
        for (partition, offset) in &taken {
            GroupLimit::OffsetMetadataBytes.check(offset.metadata.len())?;
            more += offset.bytes();
            less += self.offset(**partition).map_or(0, CommittedOffset::bytes);
        }
        self.check_growth(others_bytes, more, less)?;
        for (partition, offset) in taken {
            self.last_active_ms = self.last_active_ms.max(offset.time_ms);
            self.set_offset(*partition, Some(offset.clone()));
        }
        Ok(GroupOutcome::Committed { refused: refused.into_iter().map(|(partition, _)| *partition).collect() })
    }

    fn copy_offsets(&mut self, offsets: &BTreeMap<LogIdentity, CommittedOffset>, others_bytes: usize) -> Applied {
        let (refused, taken): (BTreeMap<_, _>, BTreeMap<_, _>) =
            offsets.clone().into_iter().partition(|(partition, _)| self.has_own_offset(*partition));
        self.commit(&StagedBy::Unchecked, &taken, others_bytes)?;
        self.copied.extend(taken.into_keys());
        Ok(GroupOutcome::Committed { refused: refused.into_keys().collect() })
    }

    /// Deletes the committed offsets of `partitions`. Refuses partitions that are assigned to a member, because the
    /// member would commit their offsets again.
    fn delete_offsets(&mut self, partitions: &[LogIdentity]) -> GroupOutcome {
        let (refused, free): (Vec<_>, Vec<_>) =
            partitions.iter().copied().partition(|partition| self.owner(*partition).is_some());
        for partition in free {
            self.set_offset(partition, None);
        }
        self.forget_unread_topics();
        GroupOutcome::Committed { refused }
    }

    fn delete(&mut self, epoch: GroupEpoch, inactive_since_ms: Option<i64>) -> Result<GroupOutcome, GroupError> {
        let members = self.member_count();
        if members > 0 {
            return Err(GroupError::HasMembers { members });
        }
        if inactive_since_ms.is_some_and(|since_ms| self.last_active_ms > since_ms) {
            return Err(GroupError::Active { last_active_ms: self.last_active_ms });
        }
        *self = Self::new(epoch, self.last_active_ms);
        Ok(GroupOutcome::Changed(epoch))
    }
}
