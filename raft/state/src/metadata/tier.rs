//! What the metadata know of tiered storage: the store of each broker, and the topics that may have objects.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, Offset, PartitionId, TopicId, TopicName};

use super::shared_map::SharedMap;
use super::{ClusterId, StoreId, TopicConfigs, TopicSettings};
use crate::queues::QueueNumber;

/// A name of the lease on a cluster's folder in the object store. Each renewal draws the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Rises with each renewal.
    pub number: u64,
    /// Tells apart two copies of a cluster that have reached the same number.
    pub random: u64,
    /// The fork that has drawn the name; `None` for the original cluster.
    pub fork: Option<u64>,
    /// The number since which the cluster has held the lease without a break.
    pub claimed_at: u64,
}

/// The most topics that may have objects, including deleted ones. It bounds the size of a snapshot.
pub(super) const STORED_TOPICS_MAX: usize = 35_000;

/// The tiered storage of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tier {
    /// The store that has the cluster's objects; `None` while no topic may have any.
    pub store_id: Option<StoreId>,
    /// The store that each broker has last found at its `tier_url`.
    pub stores: BTreeMap<BrokerId, StoreId>,
    /// The lowest producer ID that brokers may still assign. Restored records may have any lower one.
    pub producer_floor: u64,
    pub(super) topics: SharedMap<TopicId, StoredTopic>,
}

/// A topic that is or was tiered. It is listed until its objects are deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredTopic {
    /// The folders of the topics that it was restored from, if it may delete their objects.
    pub owned: Vec<Home>,
    /// The folders whose objects it only reads. While it exists, a topic that owns one of them spares those objects.
    /// Before cluster version 5, no topic of the cluster can own one.
    pub borrowed: Vec<Home>,
    /// The partitions that have been founded again. Their founder starts from the newest manifest, if that has more.
    pub refounded: BTreeSet<PartitionId>,
    /// Present once the topic is deleted.
    pub remains: Option<Remains>,
    /// Present if the topic was restored, until it is deleted.
    pub origin: Option<Origin>,
    /// Its retention as the controller has last seen it; `None` for a compacted topic, and before cluster version 5.
    pub retention: Option<Retention>,
}

/// The retention of a topic with objects, whichever config it comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The value of `retention_ms`; `None` for no limit.
    pub ms: Option<u64>,
    /// The value of `retention_bytes`; `None` for no limit.
    pub bytes: Option<u64>,
    /// Present for `tier_keep_deleted_ms` after either limit was lowered.
    pub grace: Option<Grace>,
}

/// The grace period after a retention was shortened. No object of the topic is deleted in it, so that a mistake can be undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grace {
    /// When the period began. It names the manifests from that time.
    pub began_ms: i64,
    /// When the retention was last shortened. Each time extends the period.
    pub shortened_ms: i64,
}

/// What a topic was restored from. A repeated restore recognizes its work by this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The folder of the former topic.
    pub home: Home,
    /// The offset up to which each partition was restored.
    pub ends: Vec<Offset>,
    /// Present if a cluster that cannot write to the store has restored the topic. Its founders then read the former
    /// topic's manifests, instead of copies.
    pub renumbering: Option<Renumbering>,
}

/// The numbers of a restored topic's queues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renumbering {
    /// In the former cluster.
    pub former: Vec<QueueNumber>,
    /// In this cluster, in the same order.
    pub new: Vec<QueueNumber>,
}

/// A deleted topic whose objects still exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remains {
    /// Its last name.
    pub name: TopicName,
    /// Its number of partitions.
    pub partition_count: u32,
    /// Its replication factor.
    pub replication_factor: u32,
    /// Its configs.
    pub configs: TopicConfigs,
    /// When its objects are due for deletion; `None` until the controller has set that.
    pub purge_at_ms: Option<i64>,
    /// Whether that deletion has begun, so that the topic cannot be restored.
    pub is_purging: bool,
}

/// The folder of a topic in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Home {
    /// Cluster ID.
    pub cluster_id: ClusterId,
    /// Topic ID. It seeds the checksums of the frames.
    pub topic_id: TopicId,
}

impl StoredTopic {
    /// Returns the topic's grace period, if it is in one.
    #[must_use]
    pub fn grace(&self) -> Option<Grace> {
        self.retention?.grace
    }
}

impl Retention {
    /// Checks whether `settings` have a lower limit.
    #[must_use]
    pub fn is_shortened_by(&self, settings: &TopicSettings) -> bool {
        let is_lower = |new: Option<u64>, old: Option<u64>| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX);
        is_lower(settings.retention_ms, self.ms) || is_lower(settings.retention_bytes, self.bytes)
    }
}

