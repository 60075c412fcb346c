//! Retention, compaction, and the limit on the state of idempotent producers. Each has a loop of its own, because a
//! compaction can take hours, and a partition without a quorum commits nothing.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tidelog_log::LogConfig;
use tidelog_raft::metadata::ClusterVersion;
use tidelog_raft::{CleanUpError, Hold, ReplicatedLog as _};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::open_partition::OpenPartition;
use super::{Node, maintenance};
use crate::clock::now_ms;
use crate::replicas::clock_skew::{self, DeletionClock};

/// How many partitions are visited at the same time, so that one that waits for its quorum does not delay the others.
const VISITS_MAX: usize = 16;

/// How long a visit may wait for a partition. The next run tries again.
const VISIT_TIMEOUT: Duration = Duration::from_secs(15);

/// A run lets other tasks in after this many partitions, as a visit with nothing to do never waits.
const YIELD_EVERY: usize = 64;

/// Cleans up all replicas regularly. Never returns.
pub(super) async fn run(node: &Node) {
    let time_ms = watch::Sender::new(0);
    let keep_time = async {
        let (mut ticks, mut clock) = (maintenance::ticks(), DeletionClock::default());
        loop {
            ticks.tick().await;
            time_ms.send_replace(clock.read(now_ms(), clock_skew::deviation_ms(node), Instant::now()));
        }
    };
    tokio::join!(
        keep_time,
        regularly(node, &time_ms, |now_ms| apply_retention(node, now_ms)),
        regularly(node, &time_ms, |_| compact(node, &time_ms)),
        regularly(node, &time_ms, |now_ms| trim_producers(node, now_ms)),
    );
}

/// Calls `work` with a fresh reading of the deletion clock, and pauses for `cleanup_interval_ms` before each call.
async fn regularly<F: Future<Output = ()>>(node: &Node, time_ms: &watch::Sender<i64>, work: impl Fn(i64) -> F) {
    let (mut time_ms, mut ended_at) = (time_ms.subscribe(), Instant::now());
    while time_ms.changed().await.is_ok() {
        if ended_at.elapsed() >= node.config.cleanup_interval {
            let now_ms = *time_ms.borrow_and_update();
            work(now_ms).await;
            ended_at = Instant::now();
            time_ms.mark_unchanged();
        }
    }
}

fn open_partitions(node: &Node) -> Vec<Arc<OpenPartition>> {
    node.partitions().values().cloned().collect()
}

/// Calls `visit` for each open replica. `what` names the work in the log.
async fn visit_all<F: Future<Output = ()>>(node: &Node, what: &str, visit: impl Fn(Arc<OpenPartition>) -> F) {
    let visit = &visit;
    let visits = stream::iter(open_partitions(node).into_iter().enumerate());
    visits
        .for_each_concurrent(VISITS_MAX, |(number, partition)| async move {
            let identity = partition.group.identity();
            if timeout(VISIT_TIMEOUT, visit(partition)).await.is_err() {
                node.plane.metrics.cleanups_failed.inc();
                tracing::warn!(partition = %identity, "{what} timed out, will retry");
            }
            if number % (YIELD_EVERY / VISITS_MAX) == 0 {
                yield_now().await;
            }
        })
        .await;
}

async fn apply_retention(node: &Node, now_ms: i64) {
    visit_all(node, "retention", |partition| async move {
        let config = partition.hosted.settings().log_config(&LogConfig::default());
        let mut hold = Hold::default();
        for feature in node.features {
            let Some(held) = feature.hold(node, &partition.group, &config, now_ms) else { continue };
            let Hold { offset, index } = held.await;
            hold.offset = hold.offset.into_iter().chain(offset).min();
            hold.index = hold.index.into_iter().chain(index).min();
        }
        note_outcome(node, &partition, partition.group.apply_retention(&config, now_ms, hold).await);
    })
    .await;
    // Both steps are repeated by the next run if they time out.
    for feature in node.features {
        if let Some(work) = feature.maintain(node) {
            drop(timeout(VISIT_TIMEOUT, work).await);
        }
    }
    if let Ok(Err(error)) = timeout(VISIT_TIMEOUT, node.metadata.release_segments()).await {
        tracing::warn!(%error, "failed to delete old metadata segments, will retry");
    }
}

