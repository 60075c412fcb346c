//! `Admin.UpgradeCluster`.

use tidelog_proto::api::v1;
use tidelog_raft::metadata::{ClusterVersion, MetadataCommand};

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
    }
    Ok(v1::UpgradeClusterResponse { cluster_version: version(), error, previous_cluster_version })
}
