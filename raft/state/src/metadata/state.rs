//! The metadata of a cluster, and queries on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::api::TopicSelector;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{BrokerId, ProducerId, RaftIndex, TopicId, TopicName};
use tidelog_proto::security::{AUDIT_TOPIC, AccessMode};

use super::changes::Totals;
use super::security::Security;
use super::shared_map::SharedMap;
use super::{
    Broker, ClusterConfigs, ClusterId, ClusterVersion, DeletedTopic, DirectoryId, Lease, MetadataError, MetadataLimit,
    Mirrors, Queue, RemovedBroker, ShareGroup, Tier, Topic,
};
use crate::queues::QueueNumber;
use crate::replica_id::ReplicaId;

/// The metadata of a cluster, as of the last applied command.
///
/// Clones share their contents. A later change copies only the part of a map that it modifies, so a clone is a cheap
/// immutable snapshot. A topic keeps its `Arc` until a command changes that topic or a snapshot is installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataState {
    /// Raft index of the last entry that changed the metadata; 0 if none has yet.
    pub(super) metadata_version: RaftIndex,
    /// The ID and version of the cluster; `None` until the cluster is created. All other fields are empty until then.
    pub(super) cluster: Option<Cluster>,
    pub(super) brokers: Arc<BTreeMap<BrokerId, Broker>>,
    /// Brokers that were removed from the cluster and have not registered again.
    pub(super) removed: Arc<SharedMap<BrokerId, RemovedBroker>>,
    /// Data directories that were replaced. No broker may register with one of them again.
    pub(super) given_up: Arc<BTreeSet<DirectoryId>>,
    pub(super) topics: Arc<SharedMap<TopicId, Arc<Topic>>>,
    /// Topic IDs by name.
    pub(super) names: Arc<SharedMap<TopicName, TopicId>>,
    pub(super) deleted: Arc<SharedMap<TopicId, DeletedTopic>>,
    pub(super) totals: Arc<Totals>,
    /// Number of partitions in all topics.
    pub(super) partition_count: usize,
    /// First producer ID that is not allocated.
    pub(super) next_producer_id: ProducerId,
    pub(super) queues: Arc<SharedMap<GroupId, Arc<Queue>>>,
    /// Number of start offsets in all queues.
    pub(super) queue_partition_count: usize,
    /// The numeric ID of the most recently created queue; 0 if none was ever created.
    pub(super) last_queue: u32,
    pub(super) security: Arc<Security>,
    pub(super) cluster_configs: Arc<ClusterConfigs>,
    pub(super) broker_configs: Arc<BTreeMap<BrokerId, ClusterConfigs>>,
    pub(super) tier: Arc<Tier>,
    pub(super) lease: Option<Lease>,
    pub(super) mirrors: Arc<Mirrors>,
    pub(super) share_groups: Arc<SharedMap<GroupId, ShareGroup>>,
}

/// ID and version of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cluster {
    pub(super) id: ClusterId,
    pub(super) version: ClusterVersion,
}

impl Cluster {
    /// Checks that the cluster uses at least this version.
    ///
    /// # Errors
    /// [`MetadataError::NeedsClusterVersion`] if the cluster version is lower, because some brokers may not support the
    /// feature.
    pub(super) fn require(self, needs: ClusterVersion) -> Result<(), MetadataError> {
        if self.version < needs {
            return Err(MetadataError::NeedsClusterVersion { current: self.version, needs });
        }
        Ok(())
    }

    /// Checks a count against a limit that older cluster versions have lower.
    pub(super) fn check(self, limit: MetadataLimit, count: usize) -> Result<(), MetadataError> {
        limit.check(count)?;
        if count as u64 > limit.allowed_in(self.version) { self.require(ClusterVersion::FOURTH) } else { Ok(()) }
    }
}

impl Default for MetadataState {
    fn default() -> Self {
        Self::new()
    }
}

