//! Health of the partitions on this broker, shared by `cluster health`, metrics and alerts.

use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::{GroupHealth, METADATA_LOG};

use super::{Node, status};

/// A group that has no leader or is under-replicated, as far as this broker knows.
pub struct Trouble {
    pub identity: LogIdentity,
    /// Whether the group has a leader that reaches a quorum and commits.
    pub is_led: bool,
    /// See [`GroupHealth::out_of_sync`].
    pub out_of_sync: Vec<BrokerId>,
}

/// Returns the groups in trouble that have a replica on this broker. The metadata group comes first.
pub fn troubles(node: &Node) -> Vec<Trouble> {
    let trouble = |identity, health: &GroupHealth| {
        let trouble = || Trouble { identity, is_led: health.is_led, out_of_sync: health.out_of_sync.clone() };
        health.is_troubled().then(trouble)
    };
    let mut troubles = Vec::from_iter(trouble(METADATA_LOG, &node.metadata.health()));
    status::look(node, |statuses| {
        troubles.extend(statuses.iter().filter_map(|(identity, status)| trouble(*identity, &status.health)));
    });
    let offline = node.offline.lock().clone();
    troubles.extend(offline.into_iter().map(|identity| Trouble {
        identity,
        is_led: node.peers().leader(identity).is_some(),
        out_of_sync: vec![node.config.node_id],
    }));
    troubles
}
