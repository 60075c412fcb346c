//! Warns before the cluster refuses new queues, topics or partitions.

use tidelog_broker::replicas::Node;
use tidelog_raft::metadata::MetadataLimit;

/// The share of a limit at which the alert fires.
const NEAR_PERCENT: u64 = 90;

/// Names a limit that the cluster is about to reach. Only the leader of the metadata reports it.
pub(super) fn problem(node: &Node) -> Option<String> {
    if !node.metadata.leadership().borrow().is_serving {
        return None;
    }
    let state = node.metadata.state().borrow().clone();
    let counts = [
        (MetadataLimit::Queues, state.queues().len(), "queues, with those of dead letters"),
        (MetadataLimit::Topics, state.topic_count(), "topics"),
        (MetadataLimit::Partitions, state.partition_count(), "partitions"),
    ];
    counts.into_iter().find_map(|(limit, count, things)| near(limit, count as u64, things))
}

fn near(limit: MetadataLimit, count: u64, things: &str) -> Option<String> {
    let allowed = limit.allowed();
    (count * 100 >= allowed * NEAR_PERCENT)
        .then(|| format!("the cluster has {count} of at most {allowed} {things}; delete unused ones"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alert_fires_at_nine_tenths_of_the_limit() {
        let alert = |count| near(MetadataLimit::Queues, count, "queues").unwrap_or_default();
        assert_eq!(alert(22_499), "");
        assert!(alert(22_500).ends_with("22500 of at most 25000 queues; delete unused ones"));
    }
}
