//! ACLs, names of topics, large requests, and the placement of replicas and leaders.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_kafka::call::topic_ref;
use tidelog_kafka::codec::*;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::security::Name;
use tidelog_raft::metadata::MetadataCommand;
use tidelog_raft::metadata::security::{Roles, SecurityCommand};
use tidelog_server::TestCluster;
use tokio::time::{sleep, timeout};

use super::client::{Client, PATIENCE, batch, create, errors, produce, start};
use super::configs::{alter, describe};
use crate::brokers::start_cluster;

/// Allows `User:ana` to read a topic.
pub(super) fn acl(name: &str, resource_pattern_type: i8) -> create_acls::AclCreation {
    create_acls::AclCreation {
        resource_type: 2,
        resource_name: name.to_owned(),
        resource_pattern_type,
        principal: "User:ana".to_owned(),
        host: "*".to_owned(),
        operation: 3,
        permission_type: 3,
    }
}

pub(super) fn filter(name: Option<&str>, pattern_type_filter: i8) -> delete_acls::DeleteAclsFilter {
    delete_acls::DeleteAclsFilter {
        resource_type_filter: 1,
        resource_name_filter: name.map(str::to_owned),
        pattern_type_filter,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acls_are_the_rules_of_users() {
    let (broker, _dir) = start(&[]).await;
    let (mut client, ana, metadata) = (Client::of(&broker).await, Name::new("ana").unwrap(), broker.node().metadata());
    let user = SecurityCommand::CreateUser { name: ana.clone(), roles: [].into(), verifiers: Vec::new() };
    metadata.propose(&MetadataCommand::Security(user)).await.unwrap();
    let rules = || {
        let rules = metadata.security().borrow().users[&ana].rules.clone();
        Vec::from_iter(rules.iter().map(|rule| format!("{} {} {}", rule.effect, rule.operation, rule.resource)))
    };
    let edited = |edit: fn(&mut create_acls::AclCreation)| {
        let mut acl = acl("other", 3);
        edit(&mut acl);
        acl
    };
    let valid =
        [acl("orders", 3), acl("ord", 4), acl("*", 3), edited(|it| (it.permission_type, it.operation) = (2, 11))];
    assert_eq!(errors(&client.call(create_acls::Request { creations: valid.into() }).await), [0; 0]);
    let stored =
        ["deny alter-configs topic:other", "allow read topic:orders", "allow read topic:*", "allow read topic:ord*"];
    assert_eq!(rules(), stored);
    let invalid = [
        acl("ord*", 3),
        acl("", 4),
        acl("a/b", 3),
        acl("orders", 2),
        edited(|it| it.host = "10.0.0.1".to_owned()),
        edited(|it| it.principal = "Role:*".to_owned()),
        edited(|it| it.resource_type = 8),
        edited(|it| it.operation = 16),
        edited(|it| it.permission_type = 1),
    ];
    assert_eq!(errors(&client.call(create_acls::Request { creations: invalid.into() }).await), [42; 9]);
    let creations = vec![edited(|it| it.principal = "Role:absent".to_owned())];
    let unknown = client.call(create_acls::Request { creations }).await.results.remove(0);
    assert!(unknown.error_code == 42 && unknown.error_message.unwrap().contains("absent"), "{}", unknown.error_code);
    assert_eq!(errors(&client.call(create_acls::Request { creations: vec![acl("orders", 3); 1001] }).await), [0; 0]);
    assert_eq!(rules(), stored);

    for (name, pattern_type_filter, expected) in [
        (None, 1, "* ord orders other"),
        (None, 4, "ord"),
        (Some("orders"), 3, "orders"),
        (Some("orders"), 2, "* ord orders"),
    ] {
        let (resource_name_filter, any) = (name.map(str::to_owned), 1);
        let request = describe_acls::Request {
            resource_type_filter: any,
            resource_name_filter,
            pattern_type_filter,
            operation: any,
            permission_type: any,
            ..Default::default()
        };
        let found = client.call(request).await.resources;
        assert_eq!(Vec::from_iter(found.into_iter().map(|it| it.resource_name)).join(" "), expected);
    }
    let filters = vec![filter(Some("ord"), 3), filter(Some("ord"), 4), filter(Some("orders"), 2)];
    let deleted = client.call(delete_acls::Request { filters }).await.filter_results;
    assert_eq!(Vec::from_iter(deleted.iter().map(|result| result.matching_acls.len())), [0, 1, 2]);
    assert_eq!(rules(), stored[..1]);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acls_without_a_counterpart_are_read_back_and_grant_nothing() {
    use tidelog_proto::security::{Operation, Resource};
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    let sent =
        [(4, "kafka-cluster", 3, 12), (4, "kafka-cluster", 3, 9), (5, "a:b", 4, 15), (6, "*", 3, 8), (7, "bob", 3, 2)];
    let creations = Vec::from(sent.map(|(resource_type, name, pattern, operation)| create_acls::AclCreation {
        resource_type,
        operation,
        ..acl(name, pattern)
    }));
    assert_eq!(errors(&client.call(create_acls::Request { creations }).await), [0; 0]);
    let (security, ana) = (broker.node().metadata().security().borrow().clone(), Name::new("ana").unwrap());
    for resource in
        [Resource::Cluster, Resource::Security, Resource::Group("bob"), Resource::Group("__transaction:a:b")]
    {
        assert!(Operation::ALL.iter().all(|it| security.decide(&ana, &Roles::Own, *it, resource).is_none()));
    }
    let deleted = client.call(delete_acls::Request { filters: vec![filter(None, 1)] }).await.filter_results.remove(0);
    let listed = deleted.matching_acls.iter();
    let listed = listed.map(|it| (it.resource_type, it.resource_name.as_str(), it.pattern_type, it.operation));
    assert_eq!(BTreeSet::from_iter(listed), sent.into());
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_acls_of_a_transactional_id_leave_those_of_a_group_alone() {
    let (broker, _dir) = start(&[]).await;
    let (mut client, security) = (Client::of(&broker).await, broker.node().metadata().security());
    let rules =
        || Vec::from_iter(security.borrow().common_rules.iter().map(|it| format!("{} {}", it.operation, it.resource)));
    let all =
        create_acls::AclCreation { resource_type: 5, operation: 2, principal: "User:*".to_owned(), ..acl("x", 4) };
    client
        .call(create_acls::Request {
            creations: vec![create_acls::AclCreation { resource_type: 3, ..all.clone() }, all],
        })
        .await;
    assert_eq!(rules(), ["all transaction:x*", "all group:x*"]);
    let filters = vec![delete_acls::DeleteAclsFilter { resource_type_filter: 5, operation: 2, ..filter(Some("x"), 4) }];
    let deleted = client.call(delete_acls::Request { filters }).await.filter_results.remove(0).matching_acls;
    assert_eq!((deleted[0].resource_type, rules()), (5, vec!["all group:x*".to_owned()]));
    broker.stop().await.unwrap();
}

pub(super) fn assigned(name: &str, partitions: &[(i32, &[i32])]) -> create_topics::Request {
    let mut request = create(name, -1);
    request.topics[0].assignments = Vec::from_iter(partitions.iter().map(|(partition_index, brokers)| {
        create_topics::CreatableReplicaAssignment { partition_index: *partition_index, broker_ids: brokers.to_vec() }
    }));
    request
}

pub(super) async fn replicas(client: &mut Client) -> Vec<Vec<i32>> {
    let topic = client.call(metadata::Request::default()).await.topics.remove(0);
    topic.partitions.into_iter().map(|partition| partition.replica_nodes).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_place_and_move_replicas() {
    use alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};
    let mut cluster = start_cluster(3).await;
    let mut client = Client::of(cluster.broker(1).unwrap()).await;
    let invalid: [&[(i32, &[i32])]; 5] =
        [&[(0, &[9])], &[(0, &[-1])], &[(0, &[1, 1])], &[(0, &[1]), (2, &[1])], &[(0, &[1]), (1, &[1, 2])]];
    for partitions in invalid {
        assert_eq!(errors(&client.call(assigned("t", partitions)).await), [39], "{partitions:?}");
    }
    let mut contradictory = assigned("t", &[(0, &[1])]);
    contradictory.topics[0].replication_factor = 3;
    assert_eq!(errors(&client.call(contradictory).await), [39]);
    assert_eq!(errors(&client.call(assigned("t", &[(1, &[2]), (0, &[1])])).await), [0; 0]);
    for (count, expected) in [(4, &[39][..]), (3, &[])] {
        let assignments = Some(vec![create_partitions::CreatePartitionsAssignment { broker_ids: vec![2] }]);
        let topics = vec![create_partitions::CreatePartitionsTopic { name: "t".to_owned(), count, assignments }];
        assert_eq!(errors(&client.call(create_partitions::Request { topics, ..Default::default() }).await), expected);
    }
    assert_eq!(replicas(&mut client).await, [[1], [2], [2]]);
    assert_eq!(errors(&client.call(produce("t", 0, batch(&"x".repeat(50_000), 1))).await), [0; 0]);
    let dir = client.call(describe_log_dirs::Request::default()).await.results.remove(0);
    let [here] = &dir.topics.iter().find(|topic| topic.name == "t").unwrap().partitions[..] else { panic!("{dir:?}") };
    assert!(here.partition_index == 0 && here.partition_size > 50_000 && dir.usable_bytes > 0, "{dir:?}");

    // The move cannot end while its target is down.
    cluster.kill(3).unwrap();
    let reassign = |replicas| {
        let partitions = vec![ReassignablePartition { partition_index: 0, replicas }];
        let topics = vec![ReassignableTopic { name: "t".to_owned(), partitions }];
        alter_partition_reassignments::Request { topics, ..Default::default() }
    };
    assert_eq!(errors(&client.call(reassign(Some(vec![3]))).await), [0; 0]);
    assert_eq!(replicas(&mut client).await[0], [3, 1]);
    assert_eq!(errors(&client.call(reassign(None)).await), [0; 0]);
    assert_eq!(replicas(&mut client).await[0][0], 1, "the move is cancelled");
    assert_eq!(errors(&client.call(reassign(Some(vec![3]))).await), [0; 0]);
    let moving = client.call(list_partition_reassignments::Request::default()).await.topics.remove(0).partitions;
    assert_eq!((moving.len(), &moving[0].adding_replicas, &moving[0].removing_replicas), (1, &vec![3], &vec![1]));
    cluster.restart(3).await.unwrap();
    let moved = async {
        while !client.call(list_partition_reassignments::Request::default()).await.topics.is_empty() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE * 2, moved).await.unwrap();
    assert_eq!(replicas(&mut client).await, [[3], [2], [2]]);
    assert_eq!(errors(&client.call(reassign(None)).await), [85]);
    cluster.stop().await.unwrap();
}

/// Returns the leaders of the partitions of the only topic.
async fn leaders(client: &mut Client) -> Vec<i32> {
    let partitions = client.call(metadata::Request::default()).await.topics.remove(0).partitions;
    partitions.iter().map(|partition| partition.leader_id).collect()
}

/// Moves the leaderships. On a busy machine, any replica may win an election, and a transfer may fail.
async fn lead(cluster: &TestCluster, client: &mut Client, wanted: [u32; 3]) {
    for (partition, to) in (0..).zip(wanted) {
        loop {
            let Ok(leader) = u32::try_from(leaders(client).await[partition as usize]) else { continue };
            if leader == to {
                break;
            }
            let address = format!("http://{}", cluster.broker(leader).unwrap().address());
            let channel = tonic::transport::Endpoint::from_shared(address).unwrap().connect().await.unwrap();
            let request =
                v1::TransferLeadershipRequest { topic: Some(topic_ref("t")), partition, to_broker_id: Some(to) };
            AdminClient::new(channel).transfer_leadership(request).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_broker_returns_partitions_to_their_preferred_leaders() {
    let mut cluster = start_cluster(3).await;
    let mut client = Client::of(cluster.broker(1).unwrap()).await;
    client.call(assigned("t", &[(0, &[3, 1, 2]), (1, &[3, 2, 1]), (2, &[1, 2, 3])])).await;
    timeout(PATIENCE, lead(&cluster, &mut client, [1, 2, 1])).await.unwrap();
    let elect = |election_type, partitions: &[i32], timeout_ms| {
        let topic = elect_leaders::TopicPartitions { topic: "t".to_owned(), partitions: partitions.to_vec() };
        elect_leaders::Request { election_type, topic_partitions: Some(vec![topic]), timeout_ms }
    };
    for (request, expected) in
        [(elect(0, &[-1, 0, 2, 3], 0), &[3, 7, 84, 3][..]), (elect(1, &[0], 9000), &[84]), (elect(2, &[], 9000), &[42])]
    {
        assert_eq!(errors(&client.call(request).await), expected);
    }
    let elected = async {
        while leaders(&mut client).await != [3, 3, 1] {
            let results = client.call(elect_leaders::Request::default()).await.replica_election_results;
            assert!(!errors(&results).contains(&84), "{results:?}");
        }
    };
    timeout(PATIENCE, elected).await.unwrap();
    [2, 3].into_iter().for_each(|id| cluster.kill(id).unwrap());
    let offline = async { while errors(&client.call(elect(1, &[0], 9000)).await) != [83] {} };
    timeout(PATIENCE, offline).await.unwrap();
    assert_eq!(errors(&client.call(elect(0, &[0], 9000)).await), [80]);
    cluster.kill(1).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_names_of_internal_topics_are_reserved() {
    let (broker, _dir) = start(&[]).await;
    let (mut client, name) = (Client::of(&broker).await, "__debezium-heartbeat.db");
    assert_eq!(errors(&client.call(create(name, 1)).await), [0; 0]);
    assert_eq!(errors(&client.call(produce(name, 0, batch("a", 1))).await), [0; 0]);
    let listed = client.call(metadata::Request::default()).await.topics.remove(0);
    assert_eq!((listed.name.as_deref(), listed.is_internal), (Some(name), false));
    for reserved in ["__coordinator", "__audit", "__amqp", "__amqp_inbox", "__presence"] {
        assert_eq!(errors(&client.call(create(reserved, 1)).await), [17], "{reserved}");
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_more_than_a_thousand_items_gets_its_own_result() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    // Only the last topic exists.
    let names = Vec::from_iter((0..1100).map(|number| format!("absent-{number}")).chain(["t".to_owned()]));
    let unknown = vec![3; 1100];

    let topics = names.iter().map(|name| create(name, 1).topics.remove(0)).collect();
    let request = create_topics::Request { topics, validate_only: true, timeout_ms: 0 };
    assert_eq!(errors(&client.call(request).await), [36]);
    let described = client.call(describe(&names)).await;
    assert!(errors(&described) == unknown && !described.results[1100].configs.is_empty());
    let resources = names.iter().map(|name| alter(name, &[("segment.ms", Some("5"))]).resources.remove(0)).collect();
    let request = incremental_alter_configs::Request { resources, validate_only: false };
    assert_eq!(errors(&client.call(request).await), unknown);
    let topic =
        |name: &String| create_partitions::CreatePartitionsTopic { name: name.clone(), count: 2, assignments: None };
    let request = create_partitions::Request { topics: names.iter().map(topic).collect(), ..Default::default() };
    assert_eq!(errors(&client.call(request).await), unknown);
    let topic =
        |name: &String| delete_records::DeleteRecordsTopic { name: name.clone(), partitions: vec![Default::default()] };
    let request = delete_records::Request { topics: names.iter().map(topic).collect(), timeout_ms: 0 };
    assert_eq!(errors(&client.call(request).await), unknown);
    let partition =
        alter_partition_reassignments::ReassignablePartition { partition_index: 0, replicas: Some(vec![1]) };
    let topic = |name: &String| alter_partition_reassignments::ReassignableTopic {
        name: name.clone(),
        partitions: vec![partition.clone()],
    };
    let topics = names.iter().map(topic).collect();
    assert_eq!(
        errors(&client.call(alter_partition_reassignments::Request { topics, ..Default::default() }).await),
        unknown
    );
    let topic = |name: &String| delete_topics::DeleteTopicState { name: Some(name.clone()), topic_id: [0; 16] };
    let request = delete_topics::Request { topics: names.iter().map(topic).collect(), ..Default::default() };
    assert_eq!(errors(&client.call(request).await), unknown);

    let topics = ["twice", "once", "twice"].map(|name| create(name, 1).topics.remove(0)).into();
    assert_eq!(errors(&client.call(create_topics::Request { topics, ..Default::default() }).await), [42, 42]);
    let listed = client.call(metadata::Request::default()).await.topics;
    assert_eq!(Vec::from_iter(listed.into_iter().filter_map(|topic| topic.name)), ["once"]);
    broker.stop().await.unwrap();
}
