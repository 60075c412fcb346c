//! Creation, configuration and deletion of queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::TopicId;
use tidelog_proto::security::Name;

use super::{MetadataError, MetadataLimit, MetadataOutcome, MetadataState, check_configs_bytes};
use crate::metadata::command::PutQueue;
use crate::metadata::security::SecurityError;
use crate::metadata::state::Cluster;
use crate::metadata::{ClusterVersion, Queue, QueueConfigs, QueueOwner};
use crate::queues::QueueNumber;

impl MetadataState {
    /// Creates a queue, or changes the configs and the owner of an existing one.
    pub(super) fn put_queue(&mut self, cluster: Cluster, command: &PutQueue) -> Result<MetadataOutcome, MetadataError> {
        cluster.require(ClusterVersion::SECOND)?;
        check_configs_bytes(&command.configs)?;
        self.check_owner(cluster, command.owner.as_ref())?;
        if command.configs.iter().any(|it| QueueConfigs::needs_fourth_version(&it.key, it.value.as_deref())) {
            cluster.require(ClusterVersion::FOURTH)?;
        }
        if QueueConfigs::default().altered(&command.configs).is_ok_and(|set| set.need_third_version()) {
            cluster.require(ClusterVersion::THIRD)?;
        }
        let name = &command.name;
        self.mirrors.check_not_resting(name)?;
        let before = self.queues.get(name).map_or_default(|queue| queue.configs.clone());
        // Invalid configs are rejected below.
        self.check_share_group(name, command.topic_id, &before.altered(&command.configs).unwrap_or_default())?;
        let queue = match self.queues.get(name) {
            Some(queue) if queue.topic_id != command.topic_id => {
                return Err(MetadataError::QueueExists { name: name.clone() });
            }
            Some(queue) => Queue {
                configs: queue.configs.altered(&command.configs)?,
                owner: command.owner.clone().or_else(|| queue.owner.clone()),
                dead_letter_topic: self.attached(cluster, queue, command.dead_letter_topic)?,
                ..Queue::clone(queue)
            },
            None => {
                cluster.check(MetadataLimit::Queues, self.queues.len() + self.mirrors.resting.len() + 1)?;
                MetadataLimit::QueuePartitions.check(self.queue_partition_count + command.starts.len())?;
                let topic = self.changeable_topic(command.topic_id)?;
                if command.starts.len() > topic.partitions.len() {
                    let expected = command.starts.len();
                    let found = topic.partitions.len();
                    let count = |count| u32::try_from(count).unwrap_or(u32::MAX);
                    let expected = count(expected);
                    let found = count(found);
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
                    schedules: BTreeMap::new(),
                }
            }
        };
        if self.queues.get(name).is_some_and(|before| **before == queue) {
            return Ok(MetadataOutcome::Unchanged);
        }
        if self.queues.get(name).is_some_and(|before| before.configs.share_group() != queue.configs.share_group()) {
            self.forget_shared(&queue);
        }
        Ok(self.store_queue(queue))
    }

    pub(super) fn store_queue(&mut self, queue: Queue) -> MetadataOutcome {
        let queue = Arc::new(queue);
        Arc::make_mut(&mut self.queues).insert(queue.name.clone(), Arc::clone(&queue));
        MetadataOutcome::QueuePut(queue)
    }

    pub(super) fn check_owner(&self, cluster: Cluster, owner: Option<&QueueOwner>) -> Result<(), MetadataError> {
        let Some(owner) = owner else { return Ok(()) };
        cluster.require(ClusterVersion::THIRD)?;
        if (owner.jwt_subject.is_none() || owner.is_linked) && !self.security.users.contains_key(&owner.user) {
            return Err(SecurityError::UnknownUser(owner.user.clone()).into());
        }
        Ok(())
    }

    /// Returns the dead-letter topic of an existing queue after a command that names `wanted`.
    fn attached(
        &self,
        cluster: Cluster,
        queue: &Queue,
        wanted: Option<TopicId>,
    ) -> Result<Option<TopicId>, MetadataError> {
        let has_none = queue.dead_letter_topic.is_none_or(|topic_id| self.topic(topic_id).is_none());
        match wanted.filter(|_| has_none && cluster.version >= ClusterVersion::THIRD) {
            Some(topic_id) => self.changeable_topic(topic_id).map(|_| wanted),
            None => Ok(queue.dead_letter_topic),
        }
    }

    /// Marks the owner of a deleted user's queues and schedules as deleted.
    pub(super) fn disown_queues(&mut self, user: &Name) {
        let is_user = |owner: &Option<QueueOwner>| owner.as_ref().is_some_and(|owner| owner.user == *user);
        let disown = |owner: &mut Option<QueueOwner>| {
            owner.iter_mut().filter(|owner| owner.user == *user).for_each(|owner| owner.is_deleted = true);
        };
        let is_owned = |queue: &Queue| is_user(&queue.owner) || queue.schedules.values().any(|it| is_user(&it.owner));
        for queue in self.queues().filter(|queue| is_owned(queue)).cloned().collect::<Vec<_>>() {
            let mut queue = Arc::unwrap_or_clone(queue);
            disown(&mut queue.owner);
            queue.schedules.values_mut().for_each(|schedule| disown(&mut Arc::make_mut(schedule).owner));
            self.store_queue(queue);
        }
    }

    /// Deletes a queue. The leaders of its topic's partitions remove the delivery state.
    pub(super) fn delete_queue(&mut self, name: &GroupId) -> Result<MetadataOutcome, MetadataError> {
        let queue = self.queues.get(name).ok_or_else(|| MetadataError::UnknownQueue { name: name.clone() })?;
        self.queue_partition_count -= queue.starts.len();
        self.forget_shared(&Arc::clone(queue));
        Arc::make_mut(&mut self.queues).remove(name);
        Ok(MetadataOutcome::QueueDeleted(name.clone()))
    }
}