impl Home {
    /// Returns the folder of a partition's objects.
    #[must_use]
    pub fn objects(self, partition: PartitionId) -> String {
        format!("{self}/{partition}/data")
    }

    /// Returns the folder of a partition's manifests.
    #[must_use]
    pub fn manifests(self, partition: PartitionId) -> String {
        format!("{self}/{partition}/manifest")
    }

    /// Returns the folder of the manifests that a partition had when its grace periods began.
    #[must_use]
    pub fn grace_manifests(self, partition: PartitionId) -> String {
        format!("{self}/{partition}/grace")
    }
}

impl fmt::Display for Home {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.cluster_id, self.topic_id)
    }
}

impl Tier {
    /// Returns a topic that may have objects.
    #[must_use]
    pub fn topic(&self, topic_id: TopicId) -> Option<&StoredTopic> {
        self.topics.get(&topic_id)
    }

    /// Lists the topics that may have objects, including deleted ones.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = (TopicId, &StoredTopic)> {
        self.topics.iter().map(|(id, topic)| (*id, topic))
    }

    /// Lists the topics whose retention or purge may delete objects in `homes`. `cluster_id` is that of this cluster.
    pub fn owners<'a>(
        &'a self,
        cluster_id: ClusterId,
        homes: &'a [Home],
    ) -> impl Iterator<Item = (TopicId, &'a StoredTopic)> {
        self.topics().filter(move |&(topic_id, stored)| {
            homes.iter().any(|home| *home == Home { cluster_id, topic_id } || stored.owned.contains(home))
        })
    }

    /// Lists the topics that borrow objects in `homes`, and are not deleted.
    pub fn borrowers<'a>(&'a self, homes: &'a [Home]) -> impl Iterator<Item = TopicId> {
        let existing = self.topics().filter(|(_, stored)| stored.remains.is_none());
        existing.filter(|(_, stored)| stored.borrowed.iter().any(|home| homes.contains(home))).map(|(id, _)| id)
    }

    /// Checks whether a broker can read all records of a topic, and so may get a replica.
    #[must_use]
    pub fn allows_replica(&self, topic_id: TopicId, broker_id: BrokerId) -> bool {
        !self.topics.contains_key(&topic_id) || self.stores.get(&broker_id) == self.store_id.as_ref()
    }

    /// Checks that all `brokers` have the same store, which must be that of the cluster's objects. Returns it.
    ///
    /// # Errors
    /// Names the first broker that has none or another one.
    pub fn shared_store(&self, brokers: impl IntoIterator<Item = BrokerId>) -> Result<Option<StoreId>, TierError> {
        let mut shared = self.store_id;
        for broker_id in brokers {
            let store_id = *self.stores.get(&broker_id).ok_or(TierError::NoStore { broker_id })?;
            if *shared.get_or_insert(store_id) != store_id {
                return Err(TierError::OtherStore { broker_id });
            }
        }
        Ok(shared)
    }

    pub(super) fn note_refounded(&mut self, topic_id: TopicId, partition: PartitionId) {
        if let Some(topic) = self.topics.get_mut(&topic_id) {
            topic.refounded.insert(partition);
        }
    }
}

/// Why a command conflicts with tiered storage.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    /// A broker has reported no store.
    #[error(
        "broker {broker_id} has no object store: set its tier_url, or see why it fails with: tidelog cluster health"
    )]
    NoStore {
        /// Broker ID.
        broker_id: BrokerId,
    },
    /// A broker has another store than the rest of the cluster.
    #[error("the tier_url of broker {broker_id} leads to another object store than the cluster's; all must share one")]
    OtherStore {
        /// Broker ID.
        broker_id: BrokerId,
    },
    /// Compaction was switched on or off.
    #[error("a topic that is or was tiered cannot start or stop being compacted; replay it into a new topic")]
    Compaction,
    /// Too many topics have objects.
    #[error("at most {STORED_TOPICS_MAX} topics can be tiered, including deleted ones within tier_keep_deleted_ms")]
    TooManyTopics,
    /// The queues of a restored topic do not have the next unused numbers.
    #[error("other queues were created during the restore; run it again")]
    QueuesChanged,
    /// A restore would take over objects that are in use, or are being deleted.
    #[error("the objects of topic {topic_id} belong to a topic of this cluster, or are being deleted")]
    NotRestorable {
        /// The topic that has uploaded them.
        topic_id: TopicId,
    },
}

impl TierError {
    pub(super) const fn code(&self) -> ErrorCode {
        match self {
            Self::NoStore { .. } | Self::OtherStore { .. } | Self::Compaction => ErrorCode::InvalidConfig,
            Self::TooManyTopics | Self::QueuesChanged | Self::NotRestorable { .. } => ErrorCode::InvalidRequest,
        }
    }
}
