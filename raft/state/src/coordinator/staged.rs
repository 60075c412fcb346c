//! The offsets that open transactions have staged. They are committed or dropped when their transaction ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::group::{GroupId, TransactionalId};
use tidelog_proto::ids::{Offset, ProducerId};

use super::{
    CommittedOffset, ConsumerGroup, CoordinatorState, GroupChange, GroupEpoch, GroupError, GroupLimit, GroupOutcome,
    StagedBy,
};
use crate::transactions::{Begin, Outcome, TransactionCommand, TransactionStep};

type Offsets = BTreeMap<LogIdentity, CommittedOffset>;

/// The offsets of one group in one transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StagedOffsets {
    pub(super) offsets: Offsets,
    /// When each offset was staged. A member that has got its partition since must wait for the outcome.
    pub(super) epochs: BTreeMap<LogIdentity, GroupEpoch>,
}

/// Returns what staged offsets add to the size of the state. It covers the group that their commit may create.
pub(super) fn staged_bytes(group_id: &GroupId, offsets: &Offsets) -> usize {
    group_id.as_str().len() + offsets.values().map(CommittedOffset::bytes).sum::<usize>()
}

impl CoordinatorState {
    /// Checks whether an open transaction has an offset of the group for this partition.
    #[must_use]
    pub fn is_unstable(&self, group_id: &GroupId, partition: LogIdentity) -> bool {
        self.staged_of(group_id).any(|staged| staged.offsets.contains_key(&partition))
    }

    /// Lists the partitions for which open transactions have an offset of the group.
    #[must_use]
    pub fn unstable(&self, group_id: &GroupId) -> Vec<LogIdentity> {
        self.staged_of(group_id).flat_map(|staged| staged.offsets.keys().copied()).collect()
    }

    /// Lists the partitions whose owner must not read yet, because an earlier owner's offset may still be committed.
    #[must_use]
    pub fn withheld(&self, group_id: &GroupId) -> Vec<LogIdentity> {
        let Some(group) = self.group(group_id) else { return Vec::new() };
        let staged = self.staged_of(group_id).flat_map(|staged| staged.epochs.iter());
        let earlier =
            staged.filter(|(partition, epoch)| group.owner(**partition).is_some_and(|it| it.since >= **epoch));
        earlier.map(|(partition, _)| *partition).collect()
    }

    fn staged_of(&self, group_id: &GroupId) -> impl Iterator<Item = &StagedOffsets> {
        self.staged.get(group_id).into_iter().flat_map(BTreeMap::values)
    }

    /// Rejects a change by an operator that the commit of a transaction would undo.
    pub(super) fn check_stable(&self, group_id: &GroupId, change: &GroupChange) -> Result<(), GroupError> {
        let is_unstable = |partition: &LogIdentity| self.is_unstable(group_id, *partition);
        let conflicts = self.staged.contains_key(group_id)
            && match change {
                GroupChange::Commit { by: None, offsets } => offsets.keys().any(is_unstable),
                GroupChange::DeleteOffsets { partitions } => partitions.iter().any(is_unstable),
                GroupChange::Delete { .. } => true,
                _ => false,
            };
        if conflicts { Err(GroupError::Unstable) } else { Ok(()) }
    }

