//! Membership of Raft groups. All registered brokers are members of the metadata group, and an odd number of them are
//! voters. The group of a partition follows its assignment in the metadata. Only leaders act, one change at a time.

use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::{MetadataCommand, Partition};
use tidelog_raft::{Reconfiguration, ReplicaId, ReplicatedLog as _};
use tokio::time::{sleep, timeout};

use super::Node;
use super::open_partition::OpenPartition;

/// Delay before the next change, or before a retry.
const STEP: Duration = Duration::from_millis(100);

/// Timeout of a change. A group without a quorum must not block the others.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between two checks if no event arrives.
const LOOK: Duration = Duration::from_secs(2);

/// Partitions that a broker moves at once, as each move sends a whole log.
const MOVES_MAX: usize = 4;

/// Applies membership changes.
pub(crate) async fn follow(node: Arc<Node>) {
    let (mut state, mut leadership) = (node.metadata.state(), node.metadata.leadership());
    loop {
        state.borrow_and_update();
        leadership.borrow_and_update();
        // A change may wait for a quorum forever. Dropping it is safe: the next one resumes from the current state.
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
    add_wanted_replicas(node).await;
    if move_partitions(node).await | is_changing { STEP } else { LOOK }
}

/// Adds missing replicas to topics once there are enough brokers. If the metadata records a topic's target replication
/// factor, the metadata leader adds them. Otherwise the broker that tracks the topic in its `growing_topics` does.
async fn add_wanted_replicas(node: &Node) {
    let is_there = |broker: BrokerId| node.is_up(broker);
    let state = node.metadata.state().borrow().clone();
    let mut moves = state.missing_replicas(&node.growing_topics.lock().wanted(&state), is_there);
    if node.metadata.leadership().borrow().is_serving {
        moves.extend(state.wanted_replicas(is_there));
    }
    for (identity, assignment) in moves {
        let (topic_id, partition) = (identity.topic_id, identity.partition);
        let added = MetadataCommand::AssignReplicas { topic_id, partition, assignment };
        match node.metadata.propose(&added).await {
            Ok(_) => tracing::info!(partition = %identity, "replicas added, as enough brokers have joined"),
            Err(error) => return tracing::debug!(partition = %identity, %error, "failed to add replicas, will retry"),
        }
    }
}

/// Advances the moves of some partitions led by this broker; returns whether moves remain.
async fn move_partitions(node: &Node) -> bool {
    let moving: Vec<(Arc<OpenPartition>, Partition)> = {
        let state = node.metadata.state().borrow().clone();
        let open = node.partitions();
        let partitions = state.topics().flat_map(|topic| topic.partitions());
        let moving = partitions.filter(|(_, partition)| partition.is_moving && !partition.awaits_removal());
        let here =
            moving.filter_map(|(identity, partition)| Some((Arc::clone(open.get(&identity)?), partition.clone())));
        here.collect()
    };
    let mut led: Vec<_> = moving.iter().filter(|(open, _)| open.group.leadership().borrow().is_serving).collect();
    // A move that waits for an offline broker must not block the others.
    let is_there = |replica: ReplicaId| node.is_up(replica.broker());
    led.sort_by_key(|(_, partition)| !partition.wanted_joining().all(is_there));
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
    // Moving partitions that another broker leads count too, as this broker may become their leader at any time.
    !moving.is_empty()
}
