//! Tells replication how much of the disk it may use. Followers stop short of a full disk, which could delete nothing.

use std::sync::Arc;
use std::time::Duration;

use tidelog_raft::{adjust_ballast, blocking};
use tokio::time::sleep;

use super::{Node, disks};

const INTERVAL: Duration = Duration::from_millis(500);

/// Followers leave half of `disk_reserve_bytes` free, but no more than this.
const HEADROOM_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// Measures the disk regularly. Never returns.
pub(super) async fn run(node: &Node) {
    let reserve_bytes = node.config.disk_reserve_bytes;
    let headroom_bytes = HEADROOM_BYTES_MAX.min(reserve_bytes / 2);
    loop {
        let environment = Arc::clone(node.host.environment());
        let dir = node.host.path().to_owned();
        // The check of the reserve logs a failed measurement.
        if let Ok(Ok(free_bytes)) = blocking(move || adjust_ballast(environment.as_ref(), &dir, reserve_bytes)).await {
            node.peers().set_full(node.plane.disk_shortage().is_some());
            node.peers().set_low(free_bytes / 2 < reserve_bytes);
            node.peers().set_filling(disks::is_filling(node));
            node.peers()
                .set_space_budget(free_bytes.saturating_sub(headroom_bytes + node.plane.compaction_room_bytes()));
        }
        sleep(INTERVAL).await;
    }
}
