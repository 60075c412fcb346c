//! Deletes the files of deleted topics. That can take minutes, so it runs beside the opening of replicas.

use tidelog_raft::metadata::{MetadataCommand, MetadataState};
use tokio::sync::watch;
use tokio::time::sleep_until;

use super::BackOff;
use crate::replicas::Node;

/// Follows `reconciled`, the newest state whose deleted topics have no open replicas, until its sender is dropped.
/// Cancel-safe: a topic stays pending in the metadata until its files are gone.
pub(super) async fn run(node: &Node, mut reconciled: watch::Receiver<MetadataState>) {
    let mut back_off = BackOff::default();
    let broker_id = node.config.node_id;
    loop {
        let pending: Vec<_> = reconciled.borrow_and_update().deletions_pending_on(broker_id).collect();
        let mut has_failed = false;
        for topic_id in pending {
            if let Err(error) = node.host.remove_topic(topic_id).await {
                tracing::error!(topic = %topic_id, %error, "failed to delete files of deleted topic, will retry");
                has_failed = true;
            } else {
                has_failed |= !node.propose_or_log(&MetadataCommand::ReplicaDataDeleted { broker_id, topic_id }).await;
            }
        }
        if has_failed {
            sleep_until(back_off.next()).await;
        } else if reconciled.changed().await.is_err() {
            return;
        }
    }
}
