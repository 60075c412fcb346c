//! Deletes the committed offsets of deleted topics.

use tidelog_log::LogIdentity;
use tidelog_raft::coordinator::{ConsumerGroup, CoordinatorState, GroupChange};
use tidelog_raft::metadata::{MetadataCommand, MetadataState};

use super::Coordination;
use crate::removal::Removal;
use crate::replicas::Node;

/// Deletes the offsets of deleted topics from the groups that this broker coordinates.
pub(super) async fn delete_offsets(node: &Node) {
    for open in node.led_coordinators() {
        let Some(Coordination { groups, .. }) = open.attached() else { continue };
        let stored = groups.coordinator.look(CoordinatorState::clone);
        let known = node.metadata.state().borrow().clone();
        if stored.groups().all(|(_, group)| without_topic(group, &known).is_empty()) {
            continue;
        }

        // A topic is also missing from metadata that is older than the topic. A proposal that changes nothing brings
        // this broker's copy up to date.
        let Some(cluster_version) = known.cluster_version() else { return };
        if !node.propose_or_log(&MetadataCommand::SetClusterVersion { cluster_version }).await {
            return;
        }

        let current = node.metadata.state().borrow().clone();
        for (group_id, group) in stored.groups() {
            let partitions = without_topic(group, &current);
            let count = partitions.len() as u64;
            if count == 0 {
                continue;
            }
            match groups.change(group_id, GroupChange::DeleteOffsets { partitions }).await {
                Ok(_) => groups.removals.count(Removal::OffsetOfDeletedTopic, count),
                Err(error) => tracing::debug!(group = %group_id, %error, "failed to delete offsets, will retry"),
            }
        }
    }
}

fn without_topic(group: &ConsumerGroup, metadata: &MetadataState) -> Vec<LogIdentity> {
    group.offsets().map(|(partition, _)| partition).filter(|it| metadata.topic(it.topic_id).is_none()).collect()
}
