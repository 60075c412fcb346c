//! Groups on a real coordinator. `consumer_groups::classic::tests` has the rules of rebalances.

use std::time::Instant;

use tidelog_broker::consumer_groups::group_lags::GroupLags;
use tidelog_broker::consumer_groups::lag::{compute_lags, unknown_count};
use tidelog_kafka::codec::{
    delete_groups, describe_groups, find_coordinator, heartbeat, join_group, leave_group, list_groups, offset_commit,
    offset_fetch, sync_group,
};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::groups_client::GroupsClient;
use tokio::io::AsyncWriteExt as _;
use tonic::transport::Endpoint;

use super::client::{Client, PATIENCE, batch, create, encoded, errors, framed, produce, start};
use crate::brokers::start_cluster;

pub(super) fn join(member_id: &str) -> join_group::Request {
    join_group::Request {
        group_id: "g".to_owned(),
        session_timeout_ms: 60_000,
        member_id: member_id.to_owned(),
        protocol_type: "consumer".to_owned(),
        protocols: vec![join_group::JoinGroupRequestProtocol { name: "range".to_owned(), metadata: "mine".into() }],
        ..Default::default()
    }
}

pub(super) fn commit(member_id: &str, generation: i32, metadata: &str) -> offset_commit::Request {
    let committed_metadata = Some(metadata.to_owned());
    let partition =
        offset_commit::OffsetCommitRequestPartition { committed_offset: 5, committed_metadata, ..Default::default() };
    offset_commit::Request {
        group_id: "g".to_owned(),
        generation_id_or_member_epoch: generation,
        member_id: member_id.to_owned(),
        topics: vec![offset_commit::OffsetCommitRequestTopic { name: "t".to_owned(), partitions: vec![partition] }],
        ..Default::default()
    }
}

