//! Creates topics, queues, schedules and users again from what the store has of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{ProducerId, TopicId};

use super::{Applied, MetadataError, MetadataLimit, MetadataOutcome, MetadataState, PRODUCER_IDS_END};
use crate::metadata::security::Security;
use crate::metadata::state::Cluster;
use crate::metadata::{ClusterVersion, Home, Origin, Queue, RestoreTopic, Schedule, StoredTopic, TierError, Topic};

impl MetadataState {
    pub(super) fn restore_topic(&mut self, cluster: Cluster, command: &RestoreTopic) -> Applied {
        cluster.require(ClusterVersion::FOURTH)?;
        if command.producer_floor >= PRODUCER_IDS_END {
            return Err(MetadataError::ProducerIdsUsedUp);
        }
        // The steps work on a copy, because a later one can fail.
        let mut next = self.clone();
        let topic_id = command.topic.topic_id;
        next.create_topic(cluster, &command.topic)?;
        if let Some(origin) = &command.origin {
            if origin.renumbering.is_some() {
                cluster.require(ClusterVersion::FIFTH)?;
            }
            next.refound(cluster, topic_id, origin, &command.read)?;
            next.own_objects(cluster, topic_id, &command.owned)?;
        }
        for queue in &command.queues {
            next.restore_queue(Queue { topic_id, schedules: BTreeMap::new(), ..queue.clone() })?;
        }
        next.next_producer_id = ProducerId::new(next.next_producer_id.get().max(command.producer_floor));
        let tier = Arc::make_mut(&mut next.tier);
        tier.producer_floor = tier.producer_floor.max(command.producer_floor);
        let topic = Arc::clone(next.changeable_topic(topic_id)?);
        *self = next;
        Ok(MetadataOutcome::TopicCreated(topic))
    }

    /// Gives each partition of a new topic one founder, which starts from the manifest. The other replicas join it.
    fn refound(
        &mut self,
        cluster: Cluster,
        topic_id: TopicId,
        origin: &Origin,
        read: &[Home],
    ) -> Result<(), MetadataError> {
        let mut topic = Topic::clone(self.changeable_topic(topic_id)?);
        for partition in &mut topic.partitions {
            partition.joining = partition.initial_voters.split_off(1);
            partition.is_moving = !partition.joining.is_empty();
        }
        let is_own = origin.home.cluster_id == cluster.id;
        // An existing topic lends its objects only in a grace period, because it may be deleting them at any other time.
        let in_grace = self.tier.topic(origin.home.topic_id).filter(|it| it.remains.is_none() && it.grace().is_some());
        let lender = (is_own && in_grace.is_some()).then_some(origin.home.topic_id);
        let owned = if is_own && lender.is_none() { self.take_remains(origin.home)? } else { Vec::new() };
        let borrowed: Vec<_> = read.iter().copied().filter(|home| !owned.contains(home)).collect();
        if self.tier.owners(cluster.id, &borrowed).any(|(owner, _)| owner != topic_id && Some(owner) != lender) {
            return Err(TierError::NotRestorable { topic_id: origin.home.topic_id }.into());
        }
        self.start_tiering(topic_id)?;
        let refounded = topic.partitions().map(|(log, _)| log.partition).collect();
        let stored = StoredTopic { owned, borrowed, refounded, origin: Some(origin.clone()), ..StoredTopic::default() };
        Arc::make_mut(&mut self.tier).topics.insert(topic_id, stored);
        Arc::make_mut(&mut self.topics).insert(topic_id, Arc::new(topic));
        Ok(())
    }

    /// Forgets a deleted topic, which cancels its purge. Returns the folders of its objects.
    fn take_remains(&mut self, home: Home) -> Result<Vec<Home>, TierError> {
        let topic_id = home.topic_id;
        let stored = self.tier.topic(topic_id);
        let stored = stored.filter(|stored| stored.remains.as_ref().is_some_and(|remains| !remains.is_purging));
        let mut homes = stored.ok_or(TierError::NotRestorable { topic_id })?.owned.clone();
        homes.push(home);
        Arc::make_mut(&mut self.tier).topics.remove(&topic_id);
        Ok(homes)
    }

    pub(super) fn own_objects(&mut self, cluster: Cluster, topic_id: TopicId, homes: &[Home]) -> Applied {
        cluster.require(ClusterVersion::FOURTH)?;
        self.changeable_topic(topic_id)?;
        let mut stored = self.tier.topic(topic_id).ok_or(TierError::NotRestorable { topic_id })?.clone();
        let count_before = stored.owned.len();
        for home in homes {
            if stored.owned.contains(home) {
                continue;
            }
            let is_taken = self.tier.topics().any(|(_, other)| other.owned.contains(home));
            // Brokers before cluster version 5 would delete what the borrower reads.
            let harms_borrower = cluster.require(ClusterVersion::FIFTH).is_err()
                && self.tier.borrowers(&[*home]).any(|borrower| borrower != topic_id);
            if home.cluster_id == cluster.id || is_taken || harms_borrower {
                return Err(TierError::NotRestorable { topic_id: home.topic_id }.into());
            }
            stored.owned.push(*home);
            stored.borrowed.retain(|borrowed| borrowed != home);
        }
        if stored.owned.len() == count_before {
            return Ok(MetadataOutcome::Unchanged);
        }
        Arc::make_mut(&mut self.tier).topics.insert(topic_id, stored);
        Ok(MetadataOutcome::TierChanged)
    }

    /// Creates a queue whose owner and dead-letter topic may be restored later.
    pub(super) fn restore_queue(&mut self, queue: Queue) -> Result<(), MetadataError> {
        self.mirrors.check_not_resting(&queue.name)?;
        if self.queues.contains_key(&queue.name) {
            return Err(MetadataError::QueueExists { name: queue.name });
        }
        if self.last_queue.checked_add(1) != Some(queue.number.get()) {
            return Err(TierError::QueuesChanged.into());
        }
        MetadataLimit::Queues.check(self.queues.len() + 1)?;
        MetadataLimit::QueuePartitions.check(self.queue_partition_count + queue.starts.len())?;
        self.last_queue = queue.number.get();
        self.queue_partition_count += queue.starts.len();
        self.store_queue(queue);
        Ok(())
    }

    pub(super) fn restore_schedule(
        &mut self,
        cluster: Cluster,
        queue: &GroupId,
        name: &String,
        schedule: &Schedule,
    ) -> Applied {
        cluster.require(ClusterVersion::FOURTH)?;
        let found = self.queues.get(queue).ok_or_else(|| MetadataError::UnknownQueue { name: queue.clone() })?;
        if found.schedules.contains_key(name) {
            return Ok(MetadataOutcome::Unchanged);
        }
        MetadataLimit::ScheduleTaskBytes.check(schedule.task.len())?;
        MetadataLimit::Schedules.check(self.queues().map(|queue| queue.schedules.len()).sum::<usize>() + 1)?;
        let mut queue = Queue::clone(found);
        queue.schedules.insert(name.clone(), Arc::new(schedule.clone()));
        Ok(self.store_queue(queue))
    }

    pub(super) fn restore_access(&mut self, cluster: Cluster, part: &Security) -> Applied {
        cluster.require(ClusterVersion::FOURTH)?;
        let next = self.security.merged(part)?;
        if next == *self.security {
            return Ok(MetadataOutcome::Unchanged);
        }
        self.security = Arc::new(next);
        Ok(MetadataOutcome::SecurityChanged)
    }
}
