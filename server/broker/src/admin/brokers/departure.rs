//! Keeps the defaults that are in force only by the config file of a broker that is removed or replaced.

use tidelog_proto::api::v1;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::{ConfigChange, MetadataCommand, MetadataState};

use crate::access::permission::AlterCluster;
use crate::access::permit::Permit;
use crate::cluster::change;
use crate::replicas::Node;
use crate::replicas::defaults::Defaults;

/// Returns the configs to set before `broker` leaves, or why it cannot leave.
pub(super) fn kept_configs(
    node: &Node,
    metadata: &MetadataState,
    broker: BrokerId,
) -> Result<Vec<ConfigChange>, v1::Error> {
    Defaults::at(node, metadata).kept_by(broker)
}

/// Proposes the `command` by which `broker` leaves. Before that, sets the defaults that would keep less without it.
pub(super) async fn propose(
    node: &Node,
    permit: &Permit<AlterCluster>,
    broker: BrokerId,
    command: &MetadataCommand,
) -> Result<(), v1::Error> {
    keep_defaults(node, broker, command).await.inspect_err(|error| permit.conclude(Some(error)))?;
    change::propose(node, permit, command).await
}

async fn keep_defaults(node: &Node, broker: BrokerId, command: &MetadataCommand) -> Result<(), v1::Error> {
    let metadata = node.metadata.state().borrow().clone();
    let changes = kept_configs(node, &metadata, broker)?;
    if changes.is_empty() {
        return Ok(());
    }
    metadata.validate(command).map_err(|error| v1::Error::from(&error))?;
    let keys = changes.iter().map(|change| change.key.as_str()).collect::<Vec<_>>().join(", ");
    let alteration = MetadataCommand::AlterClusterConfigs { changes };
    node.metadata.propose(&alteration).await.map_err(|error| change::propose_error(&error))?;
    tracing::info!(%broker, keys, "defaults of a leaving broker set for the cluster");
    Ok(())
}
