//! Regularly exchanges the marks by which brokers recognize an older copy of a data directory.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::Node;

/// A copy is recognized once its broker has advanced its mark, and another has stored that: after two intervals.
const INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the node stops, and exchanges the marks a last time then.
pub(crate) async fn run(node: Arc<Node>) {
    let mut stopping = node.scope.stopping();
    let mut is_last = false;
    loop {
        if let Err(error) = node.peers().exchange_marks(is_last).await {
            tracing::warn!(%error, "failed to save the directory marks");
        }
        if is_last {
            return;
        }
        is_last = timeout(INTERVAL, stopping.wait_for(|stopping| *stopping)).await.is_ok();
    }
}
