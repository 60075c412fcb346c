//! The table of all partitions. For each, it holds either the local replica or the last known leader.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use tidelog_proto::api::TopicSelector;
use tidelog_proto::ids::{BrokerId, PartitionId, TopicId, TopicName};
use tidelog_proto::text::Counted;
use tidelog_raft::Leadership;
use tidelog_raft::metadata::SharedMap;

use crate::partitions::hosted::HostedPartition;

/// The current partitions. Readers take an immutable snapshot; each change replaces the snapshot.
#[derive(Debug, Default)]
pub struct PartitionTable {
    /// Swapped by [`PartitionTable::replace`] only.
    current: ArcSwap<ClusterSnapshot>,
}

/// An immutable snapshot of all topics and brokers. Clones share the topics that they do not change.
#[derive(Clone, Debug, Default)]
pub struct ClusterSnapshot {
    topics: SharedMap<TopicId, Arc<Topic>>,
    /// Topic IDs by name. Invariant: as many entries as `topics`.
    ids: SharedMap<TopicName, TopicId>,
    addresses: HashMap<BrokerId, Arc<str>>,
    /// Set by [`PartitionTable::replace`]. The table of a starting broker is empty, whatever topics exist.
    is_published: bool,
}

/// A topic in a [`ClusterSnapshot`].
#[derive(Debug)]
pub struct Topic {
    /// The topic's ID.
    pub id: TopicId,
    /// The topic's name.
    pub name: TopicName,
    /// Whether the topic is internal. Clients must not write to internal topics.
    pub is_internal: bool,
    /// The partitions, indexed by number.
    pub partitions: Vec<Placement>,
}

/// The location of a partition, as seen from this broker.
#[derive(Clone, Debug)]
pub enum Placement {
    /// This broker has a replica.
    Here(Arc<HostedPartition>),
    /// Only other brokers have replicas. Holds the last known leader.
    Elsewhere(Leadership),
}

impl PartitionTable {
    /// Returns the current snapshot. Do not hold the guard across an await; use [`PartitionTable::snapshot`] instead.
    pub fn load(&self) -> Guard<Arc<ClusterSnapshot>> {
        self.current.load()
    }

    /// Returns the current snapshot as a shared pointer that may be kept.
    #[must_use]
    pub fn snapshot(&self) -> Arc<ClusterSnapshot> {
        self.current.load_full()
    }

    /// Replaces the snapshot. If a local replica is missing from the new snapshot, the sessions that use it end.
    pub fn replace(&self, next: ClusterSnapshot) {
        let next = Arc::new(ClusterSnapshot { is_published: true, ..next });
        let old = self.current.swap(Arc::clone(&next));
        for (_, old) in old.topics.unshared(&next.topics) {
            let new = next.topics.get(&old.id);
            if new.is_some_and(|new| Arc::ptr_eq(new, old)) {
                continue;
            }
            for (number, placement) in old.partitions.iter().enumerate() {
                match (placement, new.and_then(|new| new.partitions.get(number))) {
                    (Placement::Here(old), Some(Placement::Here(new))) if Arc::ptr_eq(old, new) => {}
                    (Placement::Here(old), _) => old.remove(),
                    (Placement::Elsewhere(_), _) => {}
                }
            }
        }
    }
}

impl ClusterSnapshot {
    /// Checks whether the snapshot lists the cluster's topics, so that a missing topic does not exist.
    pub(crate) fn is_published(&self) -> bool {
        self.is_published
    }

    /// Adds a topic, or replaces the one with the same ID. If two topics share a name, the last one added wins.
    pub fn put_topic(&mut self, topic: Arc<Topic>) {
        let named = self.ids.get(&topic.name).copied();
        if named != Some(topic.id) {
            named.into_iter().chain([topic.id]).for_each(|id| self.remove_topic(id));
            self.ids.insert(topic.name.clone(), topic.id);
        }
        self.topics.insert(topic.id, topic);
    }

