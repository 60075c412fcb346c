//! `Admin.AssignReplicas` and `Admin.SpreadReplicas`.

use tidelog_proto::api::v1;
use tidelog_proto::ids::{BrokerId, PartitionId};
use tidelog_raft::metadata::{Assignment, MetadataCommand, MetadataState, Move};

use crate::access::permission::{AlterCluster, DescribeTopic};
use crate::access::permit::Permit;
use crate::admin::replicas::sizes::Sizes;
use crate::cluster::change;
use crate::cluster::checks::{check_count, check_distinct, find_topic, for_placement, known_id};
use crate::replicas::Node;
use crate::reply_error::CallError;

/// Assigns the replicas of each listed partition. A failure for one partition does not affect the others.
pub async fn assign_replicas(
    node: &Node,
    permit: &Permit<AlterCluster>,
    request: v1::AssignReplicasRequest,
) -> Result<v1::AssignReplicasResponse, CallError> {
    check_count("assignments", request.assignments.len())?;
    let state = node.metadata.state().borrow().clone();
    let access = for_placement(node, permit);
    let named =
        |asked: &v1::ReplicaAssignment| Some((known_id(&state, &access, asked.topic.as_ref())?, asked.partition));
    check_distinct("assignments", request.assignments.iter().map(named))?;
    let mut results = Vec::with_capacity(request.assignments.len());
    for (place, asked) in request.assignments.into_iter().enumerate() {
        results.push(v1::AssignReplicasResult { error: assign(node, permit, place, asked).await.err() });
    }
    Ok(v1::AssignReplicasResponse { results })
}

async fn assign(
    node: &Node,
    permit: &Permit<AlterCluster>,
    place: usize,
    asked: v1::ReplicaAssignment,
) -> Result<(), v1::Error> {
    let topic_id = find_topic::<DescribeTopic>(
        node,
        &for_placement(node, permit),
        asked.topic.as_ref(),
        &format!("assignments[{place}]"),
    )?
    .0
    .id;
    let assignment = Assignment { brokers: asked.broker_ids.into_iter().map(BrokerId::new).collect() };
    let partition = PartitionId::new(asked.partition);
    change::propose(node, permit, &MetadataCommand::AssignReplicas { topic_id, partition, assignment }).await
}

/// Spreads replicas evenly over the brokers.
pub async fn spread_replicas(
    node: &Node,
    permit: &Permit<AlterCluster>,
    _: v1::SpreadReplicasRequest,
) -> Result<v1::SpreadReplicasResponse, CallError> {
    let sizes = Sizes::collect(node).await;
    let state = node.metadata.state().borrow().clone();
    let down = down_brokers(node, &state);
    let plan = move || {
        let mut moves = state.spread_by_size(|log| sizes.bytes(log));
        // A move to a broker that is down would not end.
        moves.retain(|(log, assignment)| {
            let partition = state.topic(log.topic_id).and_then(|topic| topic.partition(log.partition));
            let is_held = |broker: &BrokerId| partition.is_some_and(|it| it.replica_on(*broker).is_some());
            assignment.brokers.iter().all(|broker| !down.contains(broker) || is_held(broker))
        });
        moves
    };
    // In a large cluster, planning takes long enough to delay heartbeats.
    let moves = tidelog_raft::blocking(plan).await;
    let moves = moves.map_err(|error| CallError::Internal(format!("failed to plan the moves: {error}")))?;
    let (moves, error) = match assign_all(node, permit, moves).await {
        Ok(moves) => (moves, None),
        Err((moves, error)) => (moves, Some(error)),
    };
    Ok(v1::SpreadReplicasResponse { moves, error })
}

/// Lists the brokers that are down.
pub(crate) fn down_brokers(node: &Node, state: &MetadataState) -> Vec<BrokerId> {
    state.brokers().map(|(id, _)| id).filter(|id| node.peers().is_down(*id)).collect()
}

/// Moves partitions one by one, and stops at the first error. Returns the number moved, even on error.
pub(crate) async fn assign_all(
    node: &Node,
    permit: &Permit<AlterCluster>,
    moves: Vec<Move>,
) -> Result<u32, (u32, v1::Error)> {
    let mut assigned = 0;
    for (log, assignment) in moves {
        let (topic_id, partition) = (log.topic_id, log.partition);
        let command = MetadataCommand::AssignReplicas { topic_id, partition, assignment };
        change::propose(node, permit, &command).await.map_err(|error| (assigned, error))?;
        assigned += 1;
    }
    Ok(assigned)
}