    pub(super) fn stage(
        &mut self,
        epoch: GroupEpoch,
        group_id: &GroupId,
        (begin, time_ms): (&Begin, i64),
        by: &StagedBy,
        offsets: &Offsets,
    ) -> Result<GroupOutcome, GroupError> {
        let producer_id = begin.producer.id;
        self.ledger.check_begin(begin).map_err(GroupError::Transaction)?;
        check_consumer(self.group(group_id).unwrap_or(&ConsumerGroup::new(epoch, i64::MIN)), by, offsets)?;
        offsets.values().try_for_each(|offset| GroupLimit::OffsetMetadataBytes.check(offset.metadata.len()))?;
        GroupLimit::StateBytes.check(self.bytes + staged_bytes(group_id, offsets))?;
        if self.ledger.open(producer_id).is_some_and(|open| open.number != begin.number) {
            self.end_staged(epoch, producer_id, Outcome::Abort);
        }
        self.ledger.begin(begin, Offset::ZERO, time_ms).map_err(GroupError::Transaction)?;
        let of_group = self.staged.entry(group_id.clone()).or_default();
        self.bytes -= of_group.get(&producer_id).map_or(0, |before| staged_bytes(group_id, &before.offsets));
        let staged = of_group.entry(producer_id).or_default();
        staged.epochs.extend(offsets.keys().map(|partition| (*partition, epoch)));
        staged.offsets.extend(offsets.clone());
        self.bytes += staged_bytes(group_id, &staged.offsets);
        Ok(GroupOutcome::Committed { refused: Vec::new() })
    }

    /// Drops the staged offsets that a later commit has superseded.
    pub(super) fn drop_staged(
        &mut self,
        group_id: &GroupId,
        is_superseded: impl Fn(&LogIdentity, &CommittedOffset) -> bool,
    ) {
        for StagedOffsets { offsets, epochs } in
            self.staged.get_mut(group_id).into_iter().flat_map(BTreeMap::values_mut)
        {
            self.bytes -= staged_bytes(group_id, offsets);
            offsets.retain(|partition, offset| !is_superseded(partition, offset));
            epochs.retain(|partition, _| offsets.contains_key(partition));
            self.bytes += staged_bytes(group_id, offsets);
        }
    }

    pub(super) fn apply_transaction(
        &mut self,
        epoch: GroupEpoch,
        id: &GroupId,
        command: &TransactionCommand,
    ) -> Result<GroupOutcome, GroupError> {
        let TransactionStep::Apply(end) = command.step else {
            let reply = self.transactions.apply(epoch.get(), &TransactionalId::from_group(id), command);
            return reply.map(GroupOutcome::Transaction).map_err(GroupError::Transaction);
        };
        if self.ledger.end(end, Offset::ZERO, command.time_ms) {
            self.end_staged(epoch, end.producer_id, end.outcome);
        }
        Ok(GroupOutcome::Unchanged)
    }

    /// Commits or drops the offsets of a producer. Never fails: they have had their room since they were staged.
    fn end_staged(&mut self, epoch: GroupEpoch, producer_id: ProducerId, outcome: Outcome) {
        let mut ended = Vec::new();
        self.staged.retain(|group_id, staged| {
            ended.extend(staged.remove(&producer_id).map(|staged| (group_id.clone(), staged.offsets)));
            !staged.is_empty()
        });
        for (group_id, offsets) in ended {
            self.bytes -= staged_bytes(&group_id, &offsets);
            if outcome == Outcome::Abort || offsets.is_empty() {
                continue;
            }
            let name_bytes = group_id.as_str().len();
            self.bytes -= self.group(&group_id).map_or(0, |group| name_bytes + group.bytes());
            let new = || Arc::new(ConsumerGroup::new(epoch, i64::MIN));
            let group = Arc::make_mut(self.groups.entry(group_id).or_insert_with(new));
            for (partition, offset) in offsets {
                group.last_active_ms = group.last_active_ms.max(offset.time_ms);
                group.set_offset(partition, Some(offset));
            }
            self.bytes += name_bytes + group.bytes();
        }
    }
}

/// Makes the checks of a plain commit, but rejects all offsets for one: output must not be committed without its offset.
fn check_consumer(group: &ConsumerGroup, by: &StagedBy, offsets: &Offsets) -> Result<(), GroupError> {
    group.check_consumer(by)?;
    offsets.keys().find(|partition| !group.may_commit(by, **partition)).map_or(Ok(()), |partition| {
        let owner = group.owner(*partition).map(|owner| owner.member_id.clone());
        Err(GroupError::NotOwner { partition: *partition, owner })
    })
}
