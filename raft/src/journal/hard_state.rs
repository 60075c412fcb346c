//! The durable Raft state that a group keeps outside its log.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::{PartitionId, RaftIndex, RaftTerm, TopicId};
use tidelog_state::ReplicaId;

/// The vote of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// Term of the vote.
    pub term: RaftTerm,
    /// Candidate or leader that received the vote.
    pub replica: ReplicaId,
    /// Whether a quorum granted the vote, which makes `replica` the leader of this term.
    pub committed: bool,
}

/// The last entry that retention removed from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PurgeMark {
    /// Term of the entry.
    pub term: RaftTerm,
    /// Index of the entry. The log starts after it.
    pub index: RaftIndex,
}

/// Durable Raft state of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Latest vote; `None` before the first.
    pub vote: Option<Vote>,
    /// An index known to be committed, if any. Written lazily, so the group may have committed more.
    pub committed: Option<RaftIndex>,
    /// Last purged entry; `None` if nothing was purged.
    pub purged: Option<PurgeMark>,
}

/// An in-memory copy of the journaled state of every group. A replica that is closed and reopened without a process
/// restart reads its vote from here.
#[derive(Debug, Default)]
pub(crate) struct HardStates(Mutex<BTreeMap<LogIdentity, HardState>>);

impl HardStates {
    pub(crate) fn new(found: BTreeMap<LogIdentity, HardState>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(found)))
    }

    pub(crate) fn get(&self, group: LogIdentity) -> HardState {
        self.0.lock().get(&group).copied().unwrap_or_default()
    }

    /// Updates this copy of a group's state, after the journal has saved the change.
    pub(crate) fn change(&self, group: LogIdentity, change: impl FnOnce(&mut HardState)) {
        change(self.0.lock().entry(group).or_default());
    }

    pub(crate) fn remove(&self, group: LogIdentity) {
        self.0.lock().remove(&group);
    }

    /// Returns the highest known partition number of a topic, plus one.
    pub(crate) fn partition_count(&self, topic_id: TopicId) -> u32 {
        let [first, last] = [0, u32::MAX].map(|number| LogIdentity { topic_id, partition: PartitionId::new(number) });
        self.0.lock().range(first..=last).next_back().map_or(0, |(identity, _)| identity.partition.get() + 1)
    }
}
