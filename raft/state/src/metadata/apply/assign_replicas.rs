//! Reassigns a partition to other brokers, and tracks the move until the old replicas are deleted.

use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::ids::{BrokerId, TopicId};

use super::{Applied, MetadataError, MetadataLimit, MetadataOutcome, MetadataState};
use crate::metadata::state::Cluster;
use crate::metadata::{ClusterVersion, Partition, ReplicaMove, Topic};
use crate::replica_id::ReplicaId;

impl MetadataState {
    /// Starts a reassignment. Each of `brokers` keeps its replica of the partition, or gets a new one if it has none.
    pub(super) fn assign_replicas(&mut self, log: LogIdentity, brokers: &[BrokerId]) -> Applied {
        let old = self.known_partition(log)?.1.clone();
        MetadataLimit::ReplicasPerPartition.check(brokers.len())?;
        let count = u32::try_from(brokers.len()).unwrap_or(u32::MAX);
        let checked = self.check_assignment(count, brokers);
        checked.map_err(|error| MetadataError::Assignment { partition: log.partition, error })?;
        if old.replicas.iter().map(|replica| replica.broker()).eq(brokers.iter().copied()) {
            return Ok(MetadataOutcome::Unchanged);
        }
        self.check_stores(log.topic_id, brokers.iter().copied().filter(|broker| old.replica_on(*broker).is_none()))?;
        let replica =
            |broker_id: &BrokerId| old.replica_on(*broker_id).map_or_else(|| self.next_replica(*broker_id), Ok);
        let replicas: Vec<ReplicaId> = brokers.iter().map(replica).collect::<Result<_, _>>()?;

        self.note_issued(&replicas);
        let held_before = old.replicas.len();
        let held = old.replicas.into_iter().chain(old.leaving);
        let (staying, leaving): (Vec<_>, Vec<_>) = held.partition(|replica| replicas.contains(replica));
        // A replica that has not caught up stays in `joining`, even if this reassignment removes it. A later
        // reassignment may bring the replica back, and must not treat it as caught up.
        let new = replicas.iter().filter(|replica| !staying.contains(replica)).copied();
        let joining = new.chain(old.joining).collect();
        let initial_voters = old.initial_voters;
        let left = old.left;
        self.put_partition(log, Partition { replicas, is_moving: true, joining, leaving, initial_voters, left })?;
        let topic = self.settle_replicas_wanted(log.topic_id, brokers.len() < held_before);
        Ok(MetadataOutcome::ReplicasAssigned(topic))
    }

    /// Starts all of `moves` and sets the replication factor, or changes nothing. Idempotent.
    pub(super) fn move_replicas(
        &mut self,
        cluster: Cluster,
        topic_id: TopicId,
        moves: &[ReplicaMove],
        replication_factor: Option<u32>,
    ) -> Applied {
        cluster.require(ClusterVersion::FOURTH)?;
        let old = Arc::clone(self.topic(topic_id).ok_or(MetadataError::UnknownTopic { topic_id })?);
        let changed = |partition| MetadataError::ReplicasChanged { name: old.name.clone(), partition };
        let mut next = self.clone();
        for planned in moves {
            let log = LogIdentity { topic_id, partition: planned.partition };
            let brokers = next.known_partition(log)?.1.brokers();
            if brokers != planned.from && brokers != planned.to {
                return Err(changed(planned.partition));
            }
            next.assign_replicas(log, &planned.to)?;
        }
        let topic = Arc::make_mut(&mut next.topics).get_mut(&topic_id).expect("the topic was just looked up");
        if let Some(factor) = replication_factor {
            if let Some((log, _)) = topic.partitions().find(|(_, it)| it.replicas.len() != factor as usize) {
                return Err(changed(log.partition));
            }
            let topic = Arc::make_mut(topic);
            topic.replication_factor = factor;
            topic.replicas_wanted = None;
        }
        if *topic == old {
            return Ok(MetadataOutcome::Unchanged);
        }
        let outcome = MetadataOutcome::ReplicasAssigned(Arc::clone(topic));
        *self = next;
        Ok(outcome)
    }

    /// Clears the topic's pending replication factor (`replicas_wanted`) once every partition has that many replicas.
    /// Also clears it if `is_fewer`, which means that a reassignment has lowered a partition's replica count.
    fn settle_replicas_wanted(&mut self, topic_id: TopicId, is_fewer: bool) -> Arc<Topic> {
        let topics = Arc::make_mut(&mut self.topics);
        let topic = topics.get_mut(&topic_id).expect("the topic was just looked up");
        if let Some(wanted) = topic.replicas_wanted {
            let is_complete = topic.partitions.iter().all(|partition| partition.replicas.len() >= wanted as usize);
            if is_complete || is_fewer {
                let topic = Arc::make_mut(topic);
                topic.replicas_wanted = None;
                topic.replication_factor = if is_complete { wanted } else { topic.replication_factor };
            }
        }
        Arc::clone(topic)
    }

