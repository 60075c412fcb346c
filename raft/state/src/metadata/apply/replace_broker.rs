//! Replacement of a broker's data directory.

use std::sync::Arc;

use tidelog_proto::ids::{BrokerId, PartitionId};

use super::{Applied, MetadataError, MetadataOutcome, MetadataState};
use crate::metadata::Partition;
use crate::replica_id::ReplicaId;

impl MetadataState {
    /// Allows the broker to register with a new data directory. The broker's replicas are not replaced until that
    /// registration, because a process may still be running on the old directory.
    pub(super) fn replace_broker(&mut self, broker_id: BrokerId) -> Applied {
        let broker = self.broker(broker_id).ok_or(MetadataError::UnknownBroker { broker_id })?;
        if broker.is_replaced {
            return Ok(MetadataOutcome::Unchanged);
        }
        if let Some(broker) = Arc::make_mut(&mut self.brokers).get_mut(&broker_id) {
            broker.is_replaced = true;
        }
        Ok(MetadataOutcome::BrokerReplaced(broker_id))
    }

    /// Returns the value that the broker's incarnation counter will have once all its replicas have new IDs. Each
    /// replica takes one incarnation number, starting at `first`.
    pub(super) fn incarnations_end(&self, broker_id: BrokerId, first: u32) -> Result<u32, MetadataError> {
        let held = u32::try_from(self.replicas_on(broker_id).count()).unwrap_or(u32::MAX);
        first.checked_add(held).ok_or(MetadataError::IncarnationsUsedUp { broker_id })
    }

    /// Replaces all replicas of a broker, because their votes were lost with the data directory. The new replicas are
    /// on the same broker and have new IDs.
    ///
    /// In a partition with two replicas, the lost replica keeps its ID if the survivor has caught up. Keeping the ID is
    /// safe, because no leader can be elected without the survivor. It is also necessary, because the survivor alone
    /// has no quorum to add a new member.
    pub(super) fn renew_replicas(&mut self, broker_id: BrokerId, first: u32) {
        let is_held = |replica: &ReplicaId| replica.broker() == broker_id;
        let mut next = first;
        for topic in Arc::make_mut(&mut self.topics).values_mut() {
            if !topic.partitions.iter().any(|partition| partition.all_replicas().any(is_held)) {
                continue;
            }
            let topic = Arc::make_mut(topic);
            for (number, partition) in (0..).zip(&mut topic.partitions) {
                // Forget the broker's replicas that were due for deletion: their files are gone with the old directory.
                partition.left.retain(|replica| !is_held(replica));
                partition.leaving.retain(|replica| !is_held(replica));
                let has_other = partition.joining.iter().all(is_held);
                let is_one_of_two = partition.replicas.len() == 2 && partition.leaving.is_empty() && has_other;
                partition.joining.retain(|replica| !is_held(replica));
                let Some(replica) = partition.replicas.iter_mut().find(|replica| is_held(replica)) else { continue };
                if !is_one_of_two {
                    *replica = ReplicaId::new(broker_id, next);
                    next += 1;
                }
                partition.joining.push(*replica);
                partition.is_moving = true;
                if partition.replicas.len() == 1 && partition.leaving.is_empty() {
                    // No other replica has the data. The partition restarts empty, or from its objects.
                    Arc::make_mut(&mut self.tier).note_refounded(topic.id, PartitionId::new(number));
                    *partition = Partition {
                        left: std::mem::take(&mut partition.left),
                        ..Partition::new(partition.replicas.clone())
                    };
                }
            }
        }
    }
}
