//! Transfers leadership in two cases: to a preferred leader that is back online, and away from this broker while its
//! wall clock is wrong. The clock matters because a leader uses it to set and check timestamps.

use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::ids::BrokerId;
use tidelog_raft::ReplicatedLog as _;
use tokio::time::{MissedTickBehavior, interval_at};

use super::Node;
use crate::replicas::clock_skew;

/// Periodically checks this broker's clock and disk space, and transfers leadership to the preferred leaders.
pub(crate) async fn run(node: Arc<Node>) {
    let period = node.config.leader_imbalance_check_interval;
    let mut ticks = interval_at(tokio::time::Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut clock_ticks = interval_at(tokio::time::Instant::now() + CLOCK_INTERVAL, CLOCK_INTERVAL);
    clock_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut was_wrong = false;
    loop {
        tokio::select! {
            _ = ticks.tick() => elect_preferred_leaders(&node).await,
            _ = clock_ticks.tick() => {
                was_wrong = check_clock(&node, was_wrong).await;
                check_disk_space(&node).await;
            }
        }
    }
}

/// How often this broker compares its clock with the clocks of other brokers.
const CLOCK_INTERVAL: Duration = Duration::from_secs(2);

/// Transfers this broker's leaderships away if its clock is wrong. Returns whether the clock is wrong.
async fn check_clock(node: &Node, was_wrong: bool) -> bool {
    let deviation_ms = clock_skew::deviation_ms(node);
    match deviation_ms {
        Some(ahead_ms) if !was_wrong => {
            tracing::error!(ahead_ms, "clock deviates from most brokers, transferring leadership away");
        }
        None if was_wrong => tracing::info!("clock agrees with most brokers again"),
        _ => {}
    }
    if deviation_ms.is_some() {
        node.transfer_leadership(VOTERS_MIN).await;
    }
    deviation_ms.is_some()
}

/// Transfers this broker's leaderships to brokers with disk space, while it rejects records for lack of it.
async fn check_disk_space(node: &Node) {
    if node.plane.disk_shortage().is_some() {
        node.transfer_leadership(VOTERS_MIN).await;
    }
}

/// Leadership can be transferred only in a Raft group that has a second voter to take over.
const VOTERS_MIN: usize = 2;

/// Transfers leadership to the preferred leaders, one partition at a time, as each transfer interrupts clients briefly.
async fn elect_preferred_leaders(node: &Node) {
    let (me, state) = (node.config.node_id, node.metadata.state().borrow().clone());
    let clocks_ahead_ms = node.peers().clocks_ahead_ms();
    let is_wrong = |broker: &BrokerId| {
        node.peers().is_full(*broker)
            || clocks_ahead_ms
                .get(broker)
                .is_some_and(|ahead_ms| ahead_ms.unsigned_abs() > clock_skew::DEVIATION_MAX_MS)
    };
    let mut transferred = 0_u32;
    for (identity, partition) in state.topics().flat_map(|topic| topic.partitions()) {
        let preferred = partition.replicas.first().map(|replica| replica.broker());
        let Some(preferred) =
            preferred.filter(|preferred| *preferred != me && !partition.is_moving && !is_wrong(preferred))
        else {
            continue;
        };
        let open = node.partitions().get(&identity).cloned();
        let Some(open) = open.filter(|open| open.group.leadership().borrow().is_serving) else { continue };
        match open.group.transfer_leadership(Some(preferred)).await {
            Ok(_) => transferred += 1,
            // The preferred leader is offline or lagging. The next run tries again.
            Err(error) => tracing::debug!(partition = %identity, %error, "preferred leader cannot take over yet"),
        }
    }
    if transferred > 0 {
        tracing::info!(partitions = transferred, "leadership transferred to preferred leaders");
    }
}
