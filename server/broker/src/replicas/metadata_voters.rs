//! Membership of Raft groups. All registered brokers are members of the metadata group, and an odd number of them are
//! voters. The group of a partition follows its assignment in the metadata. Each group's leader makes the membership
//! changes, one at a time.

use std::sync::Arc;
use std::time::Duration;

use tidelog_raft::metadata::{MetadataCommand, Partition};
use tidelog_raft::{Reconfiguration, ReplicaId, ReplicatedLog as _};
use tokio::time::{sleep, timeout};

use super::Node;
use super::open_partition::OpenPartition;

/// Delay before the next membership change, or before a retry.
const STEP: Duration = Duration::from_millis(100);

/// Timeout of one round of membership changes, so that a Raft group without a quorum cannot block the others forever.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// How often group membership is checked when no metadata or leader change triggers a check.
const LOOK: Duration = Duration::from_secs(2);

/// Maximum number of partitions whose replicas a broker moves concurrently. Each move copies a whole log.
const MOVES_MAX: usize = 4;

/// Keeps the membership of the Raft groups that this broker leads in line with the cluster metadata.
pub(crate) async fn follow(node: Arc<Node>) {
    let (mut state, mut leadership) = (node.metadata.state(), node.metadata.leadership());
    let mut spread_over = 0;
    loop {
        state.borrow_and_update();
        leadership.borrow_and_update();
        drop(timeout(STEP_TIMEOUT, spread_internal(&node, &mut spread_over)).await);
        // A membership change may wait for a quorum forever. Cancelling it is safe, because the next attempt resumes
        // from the group's current membership.
        let pause = timeout(STEP_TIMEOUT, step(&node)).await.unwrap_or(STEP);
        tokio::select! {
            changed = state.changed() => if changed.is_err() { break },
            changed = leadership.changed() => if changed.is_err() { break },
            () = sleep(pause) => {}
        }
    }
}

/// Advances every group that needs a change, and returns the delay before the next call.
async fn step(node: &Node) -> Duration {
    let is_changing = match node.metadata.follow_brokers().await {
        Ok(members) => members == Reconfiguration::InProgress,
        Err(error) => {
            tracing::debug!(%error, "failed to change members of the metadata group, will retry");
            true
        }
    };
    // On a single broker every topic waits for more replicas, and none can get one.
    if node.metadata.state().borrow().brokers().len() > 1 {
        add_wanted_replicas(node).await;
    }
    if move_partitions(node).await | is_changing { STEP } else { LOOK }
}

/// Adds missing replicas to topics once there are enough brokers. Only the metadata leader does so.
async fn add_wanted_replicas(node: &Node) {
    if !node.metadata.leadership().borrow().is_serving {
        return;
    }
    let state = node.metadata.state().borrow().clone();
    for (identity, assignment) in state.wanted_replicas(|broker| node.is_up(broker)) {
        let (topic_id, partition) = (identity.topic_id, identity.partition);
        let added = MetadataCommand::AssignReplicas { topic_id, partition, assignment };
        match node.metadata.propose(&added).await {
            Ok(_) => tracing::info!(partition = %identity, "replicas added, as enough brokers have joined"),
            Err(error) => return tracing::debug!(partition = %identity, %error, "failed to add replicas, will retry"),
        }
    }
}

/// Spreads the partitions of internal topics when a rack has joined. `spread_over` is the number of racks for which that
/// is done. It is done only once, so that it does not undo the moves of an operator who empties a broker.
async fn spread_internal(node: &Node, spread_over: &mut usize) {
    let state = node.metadata.state().borrow().clone();
    let rack_count = state.racks().len();
    if rack_count == *spread_over || !*node.registered.borrow() || state.has_moves() {
        return;
    }
    let moves = state.spread_internal_over_racks();
    if moves.is_empty() {
        *spread_over = rack_count;
    }
    if !node.metadata.leadership().borrow().is_serving || !state.brokers().all(|(id, _)| node.is_up(id)) {
        return;
    }
    for (identity, assignment) in moves {
        let command =
            MetadataCommand::AssignReplicas { topic_id: identity.topic_id, partition: identity.partition, assignment };
        if !node.propose_or_log(&command).await {
            return;
        }
        tracing::info!(partition = %identity, "replica of an internal topic moves to another rack");
    }
}

/// Advances the replica moves of up to `MOVES_MAX` partitions that this broker leads. Returns whether any moves remain.
async fn move_partitions(node: &Node) -> bool {
    if !node.metadata.state().borrow().has_moves() {
        return false;
    }
    let moving: Vec<(Arc<OpenPartition>, Partition)> = {
        let state = node.metadata.state().borrow().clone();
        let open = node.partitions();
        let partitions = state.unsettled_topics().flat_map(|topic| topic.partitions());
        let moving = partitions.filter(|(_, partition)| partition.is_moving && !partition.awaits_removal());
        let here =
            moving.filter_map(|(identity, partition)| Some((Arc::clone(open.get(&identity)?), partition.clone())));
        here.collect()
    };
    let mut led: Vec<_> = moving.iter().filter(|(open, _)| open.group.leadership().borrow().is_serving).collect();
    // Put moves of damaged logs, and those to offline brokers, last. They must not take all `MOVES_MAX` slots.
    let is_there = |replica: ReplicaId| node.is_up(replica.broker());
    led.sort_by_key(|(open, partition)| open.is_damaged_for_good() || !partition.wanted_joining().all(is_there));
    for (open, partition) in led.into_iter().take(MOVES_MAX) {
        let identity = open.group.identity();
        match open.group.move_to(&partition.replicas, &partition.wanted_joining().collect::<Vec<_>>()).await {
            Ok(Reconfiguration::Done) => {
                let (topic_id, number) = (identity.topic_id, identity.partition);
                let replicas = partition.replicas.clone();
                let moved = MetadataCommand::ReplicasMoved { topic_id, partition: number, replicas };
                match node.metadata.propose(&moved).await {
                    Ok(_) => tracing::info!(partition = %identity, "partition reassigned"),
                    Err(error) => {
                        tracing::debug!(partition = %identity, %error, "failed to confirm reassignment, will retry");
                    }
                }
            }
            Ok(Reconfiguration::InProgress | Reconfiguration::NotLeader) => {}
            Err(error) => tracing::debug!(partition = %identity, %error, "failed to reassign partition, will retry"),
        }
    }
    // Report unfinished moves even if another broker leads the partition. This broker may become the leader at any
    // time, and must then continue the move.
    !moving.is_empty()
}
