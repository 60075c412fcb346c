//! Keeps the cluster's clock and the lost time current, and reports wrong wall clocks.

use std::sync::Arc;
use std::time::Duration;

use tidelog_raft::tasks::{TaskKind, spawn};
use tidelog_raft::{ClockDoubt, ReplicatedLog as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::replicas::Node;

/// A smaller difference between clocks raises no alert. Clocks without NTP drift by seconds a day.
pub(crate) const DEVIATION_MAX_MS: u64 = 60_000;

/// The interval between two comparisons, which is that of heartbeats.
const INTERVAL: Duration = Duration::from_millis(250);

/// How long a starting broker waits for clocks that agree, before it opens its partitions and stamps records.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the lost time is stored while it does not change. After a crash, up to this much more time is lost.
const STORE_INTERVAL: Duration = Duration::from_secs(5);

/// Compares the clocks of all brokers from now on. The result becomes `true` once this run has stored the lost time.
pub(crate) async fn start(node: &Arc<Node>) -> watch::Receiver<bool> {
    let deadline = Instant::now() + START_TIMEOUT;
    compare(node);
    while node.clock().doubt().is_some() && Instant::now() < deadline {
        sleep(INTERVAL / 10).await;
        compare(node);
    }
    let held = Arc::clone(node);
    spawn(TaskKind::Background(&node.scope), "compare clocks", async move {
        loop {
            sleep(INTERVAL).await;
            compare(&held);
        }
    });
    let (stored, is_stored) = watch::channel(false);
    // This task ends by itself, so that no write follows the shutdown.
    spawn(TaskKind::Draining(&node.scope), "store lost time", store_lost_time(Arc::clone(node), stored));
    is_stored
}

/// Keeps the stored lost time current, until the node stops. A slow disk must not delay the comparisons.
async fn store_lost_time(node: Arc<Node>, stored: watch::Sender<bool>) {
    let mut stopping = node.scope.stopping();
    let mut jumps = node.clock().jumps();
    let mut stored_digest = None;
    let mut stored_at = Instant::now();
    let mut has_failed = false;
    loop {
        let is_last = *stopping.borrow();
        let digest = node.clock().lost_time_digest();
        if is_last || digest != stored_digest || stored_at.elapsed() >= STORE_INTERVAL {
            let outcome = node.host.store_lost_time().await;
            if !has_failed && let Err(error) = &outcome {
                tracing::warn!(%error, "failed to store the lost time, will retry");
            }
            has_failed = outcome.is_err();
            // Until the time is confirmed, there is no digest, and nothing is written.
            if !has_failed && digest.is_some() {
                stored.send_replace(true);
            }
            stored_digest = digest;
            stored_at = Instant::now();
        }
        if is_last {
            return;
        }
        tokio::select! {
            () = sleep(INTERVAL) => {}
            _ = jumps.changed() => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }
}

fn compare(node: &Node) {
    let metadata = node.metadata.state().borrow().clone();
    let now = Instant::now();
    let down = metadata.brokers().map(|(id, _)| id).filter(|id| node.peers().is_unreachable(*id));
    node.outage_history.note_running(now);
    node.peers().set_store_down(node.outage_history.is_store_unreadable(now));
    if node.peers().is_any_store_down() {
        node.outage_history.note_other_store_down(now);
    }
    node.outage_history.note_down(down.collect::<Vec<_>>(), now);
    if *node.joined.borrow() {
        node.peers().compare_clocks(&metadata);
    } else {
        node.peers().compare_clocks_while_starting(&metadata);
    }
}

/// Returns how many milliseconds this broker's clock is ahead of the cluster's time; negative if it is behind. `None` if
/// the difference is tolerable, or the time is uncertain.
pub fn deviation_ms(node: &Node) -> Option<i64> {
    Some(node.clock().local_deviation_ms()).filter(|ahead_ms| ahead_ms.unsigned_abs() > DEVIATION_MAX_MS)
}

/// Describes what is wrong with the clocks now, if anything. It makes the cluster unhealthy.
pub fn problem(node: &Node) -> Option<String> {
    let problem = match node.clock().doubt() {
        Some(ClockDoubt::Disagreement { by_ms }) if by_ms > DEVIATION_MAX_MS => format!(
            "the clocks of the reachable brokers differ by {} s: the one nearest to the last agreed time counts",
            by_ms / 1000
        ),
        _ => {
            let ahead_ms = deviation_ms(node)?;
            let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
            format!(
                "the clock is {} s {side} the clocks of most brokers: other brokers lead the partitions until the \
                 clock is correct",
                ahead_ms.unsigned_abs() / 1000
            )
        }
    };
    Some(format!("{problem}; check the time synchronization"))
}

/// Describes a recent jump of the cluster's time. It is only a warning, because a suspend looks the same.
pub fn jump(node: &Node) -> Option<String> {
    let Some(ClockDoubt::Jump { by_ms }) = node.clock().doubt() else { return None };
    (by_ms.unsigned_abs() > DEVIATION_MAX_MS).then(|| {
        format!(
            "the time has jumped by {} s: delays and schedules follow the new time, and no record has aged by the \
             jump; unless the machines were suspended, check the time synchronization",
            by_ms / 1000
        )
    })
}

/// Returns the warnings for the health check: a jump, and partitions that a wrong clock has marked.
pub(crate) fn warnings(node: &Node) -> impl Iterator<Item = String> {
    let now_ms = node.clock().now_ms();
    let ahead = node.partitions().values().filter(|open| open.group.reader().is_ahead(now_ms)).count();
    let ahead = (ahead > 0).then(|| {
        format!(
            "a clock was ahead when {ahead} partitions on broker {} were written: until that time is reached, a \
             restart starts the age of their records again; set retention_bytes to limit their size",
            node.config.node_id
        )
    });
    jump(node).into_iter().chain(ahead)
}
