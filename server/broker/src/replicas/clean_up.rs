//! Retention, compaction, and the limit on the state of idempotent producers. Each has a loop of its own, because a
//! compaction can take hours, and a partition without a quorum commits nothing.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tidelog_log::{LogConfig, LogIdentity};
use tidelog_raft::metadata::TopicSettings;
use tidelog_raft::{CleanUpError, Hold, ReplicatedLog as _, RunningTime};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::open_partition::OpenPartition;
use super::{Node, disks, maintenance};
use crate::removal::Removal;

/// How many partitions are visited at the same time, so that one that waits for its quorum does not delay the others.
const VISITS_MAX: usize = 16;

/// How long a visit may wait for a partition. The next run tries again.
const VISIT_TIMEOUT: Duration = Duration::from_secs(15);

/// A run lets other tasks in after this many partitions, as a visit with nothing to do never waits.
const YIELD_EVERY: usize = 64;

/// On a disk that is nearly full, this share of uncompacted bytes starts a round. There may be no room to reach
/// `min_cleanable_dirty_ratio`.
const DIRTY_RATIO_ON_LOW_DISK: f64 = 0.01;

/// Compaction leaves a quarter of `disk_reserve_bytes` alone. It may use the rest, because it is what frees a full disk.
const RESERVE_KEPT_DIVISOR: u64 = 4;

/// Cleans up all replicas regularly. Never returns.
pub(super) async fn run(node: &Node) {
    tokio::join!(
        regularly(node, || apply_retention(node)),
        regularly(node, || compact(node)),
        regularly(node, || async { node.plane.set_compacted_segment_bytes(largest_compacted_segment(node)) }),
        regularly(node, || trim_producers(node)),
    );
}

/// Calls `work` again and again, and pauses for `cleanup_interval_ms` before each call.
async fn regularly<F: Future<Output = ()>>(node: &Node, work: impl Fn() -> F) {
    let mut ticks = maintenance::ticks();
    let mut ended_at = Instant::now();
    loop {
        ticks.tick().await;
        if ended_at.elapsed() >= node.config.cleanup_interval {
            work().await;
            ended_at = Instant::now();
        }
    }
}

/// The rule and the time by which a replica deletes records. A majority of the brokers stands behind both.
struct RetentionDecision {
    settings: Arc<TopicSettings>,
    now: RunningTime,
}

impl RetentionDecision {
    /// Returns `None` if the replica must keep its records: something is unconfirmed, or its log has outdated configs.
    fn of(node: &Node, partition: &OpenPartition) -> Option<Self> {
        let now = node.clock().running()?;
        let defaults = node.defaults();
        let metadata = node.metadata.state().borrow().clone();
        let topic = metadata.topic(partition.group.identity().topic_id)?;
        let settings = partition.hosted.settings();
        let is_current = defaults.follows(&metadata) && *settings == defaults.settings(&topic.configs);
        (defaults.is_confirmed && is_current).then_some(Self { settings, now })
    }
}

