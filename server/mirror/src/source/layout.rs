//! The brokers and the topics of a source.

use std::collections::BTreeMap;

use tidelog_kafka::codec::metadata;
use tidelog_proto::ids::{PartitionId, TopicId, TopicName};
use tidelog_proto::security::RESERVED_TOPICS;

use super::error::{SourceError, check};

#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    pub(crate) cluster_id: String,
    /// The address of each broker.
    pub(crate) brokers: BTreeMap<i32, String>,
    /// The topics, except internal ones.
    topics: BTreeMap<TopicName, metadata::MetadataResponseTopic>,
}

/// A partition of the source, and its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SourcePartition {
    pub(crate) topic: TopicName,
    pub(crate) topic_id: TopicId,
    pub(crate) partition: i32,
    pub(crate) address: String,
    pub(crate) leader_epoch: i32,
}

impl Layout {
    pub(super) fn add(&mut self, response: metadata::Response) {
        self.cluster_id = response.cluster_id.unwrap_or_default();
        for metadata::MetadataResponseBroker { node_id, host, port, .. } in response.brokers {
            let is_bare_ipv6 = host.contains(':') && !host.starts_with('[');
            self.brokers
                .insert(node_id, if is_bare_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") });
        }
        for mut topic in response.topics.into_iter().filter(|topic| !topic.is_internal) {
            topic.partitions.sort_by_key(|partition| partition.partition_index);
            let name = topic.name.take().filter(|name| !RESERVED_TOPICS.contains(&name.as_str()));
            self.topics.extend(name.and_then(|name| TopicName::new(name).ok()).map(|name| (name, topic)));
        }
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.keys()
    }

    pub(crate) fn topic_id(&self, name: &TopicName) -> Result<TopicId, SourceError> {
        let id = self.topic(name)?.topic_id;
        if id == [0; 16] { Err(SourceError::TooOld("topic IDs")) } else { Ok(TopicId::new(id)) }
    }

    /// Checks that the topic is the one that was copied.
    pub(crate) fn check_topic(&self, name: &TopicName, id: TopicId) -> Result<(), SourceError> {
        if self.topic_id(name)? == id { Ok(()) } else { Err(SourceError::OtherTopic) }
    }

    pub(crate) fn partition_count(&self, name: &TopicName) -> u32 {
        self.topics.get(name).map_or(0, |topic| u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX))
    }

    /// Returns a partition with its leader. Fails if it has none.
    pub(crate) fn partition(&self, name: &TopicName, partition: PartitionId) -> Result<SourcePartition, SourceError> {
        let no_leader = SourceError::Refused { action: "find the leader", code: 5 };
        let number = partition.get().cast_signed();
        let found =
            self.topic(name)?.partitions.get(partition.get() as usize).filter(|it| it.partition_index == number);
        let (found, address) = found.and_then(|it| Some((it, self.brokers.get(&it.leader_id)?))).ok_or(no_leader)?;
        Ok(SourcePartition {
            topic: name.clone(),
            topic_id: self.topic_id(name)?,
            partition: number,
            address: address.clone(),
            leader_epoch: found.leader_epoch,
        })
    }

    /// Lists the partitions of a topic.
    pub(crate) fn partitions(&self, name: &TopicName) -> Result<Vec<SourcePartition>, SourceError> {
        self.topic(name)?;
        (0..self.partition_count(name)).map(|number| self.partition(name, PartitionId::new(number))).collect()
    }

    fn topic(&self, name: &TopicName) -> Result<&metadata::MetadataResponseTopic, SourceError> {
        let action = "describe the topic";
        let topic = self.topics.get(name).ok_or(SourceError::Refused { action, code: 3 })?;
        check(action, topic.error_code).map(|()| topic)
    }
}
