//! Watches free disk space. The broker rejects records while less is free than `disk_reserve_bytes` and the room
//! that compaction needs.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidelog_broker::data_plane::{DataPlane, DiskShortage};
use tidelog_log::environment::Environment;
use tokio::time::sleep;

/// Interval between two checks. Any sensible reserve is much larger than the data written in one interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// The interval while less than four times the required space is free. Fast producers must not overrun a small reserve.
const CLOSE_INTERVAL: Duration = Duration::from_millis(100);

/// After the disk was full, the broker accepts records again once `reserve + reserve / MARGIN_SHARE` bytes are free.
const MARGIN_SHARE: u64 = 16;

/// Measures the free space on the data directory's file system, and stores the result in the data plane.
pub(crate) async fn check(environment: &Arc<dyn Environment>, plane: &DataPlane) {
    let (environment, dir) = (Arc::clone(environment), plane.config.data_dir.clone());
    // The measurement is usually instant, but blocks if the disk hangs.
    let measure = move || io::Result::Ok((environment.total_bytes(&dir)?, environment.free_bytes(&dir)?));
    match plane.blocking.run(measure).await {
        Some(Ok((total_bytes, free_bytes))) => {
            plane.metrics.set_disk(total_bytes, free_bytes);
            let shortage = DiskShortage { free_bytes, reserve_bytes: plane.config.disk_reserve_bytes };
            let was_full = plane.disk_shortage().is_some();
            let is_full = is_full(was_full, free_bytes, plane.free_bytes_min());
            match (was_full, is_full) {
                (false, true) => tracing::error!("disk full, rejecting records: {shortage}"),
                (true, false) => tracing::info!(free_bytes, "disk space recovered, accepting records"),
                (false, false) | (true, true) => {}
            }
            plane.set_disk_shortage(is_full.then_some(shortage));
        }
        Some(Err(error)) => {
            tracing::error!(%error, dir = %plane.config.data_dir.display(), "failed to read free disk space");
        }
        None => {}
    }
}

/// Measures free space periodically until the data plane is dropped.
pub(crate) async fn watch(environment: Arc<dyn Environment>, plane: Weak<DataPlane>) {
    loop {
        let Some(plane) = plane.upgrade() else { return };
        check(&environment, &plane).await;
        let is_close = plane.metrics.disk().is_some_and(|(free_bytes, _)| free_bytes / 4 < plane.free_bytes_min());
        drop(plane);
        sleep(if is_close { CLOSE_INTERVAL } else { INTERVAL }).await;
    }
}

/// Decides whether the disk counts as full, with hysteresis.
fn is_full(was_full: bool, free_bytes: u64, reserve_bytes: u64) -> bool {
    let enough = if was_full { reserve_bytes.saturating_add(reserve_bytes / MARGIN_SHARE) } else { reserve_bytes };
    free_bytes < enough
}

#[cfg(test)]
mod tests {
    use tidelog_broker::config::BrokerConfig;
    use tidelog_log::environment::RealEnvironment;

    use super::*;
    use crate::testing::server::{config, data_plane};

    #[test]
    fn records_are_accepted_again_only_above_a_margin() {
        assert!(!is_full(false, 1600, 1600));
        assert!(is_full(false, 1599, 1600));
        assert!(is_full(true, 1699, 1600));
        assert!(!is_full(true, 1700, 1600));
        assert!(!is_full(true, 0, 0));
    }

    #[tokio::test]
    async fn reserve_above_free_space_rejects_records_and_no_reserve_accepts_them() {
        let environment: Arc<dyn Environment> = Arc::new(RealEnvironment::new());
        let checked = async |disk_reserve_bytes, before| {
            let plane = data_plane(BrokerConfig { disk_reserve_bytes, data_dir: std::env::temp_dir(), ..config() });
            plane.set_disk_shortage(before);
            check(&environment, &plane).await;
            plane.disk_shortage()
        };
        let shortage = checked(u64::MAX, None).await;
        assert!(shortage.is_some_and(|shortage| shortage.reserve_bytes == u64::MAX));
        assert_eq!(checked(0, shortage).await, None);
    }
}