impl MetadataState {
    /// Creates the empty state, before the cluster is created.
    #[must_use]
    pub fn new() -> Self {
        Self {
            metadata_version: RaftIndex::ZERO,
            cluster: None,
            brokers: Arc::default(),
            removed: Arc::default(),
            given_up: Arc::default(),
            topics: Arc::default(),
            names: Arc::default(),
            deleted: Arc::default(),
            totals: Arc::default(),
            partition_count: 0,
            next_producer_id: ProducerId::new(0),
            queues: Arc::default(),
            queue_partition_count: 0,
            last_queue: 0,
            security: Arc::default(),
            cluster_configs: Arc::default(),
            broker_configs: Arc::default(),
            tier: Arc::default(),
            lease: None,
            mirrors: Arc::default(),
            share_groups: Arc::default(),
        }
    }

    /// Returns the metadata version: the Raft index of the last entry that changed the metadata, or 0 if none has yet.
    /// Versions from different brokers can be compared.
    #[must_use]
    pub fn metadata_version(&self) -> RaftIndex {
        self.metadata_version
    }

    /// Returns the cluster ID; `None` before the cluster is created.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.map(|cluster| cluster.id)
    }

    /// Returns the cluster version; `None` before the cluster is created.
    #[must_use]
    pub fn cluster_version(&self) -> Option<ClusterVersion> {
        self.cluster.map(|cluster| cluster.version)
    }

    /// Returns the newest cluster version that this release and every registered broker support; `None` before the
    /// cluster is created.
    #[must_use]
    pub fn cluster_version_supported(&self) -> Option<ClusterVersion> {
        let known = self.brokers.values().map(|broker| broker.cluster_version_max);
        self.cluster.map(|cluster| known.min().unwrap_or(cluster.version).min(ClusterVersion::NEWEST))
    }

    /// Checks whether the cluster is unused: no topics, consumer groups or users, and never more than one broker. The
    /// admin with which the cluster was created and its audit log do not count.
    #[must_use]
    pub fn holds_nothing(&self) -> bool {
        // Only the creation of the cluster adds an admin and requires logins in a single change.
        let is_new = self.security.version == 1 && self.security.mode == AccessMode::Login;
        let has_only_admin = is_new && self.security.has_admin();
        self.brokers.len() <= 1
            && (self.security.version == 0 || has_only_admin)
            && self.removed.is_empty()
            && self.topics().all(|topic| topic.internal && topic.name.as_str() == AUDIT_TOPIC)
            && self.deleted.is_empty()
            && self.tier.topics.is_empty()
            && self.mirrors.by_name.is_empty()
            && self.share_groups.is_empty()
    }

    /// Returns the defaults that are set for the whole cluster.
    #[must_use]
    pub fn cluster_configs(&self) -> &Arc<ClusterConfigs> {
        &self.cluster_configs
    }

    /// Returns the defaults that brokers have last reported from their own configs.
    #[must_use]
    pub fn broker_configs(&self) -> &Arc<BTreeMap<BrokerId, ClusterConfigs>> {
        &self.broker_configs
    }

    /// Returns the stores of the brokers, and the topics that may have objects.
    #[must_use]
    pub fn tier(&self) -> &Arc<Tier> {
        &self.tier
    }

    /// Returns the newest name of the lease on the cluster's objects.
    #[must_use]
    pub const fn lease(&self) -> Option<Lease> {
        self.lease
    }

    /// Returns the state without what a renewal of the lease changes.
    #[must_use]
    pub fn without_lease(&self) -> Self {
        Self { lease: None, metadata_version: RaftIndex::ZERO, ..self.clone() }
    }

    /// Returns the mirrors.
    #[must_use]
    pub fn mirrors(&self) -> &Arc<Mirrors> {
        &self.mirrors
    }

    /// Returns a share group by name.
    #[must_use]
    pub fn share_group(&self, name: &GroupId) -> Option<&ShareGroup> {
        self.share_groups.get(name)
    }

    /// Lists the share groups, ordered by name.
    pub fn share_groups(&self) -> impl ExactSizeIterator<Item = (&GroupId, &ShareGroup)> {
        self.share_groups.iter()
    }

    /// Returns a registered broker.
    #[must_use]
    pub fn broker(&self, broker_id: BrokerId) -> Option<&Broker> {
        self.brokers.get(&broker_id)
    }

    /// Checks whether this directory belonged to a broker that was removed from the cluster.
    #[must_use]
    pub fn is_removed(&self, directory_id: DirectoryId) -> bool {
        self.removed.values().any(|removed| removed.directory_id == directory_id)
    }

    /// Checks whether another directory has replaced this one.
    #[must_use]
    pub fn is_given_up(&self, directory_id: DirectoryId) -> bool {
        self.given_up.contains(&directory_id)
    }

    /// Checks whether a broker with this ID was removed and has not registered again.
    #[must_use]
    pub fn was_removed(&self, broker_id: BrokerId) -> bool {
        self.removed.contains_key(&broker_id)
    }

    /// Lists the registered brokers, ordered by ID.
    pub fn brokers(&self) -> impl ExactSizeIterator<Item = (BrokerId, &Broker)> {
        self.brokers.iter().map(|(id, broker)| (*id, broker))
    }

    /// Returns a topic by ID.
    #[must_use]
    pub fn topic(&self, topic_id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&topic_id)
    }

    /// Returns a topic by name.
    #[must_use]
    pub fn topic_by_name(&self, name: &TopicName) -> Option<&Arc<Topic>> {
        self.names.get(name).and_then(|topic_id| self.topic(*topic_id))
    }

    /// Returns the topic selected by a request.
    #[must_use]
    pub fn select(&self, topic: &TopicSelector) -> Option<&Arc<Topic>> {
        match topic {
            TopicSelector::Id(topic_id) => self.topic(*topic_id),
            TopicSelector::Name(name) => self.topic_by_name(name),
        }
    }

    /// Lists all topics, ordered by name, including internal ones.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.names.values().filter_map(|topic_id| self.topic(*topic_id))
    }

    /// Returns the number of topics.
    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Returns the number of partitions in all topics.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// Lists the replicas assigned to a broker, ordered by topic ID and partition. Iterates over all partitions.
    pub fn replicas_on(&self, broker_id: BrokerId) -> impl Iterator<Item = (LogIdentity, ReplicaId)> {
        let partitions = self.topics.values().flat_map(|topic| topic.partitions());
        partitions.filter_map(move |(log, partition)| partition.replica_on(broker_id).map(|replica| (log, replica)))
    }

    /// Lists the deleted topics whose files may still exist on some brokers, ordered by ID.
    pub fn deleted_topics(&self) -> impl ExactSizeIterator<Item = (TopicId, &DeletedTopic)> {
        self.deleted.iter().map(|(id, topic)| (*id, topic))
    }

    /// Lists the deleted topics that still await this broker's confirmation that their files are gone, ordered by ID.
    pub fn deletions_pending_on(&self, broker_id: BrokerId) -> impl Iterator<Item = TopicId> {
        let pending = self.deleted.iter().filter(move |(_, topic)| topic.pending.contains(&broker_id));
        pending.map(|(id, _)| *id)
    }

    /// Returns a queue by name.
    #[must_use]
    pub fn queue(&self, name: &GroupId) -> Option<&Arc<Queue>> {
        self.queues.get(name)
    }

    /// Returns the numeric ID of the most recently created queue. If a queue has a higher ID, this broker has not
    /// applied its creation yet.
    pub fn last_queue(&self) -> QueueNumber {
        QueueNumber::new(self.last_queue)
    }

    /// Lists the queues, ordered by name.
    pub fn queues(&self) -> impl ExactSizeIterator<Item = &Arc<Queue>> {
        self.queues.iter().map(|(_, queue)| queue)
    }

    /// Returns the users, roles, tokens and access settings.
    #[must_use]
    pub fn security(&self) -> &Arc<Security> {
        &self.security
    }

    /// Returns the first producer ID that is not allocated.
    #[must_use]
    pub fn next_producer_id(&self) -> ProducerId {
        self.next_producer_id
    }
}
