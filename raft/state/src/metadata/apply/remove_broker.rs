//! Removal of a broker from the cluster.

use std::sync::Arc;

use tidelog_proto::ids::BrokerId;

use super::{Applied, MetadataError, MetadataOutcome, MetadataState};

impl MetadataState {
    /// Removes a broker from the cluster. Fails while the broker holds replicas. Replicas that only await deletion do
    /// not count, because their files are discarded with the broker's data directory.
    pub(super) fn remove_broker(&mut self, broker_id: BrokerId) -> Applied {
        let Some(broker) = self.broker(broker_id) else {
            let unknown = Err(MetadataError::UnknownBroker { broker_id });
            return if self.was_removed(broker_id) { Ok(MetadataOutcome::Unchanged) } else { unknown };
        };
        let partitions = self.replicas_on(broker_id).count();
        if partitions > 0 || self.brokers.len() == 1 {
            return Err(MetadataError::BrokerInUse { broker_id, partitions });
        }
        let removed = broker.as_removed();
        Arc::make_mut(&mut self.removed).insert(broker_id, removed);
        Arc::make_mut(&mut self.brokers).remove(&broker_id);
        Arc::make_mut(&mut self.broker_configs).remove(&broker_id);
        Arc::make_mut(&mut self.tier).stores.remove(&broker_id);
        for topic in Arc::make_mut(&mut self.topics).values_mut() {
            let mut left = topic.partitions.iter().flat_map(|partition| &partition.left);
            if left.any(|replica| replica.broker() == broker_id) {
                let partitions = &mut Arc::make_mut(topic).partitions;
                partitions.iter_mut().for_each(|partition| partition.left.retain(|left| left.broker() != broker_id));
            }
        }
        Arc::make_mut(&mut self.deleted).retain(|_, topic| {
            topic.pending.remove(&broker_id);
            !topic.pending.is_empty()
        });
        Ok(MetadataOutcome::BrokerRemoved(broker_id))
    }
}
