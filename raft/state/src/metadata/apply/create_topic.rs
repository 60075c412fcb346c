//! Creates topics, and adds partitions to existing topics.

use std::sync::Arc;

use tidelog_proto::ids::{PartitionId, TopicId};

use super::{Applied, MetadataError, MetadataLimit, MetadataOutcome, MetadataState, check_configs_bytes};
use crate::metadata::command::{Assignment, CreateTopic};
use crate::metadata::state::Cluster;
use crate::metadata::topic::name_version;
use crate::metadata::{ClusterVersion, METADATA_TOPIC_ID, Topic, TopicConfigs};

impl MetadataState {
    pub(super) fn create_topic(&mut self, cluster: Cluster, command: &CreateTopic) -> Applied {
        if let Some(wanted) = command.replicas_wanted {
            cluster.require(ClusterVersion::SECOND)?;
            MetadataLimit::ReplicasPerPartition.check(wanted as usize)?;
        }
        self.check_new_name(cluster, command)?;
        cluster.check(MetadataLimit::Topics, self.topics.len() + 1)?;
        MetadataLimit::PartitionsPerTopic.check(command.assignments.len())?;
        MetadataLimit::Partitions.check(self.partition_count + command.assignments.len())?;
        check_configs_bytes(&command.configs)?;
        let configs = TopicConfigs::default().altered(&command.configs)?;
        cluster.require(TopicConfigs::cluster_version(&command.configs))?;
        let first = command.assignments.first().ok_or(MetadataError::NoPartitions)?;
        MetadataLimit::ReplicasPerPartition.check(first.brokers.len())?;
        let first_partition = PartitionId::new(0);
        // The conversion cannot fail, because the number of replicas was just checked against its limit.
        let replication_factor = u32::try_from(first.brokers.len()).unwrap_or(u32::MAX);
        let new = self.new_partitions(first_partition, replication_factor, &command.assignments)?;

        if configs.is_tiered() {
            self.start_tiering(command.topic_id)?;
        }
        let topic = Arc::new(Topic {
            id: command.topic_id,
            name: command.name.clone(),
            internal: command.internal,
            replication_factor,
            partitions: self.issue(new),
            configs,
            replicas_wanted: command.replicas_wanted.filter(|wanted| *wanted > replication_factor),
        });
        Arc::make_mut(&mut self.names).insert(topic.name.clone(), topic.id);
        Arc::make_mut(&mut self.topics).insert(topic.id, Arc::clone(&topic));
        Ok(MetadataOutcome::TopicCreated(topic))
    }

    fn check_new_name(&self, cluster: Cluster, command: &CreateTopic) -> Result<(), MetadataError> {
        if let Some(topic_id) = self.names.get(&command.name).copied() {
            return Err(MetadataError::TopicExists { name: command.name.clone(), topic_id });
        }
        let reserved = || MetadataError::ReservedName { name: command.name.clone() };
        cluster.require(name_version(&command.name, command.internal).ok_or_else(reserved)?)?;
        let topic_id = command.topic_id;
        let is_taken = self.topics.contains_key(&topic_id) || self.deleted.contains_key(&topic_id);
        if is_taken || self.tier.topics.contains_key(&topic_id) || topic_id == METADATA_TOPIC_ID {
            return Err(MetadataError::TopicIdTaken { topic_id });
        }
        Ok(())
    }

    pub(super) fn create_partitions(
        &mut self,
        topic_id: TopicId,
        first_partition: PartitionId,
        assignments: &[Assignment],
    ) -> Applied {
        let mut topic = Arc::clone(self.changeable_topic(topic_id)?);
        if assignments.is_empty() {
            return Err(MetadataError::NoPartitions);
        }
        let expected = first_partition.get();
        let found = topic.partition_count();
        if expected != found {
            return Err(MetadataError::PartitionsChanged { name: topic.name.clone(), expected, found });
        }
        MetadataLimit::PartitionsPerTopic.check(topic.partitions.len() + assignments.len())?;
        MetadataLimit::Partitions.check(self.partition_count + assignments.len())?;
        let factor = topic.replication_factor_in(self.cluster_version());
        let new = self.new_partitions(first_partition, factor, assignments)?;

        self.check_stores(topic_id, assignments.iter().flat_map(|assignment| &assignment.brokers).copied())?;
        let partitions = self.issue(new);
        Arc::make_mut(&mut topic).partitions.extend(partitions);
        Arc::make_mut(&mut self.topics).insert(topic_id, Arc::clone(&topic));
        Ok(MetadataOutcome::PartitionsCreated(topic))
    }
}
