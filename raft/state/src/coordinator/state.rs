//! All groups of a coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::ProducerId;

use super::staged::StagedOffsets;
use super::{ConsumerGroup, CoordinatorCommand, GroupChange};
use crate::transactions::{Ledger, TransactionLimits, TransactionalIds};

/// The consumer groups of one coordinator, as of the last applied command.
///
/// Clones share the groups. A later change copies only the group that it modifies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoordinatorState {
    /// The consumer groups by ID. A group without members, offsets and an ended generation is removed.
    pub(super) groups: BTreeMap<GroupId, Arc<ConsumerGroup>>,
    /// Estimated encoded size of all groups, including their names and staged offsets.
    pub(super) bytes: usize,
    pub(super) transactions: TransactionalIds,
    /// The transactions of `staged`.
    pub(super) ledger: Ledger,
    /// The offsets of open transactions, by group and producer. The group need not exist.
    pub(super) staged: BTreeMap<GroupId, BTreeMap<ProducerId, StagedOffsets>>,
}

impl CoordinatorState {
    /// Creates an empty state with other limits than those of a broker.
    #[must_use]
    pub fn with_limits(limits: TransactionLimits) -> Self {
        Self {
            transactions: TransactionalIds::with_limits(limits),
            ledger: Ledger::with_limits(limits),
            ..Self::default()
        }
    }

    /// Returns the transactional ids that this coordinator decides.
    #[must_use]
    pub fn transactions(&self) -> &TransactionalIds {
        &self.transactions
    }

    /// Returns the transactions that have staged offsets here.
    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns a group.
    #[must_use]
    pub fn group(&self, group_id: &GroupId) -> Option<&ConsumerGroup> {
        self.groups.get(group_id).map(AsRef::as_ref)
    }

    /// Returns an immutable snapshot of a group. Unlike the result of [`CoordinatorState::group`], it does not borrow
    /// the state.
    #[must_use]
    pub fn snapshot(&self, group_id: &GroupId) -> Option<Arc<ConsumerGroup>> {
        self.groups.get(group_id).cloned()
    }

    /// Prepares a command to be proposed. If the command assigns new topics in a group that has had an assignment
    /// before, sets their partition counts to 0. The group then reads all their partitions from the first record.
    ///
    /// The leader does this before proposing. If the state machine did it, brokers of different releases would apply
    /// the same command differently.
    #[must_use]
    pub fn with_new_topics(&self, mut command: CoordinatorCommand) -> CoordinatorCommand {
        if let GroupChange::Assign { partition_counts, .. } = &mut command.change
            && let Some(group) = self.group(&command.group_id).filter(|group| group.was_assigned())
        {
            partition_counts.values_mut().for_each(|count| *count = 0);
            // Topics that the group already knows keep their counts.
            group.partition_counts().for_each(|(topic_id, count)| {
                partition_counts.entry(topic_id).and_modify(|known| *known = count);
            });
        }
        command
    }

    /// Lists the groups by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&GroupId, &ConsumerGroup)> {
        self.groups.iter().map(|(group_id, group)| (group_id, group.as_ref()))
    }
}
