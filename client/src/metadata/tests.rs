//! Tests of merging answers into the metadata.

use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, LeaderEpoch, PartitionId, TopicName};

use crate::metadata::Metadata;
use crate::{CallError, Leader};

fn name() -> TopicName {
    TopicName::new("orders").unwrap()
}

/// Returns a metadata response for the topic "orders". `partitions` holds the leader and leader epoch of each
/// partition.
pub(crate) fn answer(version: u64, topic_id: u8, partitions: &[(Option<u32>, u32)]) -> v1::MetadataResponse {
    let partitions = partitions.iter().zip(0..).map(|((leader_id, leader_epoch), partition)| v1::PartitionMetadata {
        partition,
        leader_id: *leader_id,
        leader_epoch: *leader_epoch,
        moving: false,
        replica_ids: vec![1, 2],
    });
    let brokers =
        [1, 2].map(|broker_id| v1::BrokerAddress { broker_id, address: format!("b{broker_id}:1"), rack: None });
    let topic = v1::TopicMetadata {
        name: "orders".to_owned(),
        topic_id: vec![topic_id; 16].into(),
        partitions: partitions.collect(),
        ..v1::TopicMetadata::default()
    };
    v1::MetadataResponse {
        cluster_id: "c".to_owned(),
        brokers: brokers.to_vec(),
        controller_id: None,
        metadata_version: version,
        topics: vec![topic],
    }
}

pub(crate) fn merged(metadata: &Metadata, response: v1::MetadataResponse) -> Metadata {
    metadata.merged("b1:1", response).unwrap().0
}

fn leader(metadata: &Metadata, partition: u32) -> Option<u32> {
    metadata.route(&name(), PartitionId::new(partition)).map(|route| route.broker.get())
}

#[test]
fn an_older_epoch_never_replaces_a_newer_one_in_any_order_of_answers() {
    let old = answer(5, 7, &[(Some(1), 3)]);
    let new = answer(6, 7, &[(Some(2), 4)]);
    for order in [[old.clone(), new.clone()], [new, old]] {
        let mut metadata = Metadata::default();
        for response in order {
            metadata = merged(&metadata, response);
        }
        assert_eq!(leader(&metadata, 0), Some(2));
    }
}

#[test]
fn an_offline_partition_is_not_available_even_if_its_epoch_is_unknown() {
    let mut metadata = Metadata::default();
    for (second, available) in [((Some(2), 1), 2), ((None, 0), 1), ((Some(2), 2), 2)] {
        metadata = merged(&metadata, answer(6, 7, &[(Some(1), 1), second]));
        assert_eq!(metadata.topic("orders").unwrap().available.len(), available);
    }
}

#[test]
fn an_older_answer_does_not_remove_partitions() {
    let metadata = merged(&Metadata::default(), answer(6, 7, &[(Some(1), 1), (Some(2), 1)]));
    let metadata = merged(&metadata, answer(5, 7, &[(Some(1), 1)]));
    assert_eq!(leader(&metadata, 1), Some(2));
}

#[test]
fn only_a_newer_answer_replaces_a_topic_that_was_created_again() {
    let metadata = merged(&Metadata::default(), answer(6, 7, &[(Some(1), 9)]));
    let again = merged(&metadata, answer(7, 8, &[(Some(2), 1)]));
    assert_eq!(leader(&again, 0), Some(2));
    let stale = merged(&again, answer(6, 7, &[(Some(1), 9)]));
    assert_eq!(leader(&stale, 0), Some(2));
}

#[test]
fn an_unknown_topic_is_reported_and_removed() {
    let metadata = merged(&Metadata::default(), answer(6, 7, &[(Some(1), 1)]));
    let mut gone = answer(7, 7, &[]);
    gone.topics[0].error = Some(v1::Error::new(ErrorCode::UnknownTopicOrPartition, "no such topic"));
    let (merged, errors) = metadata.merged("b1:1", gone).unwrap();
    assert_eq!(errors[&name()].code, Some(ErrorCode::UnknownTopicOrPartition));
    assert_eq!(merged.topic(name().as_str()), None);
}

#[test]
fn an_answer_of_another_cluster_is_refused() {
    let metadata = merged(&Metadata::default(), answer(6, 7, &[]));
    let foreign = v1::MetadataResponse { cluster_id: "d".to_owned(), ..answer(7, 7, &[]) };
    let [address, expected, found] = ["b1:1", "c", "d"].map(str::to_owned);
    assert_eq!(metadata.merged("b1:1", foreign), Err(CallError::WrongCluster { address, expected, found }));
}

#[test]
fn a_leader_hint_is_merged_only_if_its_epoch_is_newer() {
    let metadata = merged(&Metadata::default(), answer(6, 7, &[(Some(1), 4)]));
    let hint = |epoch: Option<u32>| Leader {
        broker: BrokerId::new(2),
        address: "b2:1".to_owned(),
        leader_epoch: epoch.map(LeaderEpoch::new),
    };
    let partition = PartitionId::new(0);
    assert_eq!(metadata.with_leader(&name(), partition, &hint(Some(4))), None);
    assert_eq!(metadata.with_leader(&name(), partition, &hint(None)), None);
    let moved = metadata.with_leader(&name(), partition, &hint(Some(5))).unwrap();
    assert_eq!(leader(&moved, 0), Some(2));
}

#[test]
fn a_partition_is_read_from_a_replica_in_the_consumers_rack() {
    let mut response = answer(5, 7, &[(Some(1), 1), (Some(2), 1), (None, 1)]);
    for (broker, rack) in response.brokers.iter_mut().zip(["a", "b"]) {
        broker.rack = Some(rack.to_owned());
    }
    let metadata = merged(&Metadata::default(), response);
    let near = |partition: u32, rack: &str| {
        let route = metadata.route_near(&name(), PartitionId::new(partition), rack)?;
        Some((route.broker.get(), *route.address == format!("b{}:1", route.broker), route.is_follower))
    };
    assert_eq!([near(0, "a"), near(0, "b")], [Some((1, true, false)), Some((2, true, true))]);
    assert_eq!([near(1, "a"), near(1, "c")], [Some((1, true, true)), Some((2, true, false))]);
    assert_eq!(near(2, "a"), None, "a partition without a leader is not read");
}
