//! Deletes the replicas that were removed from their groups, or sets them aside unless that is proven to lose nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::TopicId;
use tidelog_raft::metadata::{MetadataCommand, MetadataState, Partition};
use tidelog_raft::{HostError, ReplicaId, ReplicatedLog as _};

use super::Topics;
use crate::removal::Removal;
use crate::replicas::open_partition::OpenPartition;
use crate::replicas::{Node, old_replicas};

/// Whether the remaining replicas have the whole log of a replica. Has no entry if that is unknown.
type Contained = BTreeMap<LogIdentity, bool>;

/// Compares replicas that were just closed with the remaining replicas of their partitions.
pub(super) async fn compare(state: &MetadataState, closed: Vec<Arc<OpenPartition>>) -> Contained {
    let comparisons = closed.into_iter().map(|closed| async move {
        let identity = closed.group.identity();
        let partition = state.topic(identity.topic_id)?.partition(identity.partition)?;
        if closed.group.has_conflict() {
            return Some((identity, false));
        }
        // The leader has compared a log that has the entry of its own move.
        Some((identity, closed.group.is_leaving() || closed.group.is_contained_in(&partition.replicas).await?))
    });
    join_all(comparisons).await.into_iter().flatten().collect()
}

/// Returns the metadata commands that confirm the deletions, and the topics of those that failed. Must run before
/// replicas are opened, so that a replica that was removed and added again starts empty.
pub(super) async fn delete(
    node: &Node,
    state: &MetadataState,
    topics: &Topics,
    contained: &Contained,
) -> (Vec<(TopicId, MetadataCommand)>, Topics) {
    let partitions = topics.iter().filter_map(|topic_id| state.topic(*topic_id)).flat_map(|topic| topic.partitions());
    let left = partitions.flat_map(|(identity, partition)| {
        let left = partition.left.iter().filter(|replica| replica.broker() == node.config.node_id);
        left.map(move |replica| (identity, *replica, partition))
    });
    let left: Vec<(LogIdentity, ReplicaId, &Partition)> = left.collect();
    let mut removed = Vec::new();
    let mut failed = Topics::new();
    let is_any_restored = if left.is_empty() { None } else { node.peers().meets_restored_broker().await };
    for (identity, replica, partition) in left {
        let is_redundant = is_redundant(contained.get(&identity).copied(), is_any_restored);
        if let Err(error) = delete_one(node, identity, partition, is_redundant).await {
            failed.insert(identity.topic_id);
            tracing::error!(partition = %identity, %error, "failed to delete files of removed replica, will retry");
            continue;
        }
        let LogIdentity { topic_id, partition } = identity;
        removed.push((topic_id, MetadataCommand::ReplicaRemoved { topic_id, partition, replica }));
    }
    (removed, failed)
}

/// Checks for proof that other replicas have all acknowledged records. Raft guarantees it unless a broker is restored.
const fn is_redundant(is_contained: Option<bool>, is_any_restored: Option<bool>) -> bool {
    match (is_contained, is_any_restored) {
        (Some(false), _) | (_, Some(true)) | (None, None) => false,
        (Some(true), _) | (None, Some(false)) => true,
    }
}

async fn delete_one(
    node: &Node,
    identity: LogIdentity,
    partition: &Partition,
    is_redundant: bool,
) -> Result<(), HostError> {
    // An open partition has been assigned to this broker again, after the removed replica's files were deleted.
    if node.partitions().contains_key(&identity) {
        return Ok(());
    }
    let is_rebuilt = partition.replica_on(node.config.node_id).is_some();
    if !is_redundant || is_rebuilt || old_replicas::may_have_last_copy(node, identity, partition).await? {
        return old_replicas::set_aside(node, identity, partition).await;
    }
    node.host.remove_group(identity).await?;
    node.plane.metrics.removed(Removal::ReplicaMoved, 1);
    Ok(())
}