/// Returns `config` with ages that are longer by the time that the cluster has lost within them. The log compares them
/// with the clock.
pub(crate) fn by_the_clock(config: &LogConfig, now: &RunningTime) -> LogConfig {
    LogConfig {
        retention_ms: config.retention_ms.map(|ms| now.extended_ms(ms)),
        delete_retention_ms: now.extended_ms(config.delete_retention_ms),
        min_compaction_lag_ms: now.extended_ms(config.min_compaction_lag_ms),
        ..config.clone()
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

async fn retain(node: &Node, partition: Arc<OpenPartition>) {
    let engine = LogConfig::default();
    let (config, now) = match RetentionDecision::of(node, &partition) {
        Some(decision) => (decision.settings.log_config(&engine), Some(decision.now)),
        // This still frees the segments below a log start that is committed already.
        None => (LogConfig { retention_ms: None, retention_bytes: None, ..engine }, None),
    };
    let mut hold = Hold::default();
    for feature in &node.features {
        let Some(held) = feature.hold(node, &partition.group, &config, now.as_ref()) else { continue };
        let Hold { offset, index } = held.await;
        hold.offset = hold.offset.into_iter().chain(offset).min();
        hold.index = hold.index.into_iter().chain(index).min();
    }
    let (config, now_ms) = match &now {
        Some(now) => (by_the_clock(&config, now), now.now_ms()),
        None => (config, node.clock().now_ms()),
    };
    note_outcome(node, &partition, partition.group.apply_retention(&config, now_ms, hold).await);
}

async fn apply_retention(node: &Node) {
    visit_all(node, "retention", |partition| retain(node, partition)).await;
    // Both steps are repeated by the next run if they time out.
    for feature in &node.features {
        if let Some(work) = feature.maintain(node) {
            drop(timeout(VISIT_TIMEOUT, work).await);
        }
    }
    if let Ok(Err(error)) = timeout(VISIT_TIMEOUT, node.metadata.release_segments()).await {
        tracing::warn!(%error, "failed to delete old metadata segments, will retry");
    }
}

/// Compacts one partition at a time, which bounds the memory and the disk bandwidth that compaction takes.
async fn compact(node: &Node) {
    // Weak references, so that a long run keeps no deleted partition open.
    let open: Vec<_> = node.partitions().values().map(Arc::downgrade).collect();
    for (number, partition) in open.into_iter().enumerate() {
        if let Some(partition) = partition.upgrade().filter(|open| open.group.reader().may_need_compaction())
            && let Some(RetentionDecision { settings, now }) = RetentionDecision::of(node, &partition)
        {
            compact_one(node, &partition, &settings, &now).await;
        }
        if number % YIELD_EVERY == 0 {
            yield_now().await;
        }
    }
}

/// Returns the size of the largest segment that compaction may have to rewrite.
fn largest_compacted_segment(node: &Node) -> u64 {
    let open = open_partitions(node);
    let compacted = open.iter().filter(|open| open.hosted.settings().cleanup_policy.compacts());
    compacted.flat_map(|open| open.group.reader().segments()).map(|segment| segment.log_bytes).max().unwrap_or(0)
}

async fn compact_one(node: &Node, partition: &OpenPartition, settings: &TopicSettings, now: &RunningTime) {
    let mut config = by_the_clock(&settings.log_config(&LogConfig::default()), now);
    let is_tight = |(free_bytes, _): (u64, u64)| free_bytes / 2 < node.plane.free_bytes_min();
    if disks::is_low(node, node.config.node_id) || node.plane.metrics.disk().is_some_and(is_tight) {
        config.min_cleanable_dirty_ratio = config.min_cleanable_dirty_ratio.min(DIRTY_RATIO_ON_LOW_DISK);
    }
    let group = &partition.group;
    let limits = settings.produce_limits(0).decode;
    let kept_from = node.features.iter().filter_map(|it| it.uncompacted_from(node, group)).min();
    let free_bytes_min = node.config.disk_reserve_bytes / RESERVE_KEPT_DIVISOR;
    let outcome = group.compact_leaving(free_bytes_min, kept_from, &config, now.now_ms(), limits).await;
    // A stopped replica has an alert of its own.
    let is_reported = |error: &&CleanUpError| matches!(error, CleanUpError::Compaction(_)) || !group.has_stopped();
    *partition.compaction_fault.lock() = outcome.as_ref().err().filter(is_reported).map(ToString::to_string);
    note_outcome(node, partition, outcome);
}

/// Returns the partitions whose last round of compaction has failed, each with the cause.
pub(super) fn compaction_faults(node: &Node) -> Vec<(LogIdentity, String)> {
    let open = node.partitions();
    // Retention may have deleted what could not be compacted.
    let due =
        open.iter().filter(|(_, it)| it.compaction_fault.lock().is_some() && it.group.reader().may_need_compaction());
    due.filter_map(|(identity, it)| Some((*identity, it.compaction_fault.lock().clone()?))).collect()
}

/// Updates the metrics of freed space, and logs a failure. Space may be counted one run late, because deletion can
/// continue after a run has ended.
fn note_outcome(node: &Node, partition: &OpenPartition, outcome: Result<(), CleanUpError>) {
    let (segments, bytes) = partition.group.reader().take_freed();
    node.plane.metrics.cleaned(segments, bytes);
    let removed = partition.group.take_removed();
    node.plane.metrics.removed(Removal::RetentionTime, removed.by_age);
    node.plane.metrics.removed(Removal::RetentionSize, removed.by_size);
    node.plane.metrics.removed(Removal::DeleteRecords, removed.on_request);
    node.plane.metrics.removed(Removal::SourceDeleted, removed.by_source);
    node.plane.metrics.removed(Removal::Compaction, removed.by_compaction);
    node.plane.metrics.removed(Removal::ProducerTrimmed, removed.producers);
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
async fn trim_producers(node: &Node) {
    let Some(now) = node.clock().confirmed() else { return };
    let counts = open_partitions(node).iter().map(|partition| partition.group.producer_count()).collect();
    let (kept, evicted) =
        (fair_share(counts, node.config.producer_states_max), &node.plane.metrics.producer_states_evicted);
    let evicted_before = evicted.get();
    visit_all(node, "expiry of producers", |partition| async move {
        match partition.group.trim_producers(kept, now.ms()).await {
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
