//! Keeps a fork of the cluster from writing to the object store while its original may need the objects.

use std::time::Duration;

use tokio::time::sleep;

use super::heartbeat;
use crate::replicas::Node;

/// The pause after the original was found running, or the store has failed.
const RETRY: Duration = Duration::from_secs(5);

/// Returns once this broker may write to the store. In the original cluster, it may from the start, and in a drill never.
pub(super) async fn await_ownership(node: &Node) {
    let bucket = &node.plane.cold.bucket;
    if !node.host.me().identity.fork.owns_store() {
        return std::future::pending().await;
    }
    while !bucket.is_writable() {
        match heartbeat::await_end_of_original(node).await {
            Ok(()) => {
                tracing::info!("the original cluster is silent, so this fork takes the object store over");
                bucket.allow_writes(true);
            }
            Err(error) => {
                super::save::note_fault(node, Some(error.message));
                sleep(RETRY).await;
            }
        }
    }
}
