//! Health of the partitions on this broker, shared by metrics and alerts.

use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::{ReplicaId, ReplicatedLog as _};

use super::Node;
use super::open_partition::OpenPartition;

/// A replica counts as lagging if it is more than this many entries behind. A smaller gap may just be entries in
/// flight.
const ENTRIES_BEHIND_MAX: u64 = 1000;

/// The health of a partition, from this broker's local state.
pub(crate) struct PartitionHealth {
    /// This broker leads the partition.
    pub(crate) is_led_here: bool,
    /// The partition has a leader that reaches a quorum, so it accepts writes.
    pub(crate) is_led: bool,
    /// Brokers whose replicas are offline or lagging, if this broker leads the partition.
    pub(crate) missing: Vec<BrokerId>,
    /// Lag of the other replicas in entries, if this broker leads the partition.
    pub(crate) entries_behind: Vec<(ReplicaId, u64)>,
}

impl PartitionHealth {
    /// Returns the health of each partition on this broker.
    pub(crate) fn of_all(node: &Node) -> Vec<(LogIdentity, Arc<OpenPartition>, Self)> {
        let open: Vec<_> = node.partitions().iter().map(|(identity, open)| (*identity, Arc::clone(open))).collect();
        open.into_iter().map(|(identity, open)| (identity, Arc::clone(&open), Self::of(node, &open))).collect()
    }

    fn of(node: &Node, partition: &OpenPartition) -> Self {
        let is_up = |broker| node.is_up(broker);
        let leadership = *partition.group.leadership().borrow();
        if !leadership.is_serving {
            // Check that the known leader is reachable: without a quorum no successor is elected, so an offline broker
            // can remain the last known leader.
            let is_led = leadership.leader.is_some_and(is_up);
            return Self { is_led_here: false, is_led, missing: Vec::new(), entries_behind: Vec::new() };
        }
        let others = partition.group.entries_behind();
        // Count only the voters: learners that are still catching up are not part of the quorum.
        let voters = partition.group.voters();
        let up = voters.iter().filter(|replica| is_up(replica.broker())).count();
        let is_behind =
            |(replica, entries): &(ReplicaId, u64)| *entries > ENTRIES_BEHIND_MAX || !is_up(replica.broker());
        Self {
            is_led_here: true,
            is_led: 2 * up > voters.len(),
            missing: others.iter().filter(|other| is_behind(other)).map(|(replica, _)| replica.broker()).collect(),
            entries_behind: others,
        }
    }
}

/// Returns whether this broker can reach the leader of the metadata group or, if it is that leader, a quorum.
pub(crate) fn metadata_is_led(node: &Node) -> bool {
    let leadership = *node.metadata.leadership().borrow();
    let is_up = |broker: BrokerId| node.is_up(broker);
    if leadership.is_serving {
        let voters = node.metadata.voters();
        return 2 * voters.iter().filter(|voter| is_up(**voter)).count() > voters.len();
    }
    leadership.leader.is_some_and(is_up)
}
