//! Immutable snapshots of the cluster's metadata (brokers, topics and leaders), and how responses are merged into them.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tidelog_proto::api::{self, FieldError, v1};
use tidelog_proto::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName};

use crate::{BrokerError, CallError, Leader};

/// The newest known metadata.
///
/// Brokers may lag behind each other, so answers arrive out of order. Older data never replaces newer data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    version: u64,
    /// The cluster's id; empty before the first answer.
    cluster_id: String,
    brokers: BTreeMap<BrokerId, Arc<str>>,
    /// The racks of the brokers that have one.
    racks: BTreeMap<BrokerId, Arc<str>>,
    topics: BTreeMap<TopicName, Arc<Topic>>,
    /// The error to report once all known brokers turn out to belong to another cluster; `None` otherwise.
    replaced: Option<CallError>,
}

/// The errors that a metadata response reports for individual topics.
pub(crate) type Errors = HashMap<TopicName, BrokerError>;

/// A topic and its partitions, ordered by number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Topic {
    pub(crate) name: TopicName,
    pub(crate) id: TopicId,
    pub(crate) partitions: Vec<Partition>,
    /// The partitions that have a leader, ascending.
    pub(crate) available: Vec<PartitionId>,
}

/// The leader and the replicas of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Partition {
    /// `None` while there is no leader.
    pub(crate) leader: Option<BrokerId>,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) replicas: Arc<[BrokerId]>,
}

/// The broker that serves a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) topic_id: TopicId,
    pub(crate) broker: BrokerId,
    pub(crate) address: Arc<str>,
    pub(crate) is_follower: bool,
}

impl Metadata {
    pub(crate) fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    pub(crate) fn brokers(&self) -> impl Iterator<Item = (BrokerId, &Arc<str>)> {
        self.brokers.iter().map(|(id, address)| (*id, address))
    }

    /// Returns the address at which clients reach a broker.
    pub(crate) fn address(&self, broker: BrokerId) -> Option<&Arc<str>> {
        self.brokers.get(&broker)
    }

