//! Sets the files of replaced replicas aside, and deletes them once the new replica has all that they had.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use tidelog_log::LogIdentity;
use tidelog_raft::metadata::Partition;
use tidelog_raft::{HostError, OldReplica, ReplicaId};
use tokio::time::Instant;

use super::{Node, maintenance};
use crate::removal::Removal;

/// How often the broker looks for old files of truncated records.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(super) struct OldReplicas {
    /// The partitions that may have old replicas.
    to_visit: BTreeSet<LogIdentity>,
    /// The old replicas that only an operator may delete.
    kept: Vec<OldReplica>,
}

/// Returns the old replicas that may have the last copy of acknowledged records.
pub(super) fn kept(node: &Node) -> Vec<OldReplica> {
    node.old_replicas.lock().kept.clone()
}

/// Checks whether the files of a replica may have acknowledged records that even a complete replica lacks.
pub(super) async fn may_have_last_copy(
    node: &Node,
    identity: LogIdentity,
    partition: &Partition,
) -> Result<bool, HostError> {
    // A forced recovery starts the group again with one voter, which may lack records of the others.
    if partition.initial_voters.len() == 1 {
        return Ok(true);
    }
    Ok(node.peers().has_ever_met_restored_broker() && node.host.has_truncated_records(identity).await?)
}

/// Sets the files of this broker's previous replica aside. They are deleted once `successor` has caught up, if any.
pub(super) async fn set_aside(
    node: &Node,
    identity: LogIdentity,
    successor: Option<ReplicaId>,
) -> Result<(), HostError> {
    let dir = node.host.quarantine_until(identity, successor).await?;
    if successor.is_some() {
        tracing::warn!(partition = %identity, dir = %dir.display(), "rebuilding replica; old files set aside");
    } else {
        tracing::warn!(partition = %identity, dir = %dir.display(), "removed replica may have the last copy of records; old files set aside");
    }
    node.old_replicas.lock().to_visit.insert(identity);
    node.plane.metrics.removed(Removal::ReplicaSetAside, 1);
    Ok(())
}

/// Finds the old replicas of earlier runs, and follows all until they are deleted. Never returns.
pub(super) async fn run(node: &Node) {
    {
        let state = node.metadata.state().borrow().clone();
        node.old_replicas
            .lock()
            .to_visit
            .extend(state.topics().flat_map(|topic| topic.partitions()).map(|(identity, _)| identity));
    }
    let mut ticks = maintenance::ticks();
    let mut next_expiry = Instant::now();
    loop {
        ticks.tick().await;
        if let Some(now) = node.clock().running().filter(|_| next_expiry <= Instant::now()) {
            next_expiry = Instant::now() + EXPIRY_INTERVAL;
            match node.host.expire_truncated_records(&now).await {
                Ok(files) => node.plane.metrics.removed(Removal::TruncatedFileExpired, files),
                Err(error) => tracing::warn!(%error, "failed to delete old truncated records, will retry"),
            }
        }
        let partitions = Vec::from_iter(mem::take(&mut node.old_replicas.lock().to_visit));
        if !partitions.is_empty()
            && let Err(error) = visit(node, partitions.clone()).await
        {
            tracing::warn!(%error, "failed to clean up old replicas, will retry");
            node.old_replicas.lock().to_visit.extend(partitions);
        }
    }
}

async fn visit(node: &Node, partitions: Vec<LogIdentity>) -> Result<(), HostError> {
    let found = node.host.old_replicas(partitions).await?;
    let state = node.metadata.state().borrow().clone();
    let mut kept = Vec::new();
    for old in found {
        let LogIdentity { topic_id, partition } = old.identity;
        let Some(partition) = state.topic(topic_id).and_then(|topic| topic.partition(partition)) else { continue };
        node.old_replicas.lock().to_visit.insert(old.identity);
        let replica = partition.replica_on(node.config.node_id);
        if replica.is_none_or(|replica| old.superseded_by != Some(replica.incarnation())) {
            kept.push(old);
        } else if !partition.is_moving {
            node.host.remove_old_replica(&old).await?;
            node.plane.metrics.removed(Removal::ReplicaRebuilt, 1);
            tracing::info!(partition = %old.identity, "replica rebuilt, old files deleted");
        }
    }
    node.old_replicas.lock().kept = kept;
    Ok(())
}