/// Waits until the broker coordinates all groups.
pub(super) async fn find(client: &mut Client) {
    client.call(find_coordinator::Request { coordinator_keys: vec!["g".to_owned()], ..Default::default() }).await;
    let deadline = Instant::now() + PATIENCE;
    while client.call(list_groups::Request::default()).await.error_code != 0 {
        assert!(Instant::now() < deadline, "the broker does not coordinate the group");
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_keeps_its_generation_and_offsets_through_a_restart() {
    let (broker, dir) = start(&[]).await;
    let (mut client, group_id) = (Client::of(&broker).await, || "g".to_owned());
    client.call(create("t", 1)).await;
    find(&mut client).await;
    let invited = client.call(join("")).await;
    let (joined, member_id) = (client.call(join(&invited.member_id)).await, || invited.member_id.clone());
    assert_eq!((invited.error_code, joined.generation_id, &joined.leader), (79, 1, &member_id()));
    assert_eq!(errors(&client.call(commit(&member_id(), 1, "")).await), [27]);
    let assignments = vec![sync_group::SyncGroupRequestAssignment { member_id: member_id(), assignment: "all".into() }];
    let sync = sync_group::Request {
        group_id: group_id(),
        generation_id: 1,
        member_id: member_id(),
        assignments,
        ..Default::default()
    };
    let assigned = Instant::now();
    assert_eq!(client.call(sync.clone()).await.assignment, "all");
    for (id, generation, expected) in [(member_id(), 2, &[22][..]), (String::new(), -1, &[25]), (member_id(), 1, &[])] {
        assert_eq!(errors(&client.call(commit(&id, generation, "note")).await), expected);
    }
    broker.stop().await.unwrap();
    // Regression: the port was closed before a new member had fetched its offsets.
    assert!(assigned.elapsed() >= tidelog_kafka::FETCHES_OFFSETS_WITHIN);

    let (broker, _unused) = start(&[("data_dir", dir.path().to_str().unwrap())]).await;
    let mut client = Client::of(&broker).await;
    find(&mut client).await;
    let heartbeat =
        heartbeat::Request { group_id: group_id(), generation_id: 1, member_id: member_id(), group_instance_id: None };
    assert_eq!(client.call(heartbeat).await.error_code, 0);
    assert_eq!(client.call(sync_group::Request { assignments: Vec::new(), ..sync }).await.assignment, "all");
    let groups = vec![offset_fetch::OffsetFetchRequestGroup { group_id: group_id(), ..Default::default() }];
    let fetched = client.call(offset_fetch::Request { groups, ..Default::default() }).await;
    let offset = &fetched.groups[0].topics[0].partitions[0];
    assert_eq!((offset.committed_offset, offset.metadata.as_deref()), (5, Some("note")));
    let delete = delete_groups::Request { groups_names: vec![group_id()] };
    assert_eq!(errors(&client.call(delete.clone()).await), [68]);
    let members = vec![leave_group::MemberIdentity { member_id: member_id(), group_instance_id: None }];
    client.call(leave_group::Request { group_id: group_id(), members, ..Default::default() }).await;
    assert_eq!(errors(&client.call(delete.clone()).await), [0; 0]);
    assert_eq!(errors(&client.call(delete).await), [69]);
    broker.stop().await.unwrap();
}

pub(super) async fn committed(client: &mut Client) -> Vec<i64> {
    let groups = vec![offset_fetch::OffsetFetchRequestGroup { group_id: "g".to_owned(), ..Default::default() }];
    let topics = client.call(offset_fetch::Request { groups, ..Default::default() }).await.groups.remove(0).topics;
    topics.into_iter().flat_map(|topic| topic.partitions).map(|partition| partition.committed_offset).collect()
}

/// After OFFSET_OUT_OF_RANGE, kafkajs commits -2 or -1, and then expects that the group has no offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_negative_commit_removes_the_offset() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    find(&mut client).await;
    let at = |member_id: &str, generation, offset| {
        let mut request = commit(member_id, generation, "");
        request.topics[0].partitions[0].committed_offset = offset;
        request
    };
    for (offset, expected) in [(-2, &[][..]), (5, &[5]), (-1, &[]), (6, &[6])] {
        assert_eq!(errors(&client.call(at("", -1, offset)).await), [0; 0]);
        assert_eq!(committed(&mut client).await, expected);
    }
    let member_id = client.call(join("")).await.member_id;
    let generation_id = client.call(join(&member_id)).await.generation_id;
    let (group_id, id) = ("g".to_owned(), member_id.clone());
    client.call(sync_group::Request { group_id, generation_id, member_id: id, ..Default::default() }).await;
    assert_eq!(errors(&client.call(at(&member_id, generation_id + 1, -2)).await), [22]);
    assert_eq!(committed(&mut client).await, [6]);
    assert_eq!(errors(&client.call(at(&member_id, generation_id, -2)).await), [0; 0]);
    assert_eq!(committed(&mut client).await, [0; 0]);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_measurement_finds_the_lag_of_thousands_of_offsets() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 40)).await;
    find(&mut client).await;
    for partition in [0, 0, 0, 39] {
        assert_eq!(errors(&client.call(produce("t", partition, batch("a", 1))).await), [0; 0]);
    }
    let deadline = Instant::now() + PATIENCE;
    for number in 0..105 {
        let mut request = offset_commit::Request { group_id: format!("g{number}"), ..commit("", -1, "") };
        request.topics[0].partitions = Vec::from_iter((0..40).map(|partition_index| {
            let committed_offset = if partition_index == 0 { number % 4 } else { 0 };
            offset_commit::OffsetCommitRequestPartition { partition_index, committed_offset, ..Default::default() }
        }));
        while !errors(&client.call(request.clone()).await).is_empty() {
            assert!(Instant::now() < deadline + PATIENCE, "the broker does not coordinate the group");
        }
    }
    // After a restart, the groups are not measured yet. The periodic measurement may come between these two steps.
    let is_unknown = || {
        *broker.services().lags.lock() = GroupLags::default();
        unknown_count(broker.node(), &broker.services().lags) == 105
    };
    assert!(is_unknown() || is_unknown());
    // The second measurement takes the append times from the first.
    for _ in 0..2 {
        compute_lags(broker.node(), &broker.services().lags).await;
        let lags = Vec::from_iter(broker.services().lags.lock().known().map(|(id, lag)| (id.to_string(), *lag)));
        assert_eq!((lags.len(), unknown_count(broker.node(), &broker.services().lags)), (105, 0));
        for (id, lag) in lags {
            assert!(lag.records == 4 - id[1..].parse::<u64>().unwrap() % 4 && lag.age_ms > 0, "{id}: {lag:?}");
        }
    }
    broker.stop().await.unwrap();
}

