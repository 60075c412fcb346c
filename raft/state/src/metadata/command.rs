//! Commands of the metadata group.

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{BrokerId, Offset, PartitionId, TopicId, TopicName};
use tidelog_proto::security::Name;

use super::security::{Security, SecurityCommand};
use super::{
    Address, BootId, ClusterId, ClusterVersion, DirectoryId, Home, Lease, ListenerAddresses, MirrorChange, Origin,
    Queue, Rack, StoreId,
};
use crate::replica_id::ReplicaId;

/// A change to the metadata. Any random or time-dependent value is chosen by the proposer and stored in the command, so
/// that every replica reaches the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataCommand {
    /// Creates the cluster. Must be the first command. Repeating it with the same ID has no effect.
    FormatCluster {
        /// Cluster ID.
        cluster_id: ClusterId,
        /// Initial cluster version.
        cluster_version: ClusterVersion,
    },
    /// Enables the features of a later cluster version. Cannot be undone.
    SetClusterVersion {
        /// The new cluster version. It must not be below the current one, and every registered broker must support it.
        cluster_version: ClusterVersion,
    },
    /// Registers a broker or updates its registration. Proposed on every start of a broker.
    RegisterBroker(RegisterBroker),
    /// Replaces the addresses of a broker's extra listeners. Requires [`ClusterVersion::THIRD`].
    SetListeners {
        /// Broker ID.
        broker_id: BrokerId,
        /// The process that has these listeners. The command has no effect if another one has registered since.
        boot_id: BootId,
        /// The advertised address of each listener.
        listeners: ListenerAddresses,
    },
    /// Creates a topic.
    CreateTopic(CreateTopic),
    /// Deletes a topic. Its ID is kept until every registered broker has confirmed the deletion of the topic's files.
    DeleteTopic {
        /// Topic ID.
        topic_id: TopicId,
    },
    /// Changes configs of a topic, atomically.
    AlterTopicConfigs {
        /// Topic ID.
        topic_id: TopicId,
        /// The config changes. The list must not be empty or repeat a key.
        changes: Vec<ConfigChange>,
    },
    /// Adds partitions to a topic.
    CreatePartitions {
        /// Topic ID.
        topic_id: TopicId,
        /// The ID of the first new partition, which equals the partition count at the time of the proposal. The command
        /// is rejected if the count has changed since.
        first_partition: PartitionId,
        /// The brokers of each new partition. The list must not be empty.
        assignments: Vec<Assignment>,
    },
    /// Allocates a block of producer IDs to a broker.
    AllocateProducerIds {
        /// Broker ID.
        broker_id: BrokerId,
        /// Number of IDs, at least one.
        count: u32,
    },
    /// Reassigns a partition to other brokers. Its leader carries the reassignment out, step by step.
    AssignReplicas {
        /// Topic ID.
        topic_id: TopicId,
        /// Partition.
        partition: PartitionId,
        /// Brokers that hold the partition after the reassignment.
        assignment: Assignment,
    },
    /// Reassigns partitions of a topic, all or none. Requires [`ClusterVersion::FOURTH`].
    MoveReplicas {
        /// Topic ID.
        topic_id: TopicId,
        /// The reassignments.
        moves: Vec<ReplicaMove>,
        /// The topic's new replication factor, which every partition must have after the moves; `None` keeps it.
        replication_factor: Option<u32>,
    },
    /// Completes a reassignment. The partition's leader proposes this once its Raft group has exactly the assigned
    /// replicas.
    ReplicasMoved {
        /// Topic ID.
        topic_id: TopicId,
        /// Partition.
        partition: PartitionId,
        /// The members of the Raft group. The command has no effect if they differ from the currently assigned
        /// replicas.
        replicas: Vec<ReplicaId>,
    },
    /// Confirms that a broker has deleted the data of a replica that was removed from its partition.
    ReplicaRemoved {
        /// Topic ID.
        topic_id: TopicId,
        /// Partition.
        partition: PartitionId,
        /// Replica ID.
        replica: ReplicaId,
    },
    /// Retires a broker's data directory, so that the broker may register with a new one. The broker's replicas are
    /// then rebuilt from other brokers.
    ReplaceBroker {
        /// Broker ID.
        broker_id: BrokerId,
    },
    /// Replaces a damaged replica with a new one on the same broker. The new replica is rebuilt from the others.
    ReplaceReplica {
        /// Topic ID.
        topic_id: TopicId,
        /// Partition.
        partition: PartitionId,
        /// Replica ID.
        replica: ReplicaId,
    },
    /// Recovers a partition from one broker's replica when the quorum is gone for good. Records that existed only on
    /// other replicas are lost.
    RecoverPartition {
        /// Topic ID.
        topic_id: TopicId,
        /// Partition.
        partition: PartitionId,
        /// Broker ID.
        broker_id: BrokerId,
    },
    /// Removes a broker from the cluster. The broker must hold no replicas. Its data directory can never register
    /// again.
    RemoveBroker {
        /// Broker ID.
        broker_id: BrokerId,
    },
    /// Creates a queue, or changes the configs of an existing one. Requires [`ClusterVersion::SECOND`].
    PutQueue(PutQueue),
    /// Deletes a queue. Its topic stays.
    DeleteQueue {
        /// Name.
        name: GroupId,
    },
    /// Creates, replaces or deletes a schedule. Requires [`ClusterVersion::THIRD`].
    ChangeSchedule {
        /// The queue.
        queue: GroupId,
        /// The name of the schedule.
        name: String,
        /// `None` deletes the schedule. It keeps its cursor if its ticks stay the same.
        schedule: Option<super::Schedule>,
    },
    /// Moves the cursor of a schedule. Has no effect unless the schedule exists and has the cursor `from`.
    AdvanceSchedule {
        /// The queue.
        queue: GroupId,
        /// The name of the schedule.
        name: String,
        /// The expected cursor.
        from: super::ScheduleCursor,
        /// The new cursor.
        to: super::ScheduleCursor,
    },
    /// Changes users, roles, tokens or access settings. Requires [`ClusterVersion::SECOND`].
    Security(SecurityCommand),
    /// Like `Security`, for a command that was derived from the settings. Requires [`ClusterVersion::THIRD`].
    SecurityIf {
        /// The version of those settings. At any other, the command is rejected.
        version: u64,
        /// The command.
        command: SecurityCommand,
    },
    /// Changes the defaults of the whole cluster. Requires [`ClusterVersion::FOURTH`].
    AlterClusterConfigs {
        /// The changes, which apply together or not at all.
        changes: Vec<ConfigChange>,
    },
    /// Records the defaults that a broker's own config sets. Requires [`ClusterVersion::FOURTH`].
    ReportConfigs {
        /// Broker ID.
        broker_id: BrokerId,
        /// The run of the broker that has read the config. The report of an earlier run has no effect.
        boot_id: BootId,
        /// The defaults.
        configs: Vec<ConfigChange>,
    },
    /// Records the store that a broker has found at its `tier_url`. Requires [`ClusterVersion::FOURTH`].
    ReportStore {
        /// Broker ID.
        broker_id: BrokerId,
        /// The run of the broker. The report of an earlier run has no effect.
        boot_id: BootId,
        /// `None` if the broker has no store.
        store_id: Option<StoreId>,
    },
    /// Sets when the objects of a deleted topic are due for deletion, unless that is set.
    PlanPurge {
        /// Topic ID.
        topic_id: TopicId,
        /// `None` begins the deletion, after which the topic cannot be restored.
        at_ms: Option<i64>,
    },
    /// Forgets a deleted topic whose objects are gone.
    FinishPurge {
        /// Topic ID.
        topic_id: TopicId,
    },
    /// Creates a topic again, with its queues. Requires [`ClusterVersion::FOURTH`], like the next three.
    RestoreTopic(RestoreTopic),
    /// Lets a restored topic delete the objects that it has borrowed from other clusters.
    OwnObjects {
        /// Topic ID.
        topic_id: TopicId,
        /// The folders of the objects. No other topic may own them.
        homes: Vec<Home>,
    },
    /// Creates a schedule, unless it exists. Its owner need not exist yet.
    RestoreSchedule {
        /// The queue.
        queue: GroupId,
        /// The name of the schedule.
        name: String,
        /// The schedule.
        schedule: super::Schedule,
    },
    /// Adds missing roles, common rules and users with their tokens, and the default quota unless one is set.
    RestoreAccess {
        /// As much of another cluster's settings as fits into a command.
        part: Security,
    },
    /// Gives the cluster a new name for the lease on its objects. Requires [`ClusterVersion::FIFTH`].
    RenewLease {
        /// The command has no effect unless this is the present lease.
        from: Option<Lease>,
        /// The new lease.
        to: Lease,
    },
    /// Notes the retention of a topic with objects, and begins or ends its grace period. Requires
    /// [`ClusterVersion::FIFTH`].
    NoteRetention {
        /// Topic ID.
        topic_id: TopicId,
        /// The command has no effect unless this is the present note.
        from: Option<super::Retention>,
        /// The new note.
        to: super::Retention,
    },
    /// Changes a mirror. Requires [`ClusterVersion::FOURTH`].
    ChangeMirror {
        /// The name of the mirror.
        name: Name,
        /// The change.
        change: MirrorChange,
    },
    /// Creates, changes or deletes a share group, together with its queues. Requires [`ClusterVersion::FOURTH`].
    ChangeShareGroup(ChangeShareGroup),
    /// Confirms that a broker has deleted all data of a deleted topic.
    ReplicaDataDeleted {
        /// Broker ID.
        broker_id: BrokerId,
        /// Topic ID.
        topic_id: TopicId,
    },
}

