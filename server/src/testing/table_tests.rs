//! The table of partitions.

use std::sync::Arc;

use tidelog_broker::partitions::table::*;
use tidelog_proto::api::TopicSelector;
use tidelog_proto::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName};
use tidelog_raft::Leadership;

use crate::testing::logs::hosted;

fn topic(id: u8, name: &str, partitions: Vec<Placement>) -> Arc<Topic> {
    let name = TopicName::new(name).unwrap();
    Arc::new(Topic { id: TopicId::new([id; 16]), name, is_internal: false, partitions })
}

fn by_name(name: &str) -> TopicSelector {
    TopicSelector::Name(TopicName::new(name).unwrap())
}

#[test]
fn partitions_are_found_by_id_and_by_name() {
    let elsewhere = Leadership { leader: Some(BrokerId::new(2)), epoch: LeaderEpoch::new(1), is_serving: false };
    let mut topology = ClusterSnapshot::default();
    topology.put_topic(topic(1, "a", vec![Placement::Here(hosted()), Placement::Elsewhere(elsewhere)]));
    let by_id = TopicSelector::Id(TopicId::new([1; 16]));

    assert!(topology.partition(&by_id, PartitionId::new(0)).is_ok());
    assert!(topology.partition(&by_name("a"), PartitionId::new(0)).is_ok());
    let refused = |partition| topology.partition(&by_id, PartitionId::new(partition)).unwrap_err();
    assert_eq!(refused(1), LookupError::Elsewhere(elsewhere));
    assert!(matches!(refused(2), LookupError::Partition { partition_count: 2, .. }));
    assert!(matches!(topology.topic(&by_name("b")).unwrap_err(), LookupError::TopicName(_)));
}

#[test]
fn reused_name_resolves_to_the_new_topic_only() {
    let mut topology = ClusterSnapshot::default();
    topology.put_topic(topic(1, "a", Vec::new()));
    topology.put_topic(topic(2, "a", Vec::new()));
    assert_eq!(topology.topic(&by_name("a")).unwrap().id, TopicId::new([2; 16]));
    assert!(topology.topic(&TopicSelector::Id(TopicId::new([1; 16]))).is_err());
    topology.remove_topic(TopicId::new([2; 16]));
    assert!(topology.topic(&by_name("a")).is_err());
}

#[test]
fn replacing_the_snapshot_ends_only_sessions_on_missing_partitions() {
    let (kept, dropped) = (hosted(), hosted());
    let table = PartitionTable::default();
    let mut first = ClusterSnapshot::default();
    first.put_topic(topic(1, "a", vec![Placement::Here(kept.clone())]));
    first.put_topic(topic(2, "b", vec![Placement::Here(dropped.clone())]));
    table.replace(first.clone());
    first.remove_topic(TopicId::new([2; 16]));
    table.replace(first);
    assert!(!kept.is_removed());
    assert!(dropped.is_removed());
}
