//! The defaults that hold for a whole cluster.

use std::collections::BTreeMap;

use tidelog_proto::api::v1::{self, admin_client};
use tidelog_proto::ids::BrokerId;

use super::{Admin, AdminError, ConfigChange, Subject, done};
use crate::cluster::Target;

/// A config of the whole cluster: the default of a topic config, `offsets_retention_minutes`, or one of self-healing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// The key of the config.
    pub key: String,
    /// The value in force, as text.
    pub value: String,
    /// Whether the value is set for the cluster. If not, it follows from `brokers`.
    pub is_set: bool,
    /// What the brokers have in their own configs or built in, as far as it is known.
    pub brokers: BTreeMap<BrokerId, String>,
}

impl Admin {
    /// Returns the configs of the cluster, ordered by key.
    ///
    /// # Errors
    /// If no broker answers.
    pub async fn describe_cluster_configs(&self) -> Result<Vec<ClusterConfig>, AdminError> {
        let request = v1::DescribeClusterConfigsRequest {};
        let read = |answer: v1::DescribeClusterConfigsResponse| Ok(answer.configs.into_iter().map(config).collect());
        self.about(Subject::Cluster, Target::Any, admin_client::DESCRIBE_CLUSTER_CONFIGS, request, read).await
    }

    /// Changes configs of the cluster atomically, and returns all of them. They override the config files of the
    /// brokers, and apply at once to every topic that does not set its own value.
    ///
    /// # Errors
    /// If a key or value is invalid, the cluster version is below 4, or no broker answers.
    pub async fn alter_cluster_configs(
        &self,
        changes: impl IntoIterator<Item = ConfigChange>,
    ) -> Result<Vec<ClusterConfig>, AdminError> {
        let changes = changes.into_iter().map(v1::ConfigChange::from).collect();
        self.send_cluster_configs(v1::AlterClusterConfigsRequest { changes, validate_only: false }).await
    }

    /// Returns what [`Admin::alter_cluster_configs`] would return, and changes nothing.
    ///
    /// # Errors
    /// Those of the change.
    pub async fn validate_cluster_configs(
        &self,
        changes: impl IntoIterator<Item = ConfigChange>,
    ) -> Result<Vec<ClusterConfig>, AdminError> {
        let changes = changes.into_iter().map(v1::ConfigChange::from).collect();
        self.send_cluster_configs(v1::AlterClusterConfigsRequest { changes, validate_only: true }).await
    }

    async fn send_cluster_configs(
        &self,
        request: v1::AlterClusterConfigsRequest,
    ) -> Result<Vec<ClusterConfig>, AdminError> {
        self.about(Subject::Cluster, Target::Any, admin_client::ALTER_CLUSTER_CONFIGS, request, |answer| {
            done(answer.error)?;
            Ok(answer.configs.into_iter().map(config).collect())
        })
        .await
    }
}

fn config(config: v1::ClusterConfig) -> ClusterConfig {
    let brokers = config.brokers.into_iter().map(|broker| (BrokerId::new(broker.broker_id), broker.value)).collect();
    ClusterConfig { key: config.key, value: config.value, is_set: config.is_set, brokers }
}