/// The registration that a broker submits at each start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterBroker {
    /// Broker ID.
    pub broker_id: BrokerId,
    /// Advertised address.
    pub address: Address,
    /// Rack; `None` if not configured.
    pub rack: Option<Rack>,
    /// Data directory.
    pub directory_id: DirectoryId,
    /// How often a broker has started on this data directory, including this start. The broker persists the number
    /// before it registers.
    pub boot_counter: u64,
    /// A random ID for this run of the process. If two registrations have the same boot counter, it shows whether the
    /// second is a retry or comes from another process.
    pub boot_id: BootId,
    /// Newest cluster version that the broker supports.
    pub cluster_version_max: ClusterVersion,
}

/// A topic to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTopic {
    /// New random ID.
    pub topic_id: TopicId,
    /// Name. Starts with `__` if the topic is internal. Another topic with this prefix requires
    /// [`ClusterVersion::THIRD`].
    pub name: TopicName,
    /// Whether the topic is for the brokers' own use.
    pub internal: bool,
    /// The brokers of each partition. There must be at least one partition, and all must have the same number of
    /// replicas.
    pub assignments: Vec<Assignment>,
    /// Configs that override the defaults. A key may appear only once.
    pub configs: Vec<ConfigChange>,
    /// The replication factor to grow to once enough brokers are registered. With `None`, the topic keeps the number of
    /// replicas in `assignments`. Requires [`ClusterVersion::SECOND`].
    pub replicas_wanted: Option<u32>,
}

