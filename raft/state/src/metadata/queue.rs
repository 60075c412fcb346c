//! The metadata of a queue: its topic, its start offsets, its configs, its owner and its schedules.

mod configs;
mod schedule;
mod share_group;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{Offset, PartitionId, TopicId};
use tidelog_proto::security::Name;

pub use configs::{
    QUEUE_CONFIGS, QueueConfigError, QueueConfigKey, QueueConfigKind, QueueConfigs, QueuePolicy, canonical_queue_config,
};
pub use schedule::{Schedule, ScheduleCursor};
pub use share_group::{ShareGroup, ShareHandover, ShareQueue};

use crate::queues::QueueNumber;

/// A queue, which delivers the records of one topic one by one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// Identifies the queue in the partitions' logs. Never reused.
    pub number: QueueNumber,
    /// Unique name. May be reused after the queue is deleted.
    pub name: GroupId,
    /// Topic.
    pub topic_id: TopicId,
    /// The offset at which the queue starts in each partition. Partitions added after the queue's creation start at 0.
    pub starts: Vec<Offset>,
    /// The topic that receives the queue's dead letters; `None` drops them.
    pub dead_letter_topic: Option<TopicId>,
    /// Configs that override the defaults.
    pub configs: QueueConfigs,
    /// `None` if the queue was created without a login, or below cluster version 3.
    pub owner: Option<QueueOwner>,
    /// The schedules that submit tasks to the queue, by name.
    pub schedules: BTreeMap<String, Arc<Schedule>>,
}

/// The user with whose permissions a queue reads its topic and writes dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueOwner {
    /// The name of the user.
    pub user: Name,
    /// The subject of the user's JWT, if it has authenticated by one.
    pub jwt_subject: Option<String>,
    /// Whether the subject stood for the stored user when that became the owner. Otherwise the subject is the owner.
    pub is_linked: bool,
    /// The roles that the user's JWT named.
    pub jwt_roles: BTreeSet<Name>,
    /// Whether the user was deleted. A later user with the same name does not own the queue.
    pub is_deleted: bool,
}

impl Queue {
    /// Returns the first offset of the queue in a partition.
    #[must_use]
    pub fn start(&self, partition: PartitionId) -> Offset {
        let place = usize::try_from(partition.get()).unwrap_or(usize::MAX);
        self.starts.get(place).copied().unwrap_or(Offset::ZERO)
    }

    pub(super) fn needs_third_version(&self) -> bool {
        self.owner.is_some() || !self.schedules.is_empty() || self.configs.need_third_version()
    }
}
