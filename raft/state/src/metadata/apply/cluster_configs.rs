//! Changes to the configs of the cluster, and the configs that brokers report.

use std::sync::Arc;

use tidelog_proto::ids::BrokerId;

use super::{Applied, MetadataError, MetadataOutcome, MetadataState, check_configs_bytes};
use crate::metadata::state::Cluster;
use crate::metadata::{BootId, ClusterConfigs, ClusterVersion, ConfigChange, QUEUES_FROZEN};

impl MetadataState {
    pub(super) fn alter_cluster_configs(&mut self, cluster: Cluster, changes: &[ConfigChange]) -> Applied {
        cluster.require(ClusterVersion::FOURTH)?;
        if changes.is_empty() {
            return Err(MetadataError::NoChanges);
        }
        check_configs_bytes(changes)?;
        if changes.iter().any(|change| change.key == QUEUES_FROZEN) {
            cluster.require(ClusterVersion::FIFTH)?;
        }
        let configs = self.cluster_configs.altered(changes)?;
        if configs == *self.cluster_configs {
            return Ok(MetadataOutcome::Unchanged);
        }
        self.cluster_configs = Arc::new(configs);
        Ok(MetadataOutcome::ClusterConfigsAltered)
    }

    pub(super) fn report_configs(
        &mut self,
        cluster: Cluster,
        broker_id: BrokerId,
        boot_id: BootId,
        configs: &[ConfigChange],
    ) -> Applied {
        cluster.require(ClusterVersion::FOURTH)?;
        check_configs_bytes(configs)?;
        let configs = ClusterConfigs::default().altered(configs)?;
        let known = self.broker(broker_id).ok_or(MetadataError::UnknownBroker { broker_id })?;
        if known.boot_id != boot_id || self.broker_configs.get(&broker_id) == Some(&configs) {
            return Ok(MetadataOutcome::Unchanged);
        }
        Arc::make_mut(&mut self.broker_configs).insert(broker_id, configs);
        Ok(MetadataOutcome::ClusterConfigsAltered)
    }
}