/// Joins the empty group `g`, and completes the rebalance.
async fn enter(client: &mut Client, request: join_group::Request) -> join_group::Response {
    let joined = client.call_in(if request.group_instance_id.is_some() { 9 } else { 3 }, request).await;
    let (group_id, generation_id, member_id) = ("g".to_owned(), joined.generation_id, joined.member_id.clone());
    let synced = client.call(sync_group::Request { group_id, generation_id, member_id, ..Default::default() }).await;
    assert_eq!(synced.error_code, 0);
    joined
}

/// Returns the state and the kind of the group `g`.
async fn described(client: &mut Client) -> String {
    let request = describe_groups::Request { groups: vec!["g".to_owned()], ..Default::default() };
    let group = client.call(request).await.groups.remove(0);
    let listed = client.call(list_groups::Request::default()).await.groups.pop();
    assert_eq!(group.error_code, if group.group_state == "Dead" { 69 } else { 0 });
    let request = describe_groups::Request { groups: vec!["g".to_owned()], ..Default::default() };
    assert_eq!(client.call_in(5, request).await.groups[0].error_code, 0);
    let expected = (group.group_state != "Dead").then_some((&group.group_state, &group.protocol_type));
    assert_eq!(listed.as_ref().map(|listed| (&listed.group_state, &listed.protocol_type)), expected);
    format!("{}/{}", group.group_state, group.protocol_type)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_group_keeps_its_kind_and_generation_and_takes_any_commit_without_one() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    find(&mut client).await;
    for expected in [1, 2] {
        let joined = enter(&mut client, join_group::Request { protocol_type: "connect".to_owned(), ..join("") }).await;
        assert_eq!(joined.generation_id, expected);
        for (member_id, refusal) in [(joined.member_id.as_str(), 22), ("tool", 25)] {
            assert_eq!(errors(&client.call(commit(member_id, -1, "")).await), [refusal]);
        }
        let (group_id, member_id) = ("g".to_owned(), joined.member_id);
        client.call_in(0, leave_group::Request { group_id, member_id, members: Vec::new() }).await;
        assert_eq!(described(&mut client).await, "Empty/connect");
    }
    assert_eq!(errors(&client.call(delete_groups::Request { groups_names: vec!["g".to_owned()] }).await), [0; 0]);
    assert_eq!(described(&mut client).await, "Dead/");

    // The request ends with the metadata, which is not UTF-8 here.
    let mut binary = encoded(2, &commit("tool", -1, "x"));
    *binary.last_mut().unwrap() = 0xff;
    client.0.write_all(&framed(&binary)).await.unwrap();
    assert_eq!(errors(&client.receive_in::<offset_commit::Request>(2).await.unwrap()), [0; 0]);
    assert_eq!((committed(&mut client).await, described(&mut client).await.as_str()), (vec![5], "Empty/"));
    broker.stop().await.unwrap();
}

/// A leader that took itself for a follower did not watch the topics, so new partitions were never assigned.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_static_leader_returns_as_the_leader_if_it_can_skip_the_assignment() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    find(&mut client).await;
    let request = join_group::Request { group_instance_id: Some("a".to_owned()), ..join("") };
    assert!(!enter(&mut client, request.clone()).await.skip_assignment);
    for (version, expected) in [(9, (true, true, 1)), (8, (false, false, 0))] {
        let joined = client.call_in(version, request.clone()).await;
        assert_eq!((joined.error_code, joined.generation_id), (0, 1));
        assert_eq!((joined.leader == joined.member_id, joined.skip_assignment, joined.members.len()), expected);
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_are_not_listed_as_complete_while_a_coordinator_is_missing() {
    let mut cluster = start_cluster(3).await;
    let mut client = Client::of(cluster.broker(1).unwrap()).await;
    find(&mut client).await;
    [2, 3].into_iter().for_each(|id| cluster.kill(id).unwrap());
    let deadline = Instant::now() + PATIENCE;
    // The coordinators of this broker have no quorum either, but it may have none.
    while client.call(list_groups::Request::default()).await.error_code != 14 {
        assert!(Instant::now() < deadline, "the list still looks complete");
        tokio::task::yield_now().await;
    }
    // Regression test: gRPC returned the list as if it were complete.
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.broker(1).unwrap().address())).unwrap();
    let listed =
        GroupsClient::new(endpoint.connect().await.unwrap()).list_groups(v1::ListGroupsRequest::default()).await;
    assert!(listed.unwrap_err().message().contains("would be missing"));
    cluster.kill(1).unwrap();
}
