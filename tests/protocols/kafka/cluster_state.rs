//! What tools read about a cluster: replicas in sync, the replication factor, the quorum and the version.

use std::time::Duration;

use tidelog_kafka::codec::*;
use tokio::time::{sleep, timeout};

use super::admin::{assigned, replicas};
use super::client::{Client, PATIENCE, create, errors, start};
use super::configs::{alter, describe};
use crate::brokers::start_cluster;

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !holds().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE * 2, poll).await.expect(what);
}

async fn first_partition(client: &mut Client) -> Option<metadata::MetadataResponsePartition> {
    client.call(metadata::Request::default()).await.topics.into_iter().next()?.partitions.into_iter().next()
}

async fn has_in_sync(client: &mut Client, expected: &[i32]) -> bool {
    first_partition(client).await.is_some_and(|partition| partition.isr_nodes == expected)
}

fn reassign(brokers: &[i32]) -> alter_partition_reassignments::Request {
    use alter_partition_reassignments::{ReassignablePartition, ReassignableTopic, Request};
    let partitions = vec![ReassignablePartition { partition_index: 0, replicas: Some(brokers.to_vec()) }];
    Request { topics: vec![ReassignableTopic { name: "t".to_owned(), partitions }], ..Default::default() }
}

/// Regression: every replica on a broker that was up counted as in sync, so operators stopped the wrong broker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_without_a_replica_lists_those_that_the_leader_counts_as_in_sync() {
    let cluster = start_cluster(4).await;
    let mut outsider = Client::of(cluster.broker(4).unwrap()).await;
    assert_eq!(errors(&outsider.call(assigned("t", &[(0, &[1, 2, 3])])).await), [0; 0]);
    until("all are in sync", async || has_in_sync(&mut outsider, &[1, 2, 3]).await).await;

    // Broker 4 still hears broker 3, so only the leader can tell it.
    let cut = |from: u32, to: &[u32]| {
        let to = to.iter().copied().map(tidelog_proto::ids::BrokerId::new).collect();
        cluster.broker(from).unwrap().node().peers().set_cuts(to);
    };
    cut(3, &[1, 2]);
    cut(1, &[3]);
    cut(2, &[3]);
    until("broker 3 is out of sync", async || has_in_sync(&mut outsider, &[1, 2]).await).await;
    let offline = async |client: &mut Client| first_partition(client).await.unwrap().offline_replicas;
    until("broker 3 is not offline", async || offline(&mut outsider).await.is_empty()).await;
    cluster.heal();
    until("it has caught up", async || has_in_sync(&mut outsider, &[1, 2, 3]).await).await;
    cluster.stop().await.unwrap();
}

/// Regression: new partitions and `min.insync.replicas` kept the replication factor of the topic's creation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_replication_factor_follows_a_reassignment() {
    let cluster = start_cluster(3).await;
    let mut client = Client::of(cluster.broker(1).unwrap()).await;
    client.call(assigned("t", &[(0, &[1])])).await;
    let same_factor =
        alter_partition_reassignments::Request { allow_replication_factor_change: false, ..reassign(&[1, 2, 3]) };
    assert_eq!(errors(&client.call(same_factor).await), [38]);
    assert_eq!(errors(&client.call(reassign(&[1, 2, 3])).await), [0; 0]);

    let topics = vec![create_partitions::CreatePartitionsTopic { name: "t".to_owned(), count: 2, assignments: None }];
    assert_eq!(errors(&client.call(create_partitions::Request { topics, ..Default::default() }).await), [0; 0]);
    assert_eq!(Vec::from_iter(replicas(&mut client).await.iter().map(Vec::len)), [3, 3]);
    let configs = client.call(describe(&["t".to_owned()])).await.results.remove(0).configs;
    assert_eq!(configs.into_iter().find(|it| it.name == "min.insync.replicas").unwrap().value.unwrap(), "2");
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_is_down_is_fenced_and_lags_in_the_quorum() {
    let mut cluster = start_cluster(3).await;
    let mut client = Client::of(cluster.broker(1).unwrap()).await;
    let topic = describe_quorum::TopicData {
        topic_name: "__cluster_metadata".to_owned(),
        partitions: vec![Default::default()],
    };
    let request = describe_quorum::Request { topics: vec![topic] };
    let lagging = async |client: &mut Client| {
        let quorum = client.call(request.clone()).await.topics.pop()?.partitions.pop()?;
        let lags = quorum.current_voters.iter().map(|voter| voter.log_end_offset < quorum.high_watermark);
        Some(Vec::from_iter(lags))
    };
    until("all voters are current", async || lagging(&mut client).await == Some(vec![false; 3])).await;
    assert_eq!(errors(&client.call(describe_quorum::Request::default()).await), [3]);

    cluster.kill(3).unwrap();
    until("the metadata change", async || {
        matches!(errors(&client.call(assigned("t", &[(0, &[1])])).await)[..], [] | [36])
    })
    .await;
    until("voter 3 lags", async || lagging(&mut client).await == Some(vec![false, false, true])).await;
    for (include_fenced_brokers, expected) in [(true, &[false, false, true][..]), (false, &[false, false])] {
        let request = describe_cluster::Request { include_fenced_brokers, ..Default::default() };
        let is_listed = async || client.call(request.clone()).await.brokers.iter().map(|it| &it.is_fenced).eq(expected);
        until("broker 3 is fenced", is_listed).await;
    }
    cluster.kill(2).unwrap();
    until("the quorum is lost", async || errors(&client.call(request.clone()).await) == [7]).await;
    cluster.kill(1).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_find_the_version_and_the_resources_with_configs() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    let features = client.call(api_versions::Request::default()).await.finalized_features;
    assert!(features.iter().any(|it| it.name == "metadata.version" && it.max_version_level == 25));

    client.call(create("t", 1)).await;
    let mut of_group = alter("g", &[("share.auto.offset.reset", Some("earliest"))]);
    of_group.resources[0].resource_type = 32;
    assert_eq!(errors(&client.call(of_group).await), [0; 0]);
    for (resource_types, expected) in [(vec![], "1 t g"), (vec![32], "g"), (vec![16], "")] {
        let listed = client.call(list_config_resources::Request { resource_types }).await.config_resources;
        assert_eq!(Vec::from_iter(listed.into_iter().map(|it| it.resource_name)).join(" "), expected);
    }
    assert_eq!(errors(&client.call(list_config_resources::Request { resource_types: vec![3] }).await), [35]);
    broker.stop().await.unwrap();
}
