//! Groups on a real coordinator. `consumer_groups::classic::tests` has the rules of rebalances.

use std::time::Instant;

use super::client::{Client, PATIENCE, create, errors, start};
use crate::kafka::codec::{delete_groups, describe_groups, find_coordinator, heartbeat, join_group};
use crate::kafka::codec::{leave_group, offset_commit, offset_fetch, sync_group};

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

/// Waits until the broker coordinates the group `g`.
pub(super) async fn find(client: &mut Client) {
    client.call(find_coordinator::Request { coordinator_keys: vec!["g".to_owned()], ..Default::default() }).await;
    let request = describe_groups::Request { groups: vec!["g".to_owned()], ..Default::default() };
    let deadline = Instant::now() + PATIENCE;
    while !errors(&client.call(request.clone()).await).is_empty() {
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
    assert_eq!(client.call(sync.clone()).await.assignment, "all");
    for (id, generation, expected) in [(member_id(), 2, &[22][..]), (String::new(), -1, &[25]), (member_id(), 1, &[])] {
        assert_eq!(errors(&client.call(commit(&id, generation, "note")).await), expected);
    }
    broker.stop().await.unwrap();

    let (broker, _unused) = start(&[("data_dir", dir.path().to_str().unwrap())]).await;
    let mut client = Client::of(&broker).await;
    find(&mut client).await;
    let heartbeat =
        heartbeat::Request { group_id: group_id(), generation_id: 1, member_id: member_id(), group_instance_id: None };
    assert_eq!(client.call(heartbeat).await.error_code, 0);
    assert_eq!(client.call(sync_group::Request { assignments: Vec::new(), ..sync }).await.assignment, "all");
    let groups = vec![offset_fetch::OffsetFetchRequestGroup { group_id: group_id(), topics: None }];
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
