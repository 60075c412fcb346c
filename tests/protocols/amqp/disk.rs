//! Simulates a disk with little free space on broker 1.

use std::time::Duration;

use tidelog_broker::data_plane::DiskShortage;

use super::cluster::Cluster;

pub(super) async fn with_full_disk<T>(cluster: &Cluster, work: impl Future<Output = T>) -> T {
    with_disk_shortage(cluster, DiskShortage { free_bytes: 0, reserve_bytes: 1 }, work).await
}

pub(super) async fn with_disk_shortage<T>(
    cluster: &Cluster,
    shortage: DiskShortage,
    work: impl Future<Output = T>,
) -> T {
    with_disk_state(|| cluster.broker(1).node().plane.set_disk_shortage(Some(shortage)), work).await
}

/// Runs `work`, and repeats `set_state` meanwhile, because each measurement of the real disk overwrites that state.
pub(super) async fn with_disk_state<T>(set_state: impl Fn(), work: impl Future<Output = T>) -> T {
    let repeat = async {
        loop {
            set_state();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        biased;
        never = repeat => never,
        result = work => result,
    }
}
