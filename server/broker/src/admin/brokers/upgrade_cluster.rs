//! `Admin.UpgradeCluster`.

use tidelog_proto::api::v1;
use tidelog_raft::metadata::{ClusterVersion, KafkaConfig, MetadataCommand};

use crate::access::permission::AlterCluster;
use crate::access::permit::Permit;
use crate::cluster::change;
use crate::replicas::Node;
use crate::reply_error::CallError;

pub async fn upgrade_cluster(
    node: &Node,
    permit: &Permit<AlterCluster>,
    _: v1::UpgradeClusterRequest,
) -> Result<v1::UpgradeClusterResponse, CallError> {
    let version = || node.metadata.state().borrow().cluster_version().map_or(0, ClusterVersion::get);
    let previous_cluster_version = version();
    let command = MetadataCommand::SetClusterVersion { cluster_version: ClusterVersion::NEWEST };
    let error = change::propose(node, permit, &command).await.err();
    if error.is_none() {
        tracing::info!(from = previous_cluster_version, to = version(), "cluster version raised");
        warn_of_untiered_topics(node);
    }
    Ok(v1::UpgradeClusterResponse { cluster_version: version(), error, previous_cluster_version })
}

/// Logs the topics on which a Kafka client has enabled tiered storage without effect. An upgrade starts no upload.
fn warn_of_untiered_topics(node: &Node) {
    let Some(enable) = KafkaConfig::from_name("remote.storage.enable") else { return };
    let state = node.metadata.state().borrow().clone();
    for topic in state.topics().filter(|topic| !topic.configs.is_tiered()) {
        if topic.configs.kafka(enable).is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            tracing::warn!(topic = %topic.name, "remote.storage.enable is stored without effect; set tiered=true");
        }
    }
}