    /// Removes the topic with this ID, if it exists.
    pub fn remove_topic(&mut self, id: TopicId) {
        if let Some(topic) = self.topics.get(&id) {
            self.ids.remove(&topic.name);
            self.topics.remove(&id);
        }
    }

    /// Sets a broker's advertised address, `host:port`.
    pub fn put_broker(&mut self, broker: BrokerId, address: impl Into<Arc<str>>) {
        self.addresses.insert(broker, address.into());
    }

    /// Checks whether the snapshot has exactly these brokers and addresses.
    pub(crate) fn has_brokers<'a>(&self, mut brokers: impl ExactSizeIterator<Item = (BrokerId, &'a str)>) -> bool {
        brokers.len() == self.addresses.len() && brokers.all(|(id, address)| self.address(id) == Some(address))
    }

    /// Forgets the addresses of all brokers.
    pub(crate) fn clear_brokers(&mut self) {
        self.addresses.clear();
    }

    /// Returns a broker's advertised address.
    #[must_use]
    pub fn address(&self, broker: BrokerId) -> Option<&str> {
        self.addresses.get(&broker).map(AsRef::as_ref)
    }

    /// Finds a topic by ID or name.
    ///
    /// # Errors
    /// No such topic is known.
    pub fn topic(&self, selector: &TopicSelector) -> Result<&Arc<Topic>, LookupError> {
        match selector {
            TopicSelector::Id(id) => self.topics.get(id).ok_or(LookupError::TopicId(*id)),
            TopicSelector::Name(name) => {
                let id = self.ids.get(name).ok_or_else(|| LookupError::TopicName(name.clone()))?;
                self.topics.get(id).ok_or(LookupError::TopicId(*id))
            }
        }
    }

    /// Returns a topic's name for display, or its ID if the topic is unknown.
    pub(crate) fn name(&self, selector: &TopicSelector) -> String {
        match selector {
            TopicSelector::Name(name) => name.to_string(),
            TopicSelector::Id(id) => self.topics.get(id).map_or_else(|| id.to_string(), |topic| topic.name.to_string()),
        }
    }

    /// Finds the replica of a partition on this broker.
    ///
    /// # Errors
    /// The topic or partition does not exist, or this broker has no replica.
    pub fn partition(
        &self,
        selector: &TopicSelector,
        partition: PartitionId,
    ) -> Result<&Arc<HostedPartition>, LookupError> {
        match self.topic(selector)?.placement(partition)? {
            Placement::Here(hosted) => Ok(hosted),
            Placement::Elsewhere(leadership) => Err(LookupError::Elsewhere(*leadership)),
        }
    }
}

impl Topic {
    /// Finds a partition by number.
    ///
    /// # Errors
    /// The topic has fewer partitions.
    pub fn placement(&self, partition: PartitionId) -> Result<&Placement, LookupError> {
        let place = usize::try_from(partition.get()).ok().and_then(|number| self.partitions.get(number));
        place.ok_or_else(|| LookupError::Partition {
            topic: self.name.clone(),
            partition,
            partition_count: self.partitions.len(),
        })
    }
}

/// A partition that was not found on this broker.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// No topic with this ID is known.
    #[error("no topic has the id {0}")]
    TopicId(TopicId),
    /// No topic with this name is known.
    #[error("no topic is named {0}")]
    TopicName(TopicName),
    /// The topic has no such partition.
    #[error(
        "topic {topic} has {}, and none with the number {partition}",
        Counted(*partition_count as u64, "partition", "partitions")
    )]
    Partition {
        /// The topic.
        topic: TopicName,
        /// The requested partition.
        partition: PartitionId,
        /// The number of partitions that exist.
        partition_count: usize,
    },
    /// Only other brokers have replicas.
    #[error(
        "this broker holds no replica of the partition{}",
        .0.leader.map_or_default(|leader| format!(", which broker {leader} leads"))
    )]
    Elsewhere(Leadership),
}
