//! Decides which follower may serve a consumer in its rack.

use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::GroupHealth;
use tidelog_raft::metadata::Rack;

use super::Node;

/// Checks whether this broker's replica has a leader, and can take its records.
pub fn is_following(node: &Node, identity: LogIdentity) -> bool {
    node.plane.disk_shortage().is_none() && health(node, identity).is_some_and(|health| !health.is_troubled())
}

/// Returns the brokers in a rack whose replicas are in sync. Only the leader knows them.
pub fn in_rack(node: &Node, identity: LogIdentity, rack: &str) -> Vec<BrokerId> {
    let mut brokers = assigned_in_rack(node, identity, rack);
    if !brokers.is_empty() {
        let Some(health) = health(node, identity) else { return Vec::new() };
        brokers.retain(|broker| !health.out_of_sync.contains(broker) && !node.peers().is_full(*broker));
    }
    brokers
}

fn assigned_in_rack(node: &Node, identity: LogIdentity, rack: &str) -> Vec<BrokerId> {
    let state = node.metadata.state();
    let metadata = state.borrow();
    let Some(partition) = metadata.topic(identity.topic_id).and_then(|topic| topic.partition(identity.partition))
    else {
        return Vec::new();
    };
    let rack_of = |broker| metadata.broker(broker)?.rack.as_ref().map(Rack::as_str);
    let caught_up = partition.replicas.iter().filter(|replica| !partition.joining.contains(replica));
    caught_up.map(|replica| replica.broker()).filter(|broker| rack_of(*broker) == Some(rack)).collect()
}

fn health(node: &Node, identity: LogIdentity) -> Option<GroupHealth> {
    let open = node.partitions().get(&identity).cloned()?;
    Some(open.group.health())
}
