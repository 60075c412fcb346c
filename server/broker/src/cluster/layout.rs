//! Warns of a layout in which the loss of one rack stops partitions, and of replacements that are not finished.

use tidelog_raft::metadata::{MetadataState, Partition};

/// Describes the partitions that have a majority in one rack, and the brokers that are marked as replaced.
pub fn warnings(state: &MetadataState) -> Vec<String> {
    let mut warnings = Vec::from_iter(crowded_racks(state));
    for (id, _) in state.brokers().filter(|(_, broker)| broker.is_replaced) {
        warnings.push(format!(
            "broker {id} is marked by tidelog cluster replace: start it with an empty data directory, or restart it \
             with its old one to cancel that"
        ));
    }
    warnings
}

fn crowded_racks(state: &MetadataState) -> Option<String> {
    let remedy = match state.racks().len() {
        0 | 1 => return None,
        2 => "add brokers in a third rack",
        _ => "run: tidelog cluster rebalance",
    };
    let is_crowded = |partition: &&Partition| {
        let brokers: Vec<_> = partition.replicas.iter().map(|replica| replica.broker()).collect();
        state.majority_rack(&brokers).is_some()
    };
    let count = |internal: bool| {
        let topics = state.topics().filter(|topic| topic.internal == internal);
        topics.flat_map(|topic| &topic.partitions).filter(is_crowded).count()
    };
    let internal = count(true);
    let all = internal + count(false);
    (all > 0).then(|| format!("partitions have a majority in one rack ({all} in all, {internal} internal); {remedy}"))
}
