//! Saves the outages of the object store in a file. Queues count them as lost time, and must still know them after a
//! restart, because operators often restart a broker during an outage.

use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut as _;
use tidelog_log::small_file::{self, SmallFileKind};
use tidelog_raft::blocking;
use tokio::time::Instant;

use crate::replicas::Node;

const FILE: &str = "store-outages";

/// The stored end of an ongoing outage.
const OPEN_END_MS: i64 = i64::MAX;

/// Loads the outages from before this start. One that had not ended lasts until the next successful check.
pub(crate) async fn load(node: &Node) {
    let environment = Arc::clone(node.host.environment());
    let path = node.host.path().join(FILE);
    let read = move || small_file::read(environment.as_ref(), &path, SmallFileKind::StoreOutages);
    let payload = match blocking(read).await {
        Ok(Ok(Some(payload))) => payload,
        Ok(Err(error)) => return tracing::warn!(%error, "failed to read the earlier outages of the object store"),
        Ok(Ok(None)) | Err(_) => return,
    };

    let now = Instant::now();
    let now_ms = node.plane.now_ms();
    let instant = |ms: i64| now.checked_sub(Duration::from_millis(now_ms.saturating_sub(ms).max(0).unsigned_abs()));
    let (times, _) = payload.as_chunks::<{ size_of::<i64>() }>();
    for period in times.as_chunks::<2>().0 {
        let [start_ms, end_ms] = period.map(i64::from_le_bytes);
        if let (Some(start), Some(end)) = (instant(start_ms), instant(end_ms)) {
            node.outage_history.inherit_store(start..end, end_ms == OPEN_END_MS);
        }
    }
}

/// Notes the result of a check, and saves the start or the end of an outage.
pub(super) async fn note(node: &Node, is_down: bool) {
    let now = Instant::now();
    let is_down = is_down || node.outage_history.failing_read(now).is_some();
    // Without objects, no record waits for the store.
    let is_down = is_down && node.metadata.state().borrow().tier().store_id.is_some();
    let was_down = node.outage_history.is_store_down();
    node.outage_history.note_store(is_down, now);
    if is_down == was_down {
        return;
    }

    let now_ms = node.plane.now_ms();
    let ms = |instant: Instant| now_ms.saturating_sub(i64::try_from((now - instant).as_millis()).unwrap_or(0));
    let mut payload = Vec::new();
    for period in node.outage_history.of_store(false, now).into_iter().filter(|period| !period.is_empty()) {
        payload.put_i64_le(ms(period.start));
        payload.put_i64_le(if is_down && period.end == now { OPEN_END_MS } else { ms(period.end) });
    }

    let environment = Arc::clone(node.host.environment());
    let path = node.host.path().join(FILE);
    let write = move || small_file::write(environment.as_ref(), &path, SmallFileKind::StoreOutages, &payload);
    if let Err(error) = blocking(write).await.flatten() {
        tracing::warn!(%error, "failed to save the outages of the object store");
    }
}