    /// Completes a reassignment. `replicas` are the members that the leader reports. Does nothing unless they match the
    /// current assignment.
    pub(super) fn note_moved(&mut self, log: LogIdentity, replicas: &[ReplicaId]) -> Applied {
        let mut moved = self.known_partition(log)?.1.clone();
        if !moved.is_moving || moved.replicas != replicas || moved.awaits_removal() {
            return Ok(MetadataOutcome::Unchanged);
        }
        moved.is_moving = false;
        moved.initial_voters.clear();
        moved.joining.clear();
        moved.left.append(&mut moved.leaving);
        let outcome = self.put_partition(log, moved)?;
        Ok(self.settle_replication_factor(log.topic_id).map_or(outcome, MetadataOutcome::ReplicasAssigned))
    }

    /// Stores the replication factor that a topic's partitions have, unless one still moves. Returns the topic if that
    /// changes it.
    pub(super) fn settle_replication_factor(&mut self, topic_id: TopicId) -> Option<Arc<Topic>> {
        let topic =
            self.topic(topic_id).filter(|topic| topic.partitions.iter().all(|partition| !partition.is_moving))?;
        let factor = topic.replication_factor_in(self.cluster_version());
        if factor == topic.replication_factor || topic.replicas_wanted.is_some_and(|wanted| wanted <= factor) {
            return None;
        }
        let topic = Arc::make_mut(&mut self.topics).get_mut(&topic_id)?;
        Arc::make_mut(topic).replication_factor = factor;
        Some(Arc::clone(topic))
    }

    /// Records that a replica's data is deleted. Idempotent.
    pub(super) fn note_removed(&mut self, log: LogIdentity, replica: ReplicaId) -> Applied {
        let mut cleaned = self.known_partition(log)?.1.clone();
        if !cleaned.left.contains(&replica) {
            return Ok(MetadataOutcome::Unchanged);
        }
        cleaned.left.retain(|left| *left != replica);
        self.put_partition(log, cleaned)
    }

    /// Returns a partition and its topic.
    pub(super) fn known_partition(&self, log: LogIdentity) -> Result<(&Topic, &Partition), MetadataError> {
        let LogIdentity { topic_id, partition } = log;
        let topic = self.topic(topic_id).ok_or(MetadataError::UnknownTopic { topic_id })?;
        let unknown = || MetadataError::UnknownPartition { name: topic.name.clone(), partition };
        Ok((topic, topic.partition(partition).ok_or_else(unknown)?))
    }

    /// Returns the ID that the next new replica on this broker will get.
    pub(super) fn next_replica(&self, broker_id: BrokerId) -> Result<ReplicaId, MetadataError> {
        let broker = self.broker(broker_id).ok_or(MetadataError::UnknownBroker { broker_id })?;
        // Fail now if the broker's incarnation counter would overflow, because `note_issued` increments it later and
        // cannot fail.
        broker.next_incarnation.checked_add(1).ok_or(MetadataError::IncarnationsUsedUp { broker_id })?;
        Ok(ReplicaId::new(broker_id, broker.next_incarnation))
    }

    /// Marks replica IDs as used by advancing their brokers' incarnation counters. `replicas` has at most one ID per
    /// broker.
    pub(super) fn note_issued(&mut self, replicas: &[ReplicaId]) {
        let brokers = Arc::make_mut(&mut self.brokers);
        for replica in replicas {
            if let Some(broker) = brokers.get_mut(&replica.broker()) {
                broker.next_incarnation = broker.next_incarnation.max(replica.incarnation() + 1);
            }
        }
    }

    /// Overwrites the metadata of a partition. The caller has checked with [`Self::known_partition`] that it exists.
    pub(super) fn put_partition(&mut self, log: LogIdentity, new: Partition) -> Applied {
        let topics = Arc::make_mut(&mut self.topics);
        let topic = topics.get_mut(&log.topic_id).ok_or(MetadataError::UnknownTopic { topic_id: log.topic_id })?;
        Arc::make_mut(topic).partitions[log.partition.get() as usize] = new;
        Ok(MetadataOutcome::ReplicasAssigned(Arc::clone(topic)))
    }
}
