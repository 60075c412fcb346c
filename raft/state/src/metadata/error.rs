//! Errors from metadata commands.

use std::fmt;

use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{BrokerId, PartitionId, TopicId, TopicName};
use tidelog_proto::text::Counted;

use super::security::SecurityError;
use super::{
    ClusterId, ClusterVersion, DirectoryId, HealConfigKey, LimitPassed, MirrorError, QueueConfigError, TierError,
    TopicConfigError,
};

/// Error from a rejected command. The state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// The cluster is not created yet.
    #[error("cluster is not initialized yet")]
    NotFormatted,
    /// The cluster was already created with a different ID.
    #[error("cluster already has the ID {cluster_id}")]
    FormattedOtherwise {
        /// Current cluster ID.
        cluster_id: ClusterId,
    },
    /// The requested cluster version is invalid, or below the current one.
    #[error("cluster version {found} is below the minimum of {}", .current.unwrap_or(ClusterVersion::FIRST))]
    ClusterVersion {
        /// Current version; `None` before the cluster is created.
        current: Option<ClusterVersion>,
        /// Requested version.
        found: ClusterVersion,
    },
    /// The command requires a later cluster version.
    #[error(
        "requires cluster version {needs}, but the cluster uses {current}; upgrade all brokers, then run: tidelog \
         cluster upgrade"
    )]
    NeedsClusterVersion {
        /// Current version.
        current: ClusterVersion,
        /// Required version.
        needs: ClusterVersion,
    },
    /// A broker does not support the cluster version.
    #[error("broker {broker_id} supports cluster versions up to {knows}, not {needs}; upgrade it to a newer release")]
    BrokerTooOld {
        /// Broker ID.
        broker_id: BrokerId,
        /// Newest cluster version that the broker supports.
        knows: ClusterVersion,
        /// Required version.
        needs: ClusterVersion,
    },
    /// The broker is not registered.
    #[error("broker {broker_id} is not registered")]
    UnknownBroker {
        /// Broker ID.
        broker_id: BrokerId,
    },
    /// The broker's data directory is not the registered one, so the broker has lost its Raft votes.
    #[error(
        "broker {broker_id} is registered with data directory {registered}, not with this one; if that directory is \
         permanently lost, replace it with this one; run: tidelog cluster replace {broker_id}"
    )]
    OtherDirectory {
        /// Broker ID.
        broker_id: BrokerId,
        /// Registered directory.
        registered: DirectoryId,
    },
    /// The broker was removed from the cluster, and still uses its old data directory.
    #[error("broker {broker_id} was removed from the cluster; to join again, start it with an empty data directory")]
    BrokerRemoved {
        /// Broker ID.
        broker_id: BrokerId,
    },
    /// The broker cannot be removed, because it still holds partitions or is the only broker left.
    #[error(fmt = broker_in_use)]
    BrokerInUse {
        /// Broker ID.
        broker_id: BrokerId,
        /// Number of partitions that the broker holds.
        partitions: usize,
    },
    /// The data directory belongs to another broker: it was copied, or the broker ID was changed.
    #[error("data directory belongs to broker {broker_id}")]
    DirectoryTaken {
        /// Owner of the directory.
        broker_id: BrokerId,
    },
    /// The boot counter of the data directory did not increase, so the directory must be an outdated copy.
    #[error(
        "data directory of broker {broker_id} is an older copy: it counts {found} starts, but {registered} are \
         registered; if the newer one is permanently lost, start with an empty directory and run: tidelog cluster \
         replace {broker_id}"
    )]
    RolledBack {
        /// Broker ID.
        broker_id: BrokerId,
        /// The boot counter that the broker last registered.
        registered: u64,
        /// The boot counter found in the directory.
        found: u64,
    },
    /// A topic of this name exists. If `topic_id` equals the requested ID, an earlier attempt of the same request
    /// created the topic.
    #[error("topic {name} already exists")]
    TopicExists {
        /// Name.
        name: TopicName,
        /// ID of the existing topic.
        topic_id: TopicId,
    },
    /// The topic ID is already used by another topic, by a deleted topic or by the metadata group.
    #[error("topic ID {topic_id} is already used")]
    TopicIdTaken {
        /// Topic ID.
        topic_id: TopicId,
    },
    /// The topic does not exist.
    #[error("topic {topic_id} does not exist")]
    UnknownTopic {
        /// Topic ID.
        topic_id: TopicId,
    },
    /// The name is reserved for an internal topic, or an internal topic's name does not start with `__`.
    #[error("invalid name {name}: it is reserved for internal topics")]
    ReservedName {
        /// Name.
        name: TopicName,
    },
    /// The topic is internal, so clients cannot change it.
    #[error("topic {name} is internal and cannot be changed")]
    InternalTopic {
        /// Name of the topic.
        name: TopicName,
    },
    /// A broker confirmed the deletion of a topic's files, but the topic has not been deleted.
    #[error("topic {topic_id} is not deleted")]
    NotDeleted {
        /// Topic ID.
        topic_id: TopicId,
    },
    /// The command contains no partition.
    #[error("at least one partition is required")]
    NoPartitions,
    /// The topic's partition count differs from the expected one. Retry with the current count.
    #[error("topic {name} has {found} partitions, not {expected}")]
    PartitionsChanged {
        /// Name of the topic.
        name: TopicName,
        /// Expected number of partitions.
        expected: u32,
        /// Actual number of partitions.
        found: u32,
    },
    /// The partition does not exist.
    #[error("topic {name} has no partition {partition}")]
    UnknownPartition {
        /// Name of the topic.
        name: TopicName,
        /// Partition.
        partition: PartitionId,
    },
    /// The partition is already being reassigned.
    #[error("partition {name}/{partition} is already being reassigned")]
    PartitionMoving {
        /// Name of the topic.
        name: TopicName,
        /// Partition.
        partition: PartitionId,
    },
    /// There is no replica to rebuild from: the damaged replica is the only one, or the broker chosen for recovery has
    /// none.
    #[error("partition {name}/{partition} has no other replica, or none on that broker")]
    NoReplica {
        /// Name of the topic.
        name: TopicName,
        /// Partition.
        partition: PartitionId,
    },
    /// The replica assignment of a partition is invalid.
    #[error("partition {partition}: {error}")]
    Assignment {
        /// Partition.
        partition: PartitionId,
        /// Cause.
        error: AssignmentError,
    },
    /// A config is invalid.
    #[error(transparent)]
    Config(#[from] TopicConfigError),
    /// The retention of committed offsets is invalid.
    #[error(
        "offsets_retention_minutes cannot be {value:?}: it must be {}",
        super::cluster_configs::OFFSETS_RETENTION_KIND
    )]
    OffsetsRetention {
        /// The rejected value.
        value: String,
    },
    /// `queues_frozen` is invalid.
    #[error("queues_frozen cannot be {value:?}: it must be true or false")]
    QueuesFrozen {
        /// The rejected value.
        value: String,
    },
    /// A config of self-healing is invalid.
    #[error("{} cannot be {value:?}: it must be {}", .key.as_str(), .key.kind())]
    HealConfig {
        /// The config.
        key: HealConfigKey,
        /// The rejected value.
        value: String,
    },
    /// A key resembles those of self-healing, but is none of them.
    #[error("unknown config {key:?}; self-healing has heal_after_ms, heal_disk_percent and heal_moves_max")]
    UnknownHealConfig {
        /// The rejected key.
        key: String,
    },
    /// A partition does not have the replicas for which a move was planned.
    #[error("the replicas of partition {name}/{partition} have changed meanwhile; try again")]
    ReplicasChanged {
        /// Name of the topic.
        name: TopicName,
        /// Partition.
        partition: PartitionId,
    },
    /// The command contains no config change.
    #[error("no config change requested")]
    NoChanges,
    /// The command requests no producer ID.
    #[error("at least one producer ID is required")]
    NoProducerIds,
    /// All producer IDs are used.
    #[error("all producer IDs are used")]
    ProducerIdsUsedUp,
    /// The broker's incarnation counter is exhausted, so no new replica ID can be allocated for it.
    #[error("all replica incarnations of broker {broker_id} are used")]
    IncarnationsUsedUp {
        /// Broker ID.
        broker_id: BrokerId,
    },
    /// The queue does not exist.
    #[error("there is no queue {name}; to create it, run: tidelog queue create {name}")]
    UnknownQueue {
        /// Name.
        name: GroupId,
    },
    /// The schedule does not exist.
    #[error("queue {queue} has no schedule {name}; to list its schedules, run: tidelog queue schedule list {queue}")]
    UnknownSchedule {
        /// The queue.
        queue: GroupId,
        /// The name of the schedule.
        name: String,
    },
    /// A queue of this name already exists and reads another topic.
    #[error("queue {name} already exists, for another topic")]
    QueueExists {
        /// Name.
        name: GroupId,
    },
    /// A queue config is invalid.
    #[error(transparent)]
    QueueConfig(#[from] QueueConfigError),
    /// All numeric queue IDs are used.
    #[error("all queue numbers are used")]
    QueuesUsedUp,
    /// A change was derived from settings that have changed since.
    #[error("users or rules were changed at the same time; try again")]
    SecurityChanged,
    /// A change of users, roles, tokens or access settings is rejected.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The command conflicts with tiered storage.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// The command conflicts with a mirror.
    #[error(transparent)]
    Mirror(#[from] MirrorError),
    /// A change was derived from a share group that has changed since.
    #[error("share group {name} was changed at the same time; try again")]
    ShareGroupChanged {
        /// Name.
        name: GroupId,
    },
    /// A share group would get a second queue on one topic.
    #[error("share group {group} reads this topic through queue {queue}; change share_group of that queue first")]
    ShareQueueExists {
        /// Name of the group.
        group: GroupId,
        /// The queue that it has.
        queue: GroupId,
    },
    /// A limit is exceeded.
    #[error(transparent)]
    Limit(#[from] LimitPassed),
}

/// Error in the replica assignment of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignmentError {
    /// No broker is assigned.
    #[error("at least one replica is required")]
    Empty,
    /// The number of replicas differs from the topic's replication factor.
    #[error("{found} replicas assigned, expected {expected}")]
    ReplicationFactor {
        /// Replication factor.
        expected: u32,
        /// Number of assigned replicas.
        found: usize,
    },
    /// A broker is assigned twice.
    #[error("broker {broker_id} is assigned twice")]
    Twice {
        /// Broker ID.
        broker_id: BrokerId,
    },
    /// A broker is not registered.
    #[error("broker {broker_id} is not registered")]
    UnknownBroker {
        /// Broker ID.
        broker_id: BrokerId,
    },
}

impl AssignmentError {
    const fn code(&self) -> ErrorCode {
        match self {
            Self::Empty => ErrorCode::InvalidReplicationFactor,
            Self::ReplicationFactor { .. } | Self::Twice { .. } | Self::UnknownBroker { .. } => {
                ErrorCode::InvalidReplicaAssignment
            }
        }
    }
}

impl MetadataError {
    /// Returns the error code for replies.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            // A cluster that has not been created yet has no controller.
            Self::NotFormatted => ErrorCode::NotController,
            Self::FormattedOtherwise { .. }
            | Self::ClusterVersion { .. }
            | Self::UnknownBroker { .. }
            | Self::OtherDirectory { .. }
            | Self::DirectoryTaken { .. }
            | Self::BrokerRemoved { .. }
            | Self::BrokerInUse { .. }
            | Self::RolledBack { .. }
            | Self::TopicIdTaken { .. }
            | Self::NotDeleted { .. }
            | Self::NoChanges
            | Self::NoProducerIds
            | Self::QueueExists { .. }
            | Self::ShareQueueExists { .. }
            | Self::QueuesUsedUp
            | Self::ProducerIdsUsedUp
            | Self::IncarnationsUsedUp { .. } => ErrorCode::InvalidRequest,
            Self::BrokerTooOld { .. } | Self::NeedsClusterVersion { .. } => ErrorCode::UnsupportedVersion,
            Self::TopicExists { .. } => ErrorCode::TopicAlreadyExists,
            Self::UnknownTopic { .. } => ErrorCode::UnknownTopicId,
            Self::UnknownPartition { .. } => ErrorCode::UnknownTopicOrPartition,
            Self::ReservedName { .. } | Self::InternalTopic { .. } => ErrorCode::InvalidTopic,
            Self::PartitionMoving { .. } | Self::ReplicasChanged { .. } => ErrorCode::ReassignmentInProgress,
            Self::NoReplica { .. } => ErrorCode::InvalidReplicaAssignment,
            Self::NoPartitions | Self::PartitionsChanged { .. } => ErrorCode::InvalidPartitions,
            Self::Assignment { error, .. } => error.code(),
            Self::OffsetsRetention { .. }
            | Self::QueuesFrozen { .. }
            | Self::HealConfig { .. }
            | Self::UnknownHealConfig { .. } => ErrorCode::InvalidConfig,
            Self::Config(error) => error.code(),
            Self::Tier(error) => error.code(),
            Self::QueueConfig(error) => error.code(),
            Self::Security(error) => error.code(),
            Self::Mirror(error) => error.code(),
            Self::SecurityChanged | Self::ShareGroupChanged { .. } => ErrorCode::Overloaded,
            Self::UnknownSchedule { .. } => ErrorCode::ResourceNotFound,
            Self::UnknownQueue { .. } => ErrorCode::GroupIdNotFound,
            Self::Limit(passed) => passed.code(),
        }
    }

    /// Checks whether the command can be retried.
    #[must_use]
    pub const fn retriable(&self) -> bool {
        self.code().retriable()
    }
}

fn broker_in_use(broker_id: &BrokerId, partitions: &usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match *partitions {
        0 => write!(f, "broker {broker_id} is the only one in the cluster"),
        count => write!(f, "broker {broker_id} still holds {}", Counted(count as u64, "partition", "partitions")),
    }
}
