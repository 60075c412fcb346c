//! Creation, configuration and deletion of queues.

use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_proto::security::Name;

use super::{MetadataError, MetadataLimit, MetadataOutcome, MetadataState, check_configs_bytes};
use crate::metadata::command::PutQueue;
use crate::metadata::security::SecurityError;
use crate::metadata::state::Cluster;
use crate::metadata::{ClusterVersion, Queue, QueueConfigs};
use crate::queues::QueueNumber;

impl MetadataState {
    /// Creates a queue, or changes the configs and the owner of an existing one.
    pub(super) fn put_queue(&mut self, cluster: Cluster, command: &PutQueue) -> Result<MetadataOutcome, MetadataError> {
        cluster.require(ClusterVersion::SECOND)?;
        check_configs_bytes(&command.configs)?;
        if let Some(owner) = &command.owner {
            cluster.require(ClusterVersion::THIRD)?;
            if (owner.jwt_subject.is_none() || owner.is_linked) && !self.security.users.contains_key(&owner.user) {
                return Err(SecurityError::UnknownUser(owner.user.clone()).into());
            }
        }
        let name = &command.name;
        let queue = match self.queues.get(name) {
            Some(queue) if queue.topic_id != command.topic_id => {
                return Err(MetadataError::QueueExists { name: name.clone() });
            }
            Some(queue) => Queue {
                configs: queue.configs.altered(&command.configs)?,
                owner: command.owner.clone().or_else(|| queue.owner.clone()),
                ..Queue::clone(queue)
            },
            None => {
                MetadataLimit::Queues.check(self.queues.len() + 1)?;
                MetadataLimit::QueuePartitions.check(self.queue_partition_count + command.starts.len())?;
                let topic = self.changeable_topic(command.topic_id)?;
                if command.starts.len() > topic.partitions.len() {
                    let (expected, found) = (command.starts.len(), topic.partitions.len());
                    let count = |count| u32::try_from(count).unwrap_or(u32::MAX);
                    let (expected, found) = (count(expected), count(found));
                    return Err(MetadataError::PartitionsChanged { name: topic.name.clone(), expected, found });
                }
                command.dead_letter_topic.map(|topic_id| self.changeable_topic(topic_id)).transpose()?;
                let configs = QueueConfigs::default().altered(&command.configs)?;
                self.last_queue = self.last_queue.checked_add(1).ok_or(MetadataError::QueuesUsedUp)?;
                self.queue_partition_count += command.starts.len();
                Queue {
                    number: QueueNumber::new(self.last_queue),
                    name: name.clone(),
                    topic_id: command.topic_id,
                    starts: command.starts.clone(),
                    dead_letter_topic: command.dead_letter_topic,
                    configs,
                    owner: command.owner.clone(),
                }
            }
        };
        if self.queues.get(name).is_some_and(|before| **before == queue) {
            return Ok(MetadataOutcome::Unchanged);
        }
        let queue = Arc::new(queue);
        Arc::make_mut(&mut self.queues).insert(name.clone(), Arc::clone(&queue));
        Ok(MetadataOutcome::QueuePut(queue))
    }

    /// Marks the owner of a deleted user's queues as deleted.
    pub(super) fn disown_queues(&mut self, user: &Name) {
        let is_owned = |queue: &Queue| queue.owner.as_ref().is_some_and(|owner| owner.user == *user);
        for mut queue in self.queues().filter(|queue| is_owned(queue)).cloned().collect::<Vec<_>>() {
            Arc::make_mut(&mut queue).owner.iter_mut().for_each(|owner| owner.is_deleted = true);
            Arc::make_mut(&mut self.queues).insert(queue.name.clone(), queue);
        }
    }

    /// Deletes a queue. The leaders of its topic's partitions remove the delivery state.
    pub(super) fn delete_queue(&mut self, name: &GroupId) -> Result<MetadataOutcome, MetadataError> {
        let queue = self.queues.get(name).ok_or_else(|| MetadataError::UnknownQueue { name: name.clone() })?;
        self.queue_partition_count -= queue.starts.len();
        Arc::make_mut(&mut self.queues).remove(name);
        Ok(MetadataOutcome::QueueDeleted(name.clone()))
    }
}
