//! Makes the configs of brokers known to each other, through the metadata.

use std::sync::Arc;
use std::time::Duration;

use tidelog_raft::metadata::MetadataCommand;
use tokio::time::sleep;

use super::{Defaults, reported_configs};
use crate::replicas::Node;

/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// Reports this broker's configs in the metadata.
pub(crate) async fn share(node: Arc<Node>) {
    let metadata = node.metadata.state();
    let broker_id = node.config.node_id;
    let own = reported_configs(&node.config, &metadata.borrow());
    if let Some(remembered) = Defaults::at(&node, &metadata.borrow()).remembered(broker_id) {
        tracing::warn!("{remembered}");
    }
    if metadata.borrow().broker_configs().get(&broker_id) == Some(&own) {
        return;
    }
    let report =
        MetadataCommand::ReportConfigs { broker_id, boot_id: node.host.me().boot_id, configs: own.as_changes() };
    while !node.propose_or_log(&report).await {
        sleep(RETRY).await;
    }
}
