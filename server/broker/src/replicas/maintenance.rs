//! Periodic work: checkpoints, rebuilds, clean-up, and detection of stalled disks. None of them waits for another.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidelog_log::environment::release_with_silent_syncfs;
use tidelog_raft::ReplicatedLog as _;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};

use super::open_partition::OpenPartition;
use super::{Node, clean_up, disk_budget, old_replicas, status};
use crate::removal::Removal;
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
    let checkpoints = async {
        let mut ticks = ticks();
        loop {
            ticks.tick().await;
            node.host.tick();
            count_removals(&node);
            if let Some(conflict) = node.metadata.conflict() {
                node.supervisor().fail(conflict);
            }
        }
    };
    let rebuilds = async {
        let mut ticks = ticks();
        loop {
            ticks.tick().await;
            replace_lost(&node).await;
        }
    };
    tokio::join!(checkpoints, rebuilds, clean_up::run(&node), disk_budget::run(&node), old_replicas::run(&node));
}

/// Moves what replication has counted to the broker's counters of removals.
fn count_removals(node: &Node) {
    let metrics = node.peers().metrics();
    for (removal, counter) in [
        (Removal::Truncated, &metrics.truncated_records),
        (Removal::TornWrite, &metrics.torn_writes),
        (Removal::ReplicaOutdated, &metrics.logs_replaced),
    ] {
        node.plane.metrics.removed(removal, counter.inner().swap(0, Ordering::Relaxed));
    }
}

/// Returns a timer that ticks every [`TICK`], and does not catch up after a delay.
pub(super) fn ticks() -> Interval {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Starts to rebuild damaged replicas: this broker's own, and those that its followers have reported.
async fn replace_lost(node: &Node) {
    if status::waiting(node).iter().any(|partition| partition.group.is_lost()) {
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
pub fn stalled_for(node: &Node) -> Option<Duration> {
    let open = status::waiting(node);
    let is_led = |open: &OpenPartition| open.group.leadership().borrow().is_serving;
    let led = open.iter().filter_map(|open| open.group.stalled_for().filter(|_| is_led(open)));
    let metadata = node.metadata.stalled_for().filter(|_| node.metadata.leadership().borrow().is_serving);
    led.chain(metadata).max()
}
