//! Decides whether this broker may write to the object store.
//!
//! A copy of a cluster has the ID of its original, and would delete the objects that it does not know. So a broker only
//! reads after its start, until it hears a broker that writes, or has seen that nobody renews the cluster's heartbeat.

use std::future::pending;
use std::time::Duration;

use tokio::time::sleep;

use super::heartbeat;
use super::save::note_fault;
use crate::cold::Access;
use crate::replicas::Node;

/// The pause after the store has failed.
const RETRY: Duration = Duration::from_secs(1);

/// How often this broker checks whether another one writes.
const PEER_INTERVAL: Duration = Duration::from_millis(100);

/// Fewer renewals prove no other cluster: a broker that has just stopped may have written once more.
const RENEWALS_OF_ANOTHER: u32 = 3;

const OTHER_WRITES: &str = "another cluster with this ID writes to the object store, so this one uploads and deletes \
    nothing; if this is a copy for a drill, stop it and run tidelog cluster fork; otherwise, stop the other cluster for \
    good, and then restart a broker of this one";

/// Returns once this broker may write to the store. In a drill, it never may.
pub(super) async fn acquire(node: &Node) {
    let bucket = &node.plane.cold.bucket;
    if node.config.tier_read_only || !node.host.me().identity.fork.owns_store() {
        bucket.set_access(Access::ReadOnly);
        return pending().await;
    }
    tokio::select! {
        biased;
        () = hear_writer(node) => {}
        () = see_silence(node) => {}
    }
    note_fault(node, None);
    bucket.set_access(Access::Writable);
    node.peers().announce_store_writer();
}

async fn hear_writer(node: &Node) {
    while !node.peers().is_any_store_writer() {
        sleep(PEER_INTERVAL).await;
    }
}

/// Returns once the heartbeat has expired. Never returns after finding another cluster, or a forgotten copy would take
/// the store over during the next outage of its original.
async fn see_silence(node: &Node) {
    let mut renewals = 0;
    while renewals < RENEWALS_OF_ANOTHER {
        match heartbeat::is_renewed(node).await {
            Ok(false) => return,
            Ok(true) => renewals += 1,
            // The alert about the store reports the cause.
            Err(_) => sleep(RETRY).await,
        }
    }
    node.plane.cold.bucket.set_access(Access::ReadOnly);
    note_fault(node, Some(OTHER_WRITES.to_owned()));
    pending::<()>().await;
}
