//! Deletes the replicas that were removed from their groups, or sets them aside unless that is proven to lose nothing.
//!
//! A broker that was restored from an older copy can elect a leader that lacks acknowledged records. That may go
//! unnoticed, so the only proof is a comparison of the logs.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use tidelog_log::storage::Durability;
use tidelog_log::{LogConfig, LogIdentity};
use tidelog_proto::ids::TopicId;
use tidelog_raft::metadata::{MetadataCommand, MetadataState, Partition, Topic};
use tidelog_raft::{Bootstrap, Group, HostError, ReplicaId, ReplicatedLog as _};

use super::{AT_ONCE, Topics, kind_of};
use crate::removal::Removal;
use crate::replicas::open_partition::OpenPartition;
use crate::replicas::{Node, old_replicas};

/// How often a broker asks the remaining replicas, because a busy one may answer too late.
const COMPARISONS_MAX: usize = 2;

/// The files of a partition on this broker, whose replica has left its group.
struct Removed<'a> {
    node: &'a Node,
    topic: &'a Topic,
    identity: LogIdentity,
    partition: &'a Partition,
    /// This broker's replicas that have left, oldest first. Only the first can have files.
    replicas: Vec<ReplicaId>,
    /// The replica, if it was open until now.
    closed: Option<Arc<OpenPartition>>,
}

/// Returns the metadata commands that confirm the deletions, and the topics of those that failed. Must run before
/// replicas are opened, so that a replica that was removed and added again starts empty.
pub(super) async fn delete(
    node: &Node,
    state: &MetadataState,
    topics: &Topics,
    closed: Vec<Arc<OpenPartition>>,
) -> (Vec<(TopicId, MetadataCommand)>, Topics) {
    let mut closed: BTreeMap<_, _> = closed.into_iter().map(|closed| (closed.group.identity(), closed)).collect();
    let mut all = Vec::new();
    for topic in topics.iter().filter_map(|topic_id| state.topic(*topic_id)) {
        for (identity, partition) in topic.partitions() {
            let own = partition.left.iter().filter(|replica| replica.broker() == node.config.node_id);
            let mut replicas: Vec<ReplicaId> = own.copied().collect();
            replicas.sort();
            if !replicas.is_empty() {
                all.push(Removed { node, topic, identity, partition, replicas, closed: closed.remove(&identity) });
            }
        }
    }
    let is_any_restored = !all.is_empty() && node.peers().meets_restored_broker().await;
    let proofs: Vec<_> = all.iter().map(Removed::is_redundant).collect();
    let proofs: Vec<_> = stream::iter(proofs).buffered(AT_ONCE).collect().await;
    let mut confirmations = Vec::new();
    let mut failed = Topics::new();
    for (removed, is_redundant) in all.into_iter().zip(proofs) {
        let LogIdentity { topic_id, partition } = removed.identity;
        if let Err(error) = async { removed.delete(is_redundant? && !is_any_restored).await }.await {
            failed.insert(topic_id);
            tracing::error!(partition = %removed.identity, %error, "failed to delete files of removed replica, will retry");
            continue;
        }
        for replica in removed.replicas {
            confirmations.push((topic_id, MetadataCommand::ReplicaRemoved { topic_id, partition, replica }));
        }
    }
    (confirmations, failed)
}

impl Removed<'_> {
    /// Returns the replica that replaces this one on the same broker.
    fn successor(&self) -> Option<ReplicaId> {
        self.partition.replica_on(self.node.config.node_id)
    }

    /// Checks whether the successor is open. The removed replica's files were deleted before that.
    fn is_replaced(&self) -> bool {
        self.node.partitions().contains_key(&self.identity)
    }

    /// Checks for proof that the partition has all acknowledged records of the files.
    async fn is_redundant(&self) -> Result<bool, HostError> {
        let &Self { node, topic, identity, .. } = self;
        if self.is_replaced() || !node.host.has_log(identity).await? {
            return Ok(true);
        }
        if old_replicas::may_have_last_copy(node, identity, self.partition).await? {
            return Ok(false);
        }
        if let Some(closed) = &self.closed {
            return Ok(self.has_equal_elsewhere(&closed.group).await);
        }
        let config = node.defaults().settings(&topic.configs).log_config(&LogConfig::default());
        let incarnation = self.replicas[0].incarnation();
        match node
            .host
            .open_group(identity, incarnation, Bootstrap::Learner, config, Durability::Synced, kind_of(topic))
            .await
        {
            Ok(group) => Ok(group.close().await.is_ok() && self.has_equal_elsewhere(&group).await),
            Err(error) => Ok(error.is_lost() && self.successor().is_some()),
        }
    }

    async fn has_equal_elsewhere(&self, closed: &Group) -> bool {
        if closed.has_conflict() {
            return false;
        }
        for _ in 0..COMPARISONS_MAX {
            if let Some(is_contained) = closed.is_contained_in(&self.partition.replicas).await {
                return is_contained || self.save_uncommitted_tail(closed).await;
            }
        }
        closed.reader().end_index().get() == 0 || closed.is_lost() && self.successor().is_some()
    }

    /// Treats the last entries of a failed leader as if it had returned before the move. Returns whether they are saved.
    async fn save_uncommitted_tail(&self, closed: &Group) -> bool {
        closed.save_uncommitted_tail(&self.partition.replicas).await.unwrap_or_else(|error| {
            tracing::warn!(partition = %self.identity, %error, "failed to save the uncommitted records of a removed replica");
            false
        })
    }

    async fn delete(&self, is_redundant: bool) -> Result<(), HostError> {
        let &Self { node, identity, .. } = self;
        if self.is_replaced() {
            return Ok(());
        }
        if !is_redundant {
            return old_replicas::set_aside(node, identity, None).await;
        }
        node.host.detach_truncated_records(identity).await?;
        if self.successor().is_some() {
            return old_replicas::set_aside(node, identity, self.successor()).await;
        }
        node.host.remove_group(identity).await?;
        node.plane.metrics.removed(Removal::ReplicaMoved, 1);
        Ok(())
    }
}
