//! Periodic work: checkpoints, retention, compaction, and detection of stalled disks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_log::environment::release_with_silent_syncfs;
use tidelog_log::{LogConfig, LogIdentity, SegmentInfo};
use tidelog_raft::ReplicatedLog as _;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::Node;
use super::open_partition::OpenPartition;
use crate::broker::clock_skew;
use crate::broker::clock_skew::DeletionClock;
use crate::clock::now_ms;
use crate::consumer_groups::coordinator_topic;
use crate::queues::retention;
use crate::replicas::rebuild::replace;

/// The interval between two checkpoints.
const TICK: Duration = Duration::from_secs(1);

/// How long a disk may stall before this broker transfers its leadership away. Even some healthy disks stall for a
/// second or two, which must be tolerated.
const DISK_STALL: Duration = Duration::from_secs(5);

/// Runs all periodic work that needs no task of its own.
pub(crate) async fn run(node: Arc<Node>) {
    if let Some(kernel) = release_with_silent_syncfs() {
        tracing::warn!(kernel, "syncing files one by one: syncfs does not report failed writes before Linux 5.8");
    }
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut cleaned_up, mut known, mut deletion_clock) = (Instant::now(), Known::new(), DeletionClock::default());
    loop {
        ticks.tick().await;
        node.host.tick();
        let now_ms = deletion_clock.read(now_ms(), clock_skew::deviation_ms(&node), Instant::now());
        replace_lost(&node).await;
        if cleaned_up.elapsed() >= node.config.cleanup_interval {
            clean_up(&node, &mut known, now_ms).await;
            cleaned_up = Instant::now();
        }
    }
}

/// Starts to rebuild damaged replicas: this broker's own, and those that its followers have reported.
async fn replace_lost(node: &Node) {
    if node.partitions().values().any(|partition| partition.group.is_lost()) {
        node.reconcile_again.notify_one();
    }
    for (identity, replica) in node.peers().take_lost() {
        replace(node, identity, replica).await;
    }
}

/// Moves leadership to other brokers while this broker's disk is stalled. Runs in its own task, because the other
/// periodic work may itself be stuck on the disk.
pub(crate) async fn watch_disk(node: Arc<Node>) {
    let mut was_stalled = false;
    loop {
        let is_stalled = stalled_for(&node) > Some(DISK_STALL);
        if is_stalled && !was_stalled {
            tracing::error!("disk stalled, transferring leadership away");
        }
        was_stalled = is_stalled;
        if is_stalled {
            // Transfer only groups with at least three voters. In a smaller group, the election needs this broker's
            // vote, which the stalled disk cannot store.
            node.transfer_leadership(3).await;
        }
        sleep(TICK).await;
    }
}

/// Returns how long the most delayed write has been stalled; `None` if none is. Considers the running Raft groups that
/// this broker leads, including the metadata group.
pub(crate) fn stalled_for(node: &Node) -> Option<Duration> {
    let open = node.partitions();
    let led = open.values().filter(|open| open.group.leadership().borrow().is_serving);
    let metadata = node.metadata.stalled_for().filter(|_| node.metadata.leadership().borrow().is_serving);
    led.filter_map(|open| open.group.stalled_for()).chain(metadata).max()
}

/// The segments that each partition had at the previous retention run. Used to compute how much space was freed since.
type Known = BTreeMap<LogIdentity, Vec<SegmentInfo>>;

/// Updates the metrics of freed space by comparing each partition's segments with those at the previous retention run.
/// Space is counted one run late, because deletion may continue after a run has ended.
fn count_cleaned(node: &Node, open: &[Arc<OpenPartition>], known: &mut Known) {
    let before = std::mem::take(known);
    for partition in open {
        let reader = partition.group.reader();
        let now = reader.segments();
        if let Some(before) = before.get(&reader.identity()) {
            let (segments, bytes) = let_go(before, &now);
            node.path.metrics.cleaned(segments, bytes);
        }
        known.insert(reader.identity(), now);
    }
}

/// Returns the number of deleted segments, and the bytes freed by deletion and compaction.
fn let_go(before: &[SegmentInfo], after: &[SegmentInfo]) -> (u64, u64) {
    let left = |segment: &SegmentInfo| after.iter().find(|left| left.name == segment.name).map(|left| left.log_bytes);
    let gone = before.iter().filter(|segment| left(segment).is_none()).count();
    let bytes = before.iter().map(|segment| segment.log_bytes.saturating_sub(left(segment).unwrap_or(0))).sum();
    (gone as u64, bytes)
}

/// Runs retention and compaction, partition by partition.
async fn clean_up(node: &Node, known: &mut Known, now_ms: i64) {
    let open: Vec<_> = node.partitions().values().cloned().collect();
    count_cleaned(node, &open, known);
    for partition in open {
        let settings = partition.hosted.settings();
        let limits = settings.produce_limits(0).decode;
        let config = settings.log_config(&LogConfig::default());
        let hold = retention::hold(node, &partition.group, &config, now_ms).await;
        if let Err(error) = partition.group.clean_up(&config, now_ms, limits, hold).await {
            node.path.metrics.cleanups_failed.inc();
            tracing::warn!(partition = ?partition.group, %error, "retention or compaction failed, will retry");
        }
    }
    coordinator_topic::grow(node).await;
    if let Err(error) = node.metadata.release_segments().await {
        tracing::warn!(%error, "failed to delete old metadata segments, will retry");
    }
}