/// Compacts one partition at a time, which bounds the memory and the disk bandwidth that compaction takes.
async fn compact(node: &Node, time_ms: &watch::Sender<i64>) {
    // Weak references, so that a long run keeps no deleted partition open.
    let open: Vec<_> = node.partitions().values().map(Arc::downgrade).collect();
    for (number, partition) in open.into_iter().enumerate() {
        if let Some(partition) = partition.upgrade().filter(|open| open.group.reader().may_need_compaction()) {
            let (settings, now_ms) = (partition.hosted.settings(), *time_ms.borrow());
            let (config, limits) = (settings.log_config(&LogConfig::default()), settings.produce_limits(0).decode);
            note_outcome(node, &partition, partition.group.compact(&config, now_ms, limits).await);
        }
        if number % YIELD_EVERY == 0 {
            yield_now().await;
        }
    }
}

/// Updates the metrics of freed space, and logs a failure. Space may be counted one run late, because deletion can
/// continue after a run has ended.
fn note_outcome(node: &Node, partition: &OpenPartition, outcome: Result<(), CleanUpError>) {
    let (segments, bytes) = partition.group.reader().take_freed();
    node.plane.metrics.cleaned(segments, bytes);
    if bytes > 0 {
        node.statuses.note(partition.group.identity());
    }
    if let Err(error) = outcome {
        node.plane.metrics.cleanups_failed.inc();
        tracing::warn!(partition = %partition.group.identity(), %error, "retention or compaction failed, will retry");
    }
}

/// Expires the producers of idle partitions, and trims the largest partitions if this broker holds more states than
/// `producer_states_max`. Only leaders trim, so that all replicas of a partition keep the same producers.
async fn trim_producers(node: &Node, now_ms: i64) {
    if node.metadata.state().borrow().cluster_version() < Some(ClusterVersion::THIRD) {
        return;
    }
    let counts = open_partitions(node).iter().map(|partition| partition.group.producer_count()).collect();
    let (kept, evicted) =
        (fair_share(counts, node.config.producer_states_max), &node.plane.metrics.producer_states_evicted);
    let evicted_before = evicted.get();
    visit_all(node, "expiry of producers", |partition| async move {
        match partition.group.trim_producers(kept, now_ms).await {
            Ok(excess) => drop(evicted.inc_by(excess as u64)),
            Err(error) => tracing::debug!(partition = %partition.group.identity(), %error, "failed to trim producers"),
        }
    })
    .await;
    if evicted.get() > evicted_before {
        let evicted = evicted.get() - evicted_before;
        tracing::warn!(evicted, kept_per_partition = kept, "producer states evicted: producer_states_max reached");
    }
}

/// Returns the highest limit for each partition with which their `counts` add up to at most `total_max`. So an
/// application that creates many producers evicts only those of the partitions that it floods.
fn fair_share(mut counts: Vec<usize>, total_max: usize) -> usize {
    counts.sort_unstable();
    let mut left = total_max;
    for (number, count) in counts.iter().enumerate() {
        let share = left / (counts.len() - number);
        if *count > share {
            return share;
        }
        left -= count;
    }
    usize::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_partitions_give_up_producers() {
        assert_eq!(fair_share(vec![], 10), usize::MAX);
        assert_eq!(fair_share(vec![0, 7, 3], 10), usize::MAX);
        assert_eq!(fair_share(vec![0, 8, 3], 10), 7);
        assert_eq!(fair_share(vec![500, 2, 0, 900, 4], 100), 47);
    }
}