/// A topic to create from what the store has of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreTopic {
    /// The topic. The first broker of each partition founds it from the manifest in the topic's folder.
    pub topic: CreateTopic,
    /// `None` if the topic had no objects. A deleted topic of this cluster hands all its objects over.
    pub origin: Option<Origin>,
    /// The folders of other clusters whose objects the topic may delete.
    pub owned: Vec<Home>,
    /// All folders whose objects the former topic could read.
    pub read: Vec<Home>,
    /// The queues, with the next unused numbers, as the manifests have them. Their schedules are ignored.
    pub queues: Vec<Queue>,
    /// A producer ID above all of the former cluster.
    pub producer_floor: u64,
}

/// A queue to create, or to update if a queue of this name exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutQueue {
    /// Name.
    pub name: GroupId,
    /// The topic that the queue reads. It cannot be changed for an existing queue.
    pub topic_id: TopicId,
    /// The offset at which the queue starts in each partition. Partitions beyond the end of the list start at 0.
    /// Ignored for an existing queue.
    pub starts: Vec<Offset>,
    /// The topic that receives the queue's dead letters; `None` drops them. An existing queue takes it only if it has
    /// none, from cluster version 3 on.
    pub dead_letter_topic: Option<TopicId>,
    /// Config changes.
    pub configs: Vec<ConfigChange>,
    /// The new owner; `None` leaves the owner as it is. Needs cluster version 3.
    pub owner: Option<super::QueueOwner>,
}

/// A change of a share group, which applies as a whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeShareGroup {
    /// The name of the group.
    pub name: GroupId,
    /// The group as the proposer knows it. The command is rejected if the group has changed since.
    pub before: Option<super::ShareGroup>,
    /// The new group; `None` deletes it.
    pub after: Option<super::ShareGroup>,
    /// The queues to create or to change.
    pub put: Vec<PutQueue>,
    /// The queues to delete before that.
    pub deleted: Vec<GroupId>,
}

/// The brokers of a partition, with the preferred leader first. The list must not be empty or repeat a broker. Replica
/// IDs are allocated when the command is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Broker IDs.
    pub brokers: Vec<BrokerId>,
}

/// A reassignment that cannot overwrite one that was made after it was planned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaMove {
    /// Partition.
    pub partition: PartitionId,
    /// The assigned brokers at the time of planning. The move is rejected if they have changed.
    pub from: Vec<BrokerId>,
    /// The new brokers, with the preferred leader first.
    pub to: Vec<BrokerId>,
}

/// A change to one config, not yet validated. The key and value are validated when the command is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigChange {
    /// Key.
    pub key: String,
    /// New value; `None` resets it to the default.
    pub value: Option<String>,
}
