//! Judges the disk space of a partition. Of other brokers, this one knows only whether they are full or nearly so.

use tidelog_log::LogIdentity;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::{ConfigValue, HealConfigKey};

use super::Node;
use super::reach::brokers_of;

/// Checks whether a partition takes no records, because its leader is full, or no majority has room.
pub fn refuses_records(node: &Node, partition: LogIdentity) -> bool {
    let leader = node.leadership(partition).and_then(|it| it.leader);
    leader.is_some_and(|leader| is_full(node, leader)) || is_full_for_majority(node, partition)
}

/// Checks whether so many replicas are full that the others are no majority.
pub(crate) fn is_full_for_majority(node: &Node, partition: LogIdentity) -> bool {
    leaves_no_majority(node, partition, is_full)
}

/// Like [`is_full_for_majority`], but this broker already counts when it is nearly full.
pub(crate) fn is_low_for_majority(node: &Node, partition: LogIdentity) -> bool {
    leaves_no_majority(node, partition, is_low)
}

/// Checks whether any replica is nearly full, on a broker that is up.
pub(crate) fn is_low_for_any(node: &Node, partition: LogIdentity) -> bool {
    let mut up = brokers_of(node, partition).into_iter().filter(|broker| node.is_up(*broker));
    up.any(|broker| is_low(node, broker) || node.peers().is_low(broker))
}

/// Checks whether any replica is above `heal_disk_percent`, on a broker that is up.
pub(crate) fn is_filling_for_any(node: &Node, partition: LogIdentity) -> bool {
    let mut up = brokers_of(node, partition).into_iter().filter(|broker| node.is_up(*broker));
    up.any(|broker| if broker == node.config.node_id { is_filling(node) } else { node.peers().is_filling(broker) })
}

/// Checks whether this broker's disk is above `heal_disk_percent`. A broker without a reserve ignores its disk.
pub(super) fn is_filling(node: &Node) -> bool {
    let key = HealConfigKey::DiskPercent;
    let config = node.metadata.state().borrow().cluster_configs().heal(key).unwrap_or(key.default_value());
    let (ConfigValue::Number(percent), Some((free_bytes, total_bytes))) = (config, node.plane.metrics.disk()) else {
        return false;
    };
    node.config.disk_reserve_bytes > 0 && free_bytes < total_bytes / 100 * 100_u64.saturating_sub(percent)
}

/// Checks whether any replica is full.
pub(crate) fn is_full_for_any(node: &Node, partition: LogIdentity) -> bool {
    brokers_of(node, partition).into_iter().any(|broker| is_full(node, broker))
}

fn leaves_no_majority(node: &Node, partition: LogIdentity, lacks_room: fn(&Node, BrokerId) -> bool) -> bool {
    let brokers = brokers_of(node, partition);
    let lacking = brokers.iter().filter(|broker| lacks_room(node, **broker)).count();
    lacking > 0 && 2 * lacking >= brokers.len()
}

fn is_full(node: &Node, broker: BrokerId) -> bool {
    if broker == node.config.node_id { node.plane.disk_shortage().is_some() } else { node.peers().is_full(broker) }
}

/// Checks whether a broker is full, or this one has less than twice its reserve.
pub(super) fn is_low(node: &Node, broker: BrokerId) -> bool {
    let is_nearly_full = |(free_bytes, _): (u64, u64)| free_bytes / 2 < node.config.disk_reserve_bytes;
    is_full(node, broker) || broker == node.config.node_id && node.plane.metrics.disk().is_some_and(is_nearly_full)
}