    pub(crate) fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name)
    }

    pub(crate) fn topic_names(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.keys()
    }

    /// Returns the leader of a partition and its address, if known.
    pub(crate) fn route(&self, topic: &TopicName, partition: PartitionId) -> Option<Route> {
        let topic = self.topics.get(topic)?;
        let broker = topic.partitions.get(partition.get() as usize)?.leader?;
        let address = Arc::clone(self.brokers.get(&broker)?);
        Some(Route { topic_id: topic.id, broker, address, is_follower: false })
    }

    /// Returns the broker that a consumer in `rack` should read from: a replica in that rack, or else the leader.
    pub(crate) fn route_near(&self, topic: &TopicName, partition: PartitionId, rack: &str) -> Option<Route> {
        let leader = self.route(topic, partition)?;
        let is_near = |broker: &&BrokerId| self.racks.get(broker).is_some_and(|there| **there == *rack);
        let replicas = &self.topics.get(topic)?.partitions.get(partition.get() as usize)?.replicas;
        let near = replicas.iter().find(is_near).filter(|_| !is_near(&&leader.broker));
        let follower = near.and_then(|broker| {
            let address = Arc::clone(self.brokers.get(broker)?);
            Some(Route { broker: *broker, address, is_follower: true, ..leader.clone() })
        });
        Some(follower.unwrap_or(leader))
    }

    /// Returns a copy of this snapshot without the brokers at `address`; `None` if no broker has that address. Used
    /// when the address turns out to belong to another cluster.
    pub(crate) fn without_broker_at(&self, address: &str) -> Option<Self> {
        let mut metadata = self.clone();
        metadata.brokers.retain(|_, known| **known != *address);
        (metadata.brokers.len() < self.brokers.len()).then_some(metadata)
    }

    /// Returns a copy of this snapshot that has no topics and is marked as replaced; `None` if it is already marked.
    /// Used when all known brokers turn out to belong to another cluster.
    pub(crate) fn replaced(&self, error: &CallError) -> Option<Self> {
        let replaced = || Self { topics: BTreeMap::new(), replaced: Some(error.clone()), ..self.clone() };
        self.replaced.is_none().then(replaced)
    }

    /// If another cluster has replaced this one, returns the error that revealed the replacement.
    pub(crate) const fn replacement(&self) -> Option<&CallError> {
        self.replaced.as_ref()
    }

    /// Merges the response of the broker at `address` into a copy of this snapshot. Returns the copy, and the errors
    /// that the response reports for single topics.
    pub(crate) fn merged(&self, address: &str, response: v1::MetadataResponse) -> Result<(Self, Errors), CallError> {
        let address = || address.to_owned();
        if !self.cluster_id.is_empty() && response.cluster_id != self.cluster_id {
            let expected = self.cluster_id.clone();
            return Err(CallError::WrongCluster { address: address(), expected, found: response.cluster_id });
        }
        let mut metadata = self.clone();
        metadata.replaced = None;
        metadata.cluster_id = response.cluster_id;
        let newer = response.metadata_version >= self.version;
        if newer {
            metadata.version = response.metadata_version;
            let rack = |broker: &v1::BrokerAddress| {
                Some((BrokerId::new(broker.broker_id), Arc::from(broker.rack.as_deref()?)))
            };
            metadata.racks = response.brokers.iter().filter_map(rack).collect();
            let brokers = response.brokers.into_iter();
            metadata.brokers =
                brokers.map(|broker| (BrokerId::new(broker.broker_id), Arc::from(broker.address))).collect();
        }
        let mut errors = Errors::new();
        for topic in response.topics {
            let Ok(name) = TopicName::new(topic.name.as_str()) else { continue };
            if let Some(error) = topic.error {
                if newer {
                    metadata.topics.remove(&name);
                }
                errors.insert(name, error.into());
                continue;
            }
            let malformed = |error| CallError::Malformed { address: address(), error };
            let received = read_topic(name, &topic).map_err(malformed)?;
            metadata.merge_topic(received, newer);
        }
        Ok((metadata, errors))
    }

    /// Returns a copy of this snapshot that knows at least what `other` knows of the brokers and of one topic.
    pub(crate) fn with_knowledge_of(&self, other: &Self, topic: &TopicName) -> Self {
        let newer = other.version >= self.version;
        let mut metadata = if newer { Self { topics: self.topics.clone(), ..other.clone() } } else { self.clone() };
        if let Some(known) = other.topics.get(topic) {
            metadata.merge_topic(Topic::clone(known), newer);
        }
        metadata
    }

    /// Merges one topic from a metadata response. `newer` says whether the response is at least as new as this
    /// snapshot.
    fn merge_topic(&mut self, mut received: Topic, newer: bool) {
        // A broker without a replica knows no epoch of an offline partition, so the last leader stays in the snapshot.
        let is_offline: Vec<bool> = received.partitions.iter().map(|it| newer && it.leader.is_none()).collect();
        if let Some(known) = self.topics.get(&received.name) {
            if known.id == received.id {
                // Partitions are never removed. For each one, keep the metadata with the higher leader epoch.
                for (place, known) in known.partitions.iter().enumerate() {
                    match received.partitions.get_mut(place) {
                        Some(received) if received.leader_epoch >= known.leader_epoch => {}
                        Some(received) => received.clone_from(known),
                        None => received.partitions.push(known.clone()),
                    }
                }
            } else if !newer {
                return;
            }
        }
        received.refresh_available();
        received.available.retain(|partition| is_offline.get(partition.get() as usize) != Some(&true));
        self.topics.insert(received.name.clone(), Arc::new(received));
    }

    /// Returns a copy of this snapshot with a new leader for one partition. The leader comes from the hint in a
    /// broker's error. Returns `None` if the cached leader epoch is at least as new.
    pub(crate) fn with_leader(&self, name: &TopicName, partition: PartitionId, leader: &Leader) -> Option<Self> {
        let epoch = leader.leader_epoch?;
        let topic = self.topics.get(name)?;
        let place = partition.get() as usize;
        let known = topic.partitions.get(place)?;
        let is_new = epoch > known.leader_epoch || (epoch == known.leader_epoch && known.leader.is_none());
        if !is_new {
            return None;
        }
        let mut topic = Topic::clone(topic);
        (topic.partitions[place].leader, topic.partitions[place].leader_epoch) = (Some(leader.broker), epoch);
        topic.refresh_available();
        let mut metadata = self.clone();
        metadata.topics.insert(name.clone(), Arc::new(topic));
        // Keep an address that is already known: it came from a metadata response, which is more reliable than the
        // leader hint in an error.
        metadata.brokers.entry(leader.broker).or_insert_with(|| Arc::from(leader.address.as_str()));
        Some(metadata)
    }
}

impl Topic {
    pub(crate) fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len()).unwrap_or(u32::MAX)
    }

    fn refresh_available(&mut self) {
        let led = (0..).zip(&self.partitions).filter(|(_, partition)| partition.leader.is_some());
        self.available = led.map(|(number, _)| PartitionId::new(number)).collect();
    }
}

/// Parses one topic from a metadata response.
fn read_topic(name: TopicName, topic: &v1::TopicMetadata) -> Result<Topic, FieldError> {
    let id = api::topic_id("topics.topic_id", &topic.topic_id)?;
    let read = |partition: &v1::PartitionMetadata| {
        let leader_epoch = api::leader_epoch("topics.partitions.leader_epoch", partition.leader_epoch)?;
        let replicas = partition.replica_ids.iter().copied().map(BrokerId::new).collect();
        Ok(Partition { leader: partition.leader_id.map(BrokerId::new), leader_epoch, replicas })
    };
    let partitions = topic.partitions.iter().map(read).collect::<Result<_, _>>()?;
    Ok(Topic { name, id, partitions, available: Vec::new() })
}
