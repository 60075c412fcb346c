//! The consumer protocol of KIP-848 on a real coordinator. `consumer_groups::handover` has the rules of one member.

use std::time::{Duration, Instant};

use tidelog_kafka::codec::consumer_group_heartbeat::{Request, TopicPartitions};
use tidelog_kafka::codec::{Uuid, api_versions, consumer_group_describe, delete_topics, leave_group, list_groups};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::groups_client::GroupsClient;
use tokio::sync::mpsc;
use tonic::transport::Endpoint;

use super::client::{Client, PATIENCE, create, errors, start};
use super::groups::{commit, committed, find, join};
use crate::users::until;

pub(super) fn joining(member_id: &str) -> Request {
    Request {
        group_id: "g".to_owned(),
        member_id: member_id.to_owned(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["t".to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    }
}

/// A member of the group `g`, which reads one topic.
pub(super) struct Member {
    id: String,
    pub(super) epoch: i32,
    topic_id: Uuid,
    assigned: Vec<i32>,
}

impl Member {
    pub(super) async fn join(client: &mut Client, request: Request) -> Self {
        let response = client.call(request).await;
        assert_eq!(response.error_code, 0, "{response:?}");
        Self { id: response.member_id.unwrap(), epoch: response.member_epoch, topic_id: [0; 16], assigned: Vec::new() }
    }

    pub(super) fn request(&self, member_epoch: i32) -> Request {
        Request { group_id: "g".to_owned(), member_id: self.id.clone(), member_epoch, ..Default::default() }
    }

    /// Sends a heartbeat, with a report of the last assignment if `reports` is set. Returns the error code.
    pub(super) async fn beat(&mut self, client: &mut Client, reports: bool) -> i16 {
        let owned = vec![TopicPartitions { topic_id: self.topic_id, partitions: self.assigned.clone() }];
        let response =
            client.call(Request { topic_partitions: reports.then_some(owned), ..self.request(self.epoch) }).await;
        if let Some(mut assignment) = response.assignment.0 {
            let topic = assignment.topic_partitions.pop().unwrap_or_default();
            (self.epoch, self.topic_id, self.assigned) = (response.member_epoch, topic.topic_id, topic.partitions);
        }
        response.error_code
    }

    /// Waits for an assignment of `count` partitions, which it does not report yet.
    pub(super) async fn receive(&mut self, client: &mut Client, count: usize) {
        let deadline = Instant::now() + PATIENCE;
        while self.assigned.len() != count {
            assert_eq!((self.beat(client, true).await, Instant::now() < deadline), (0, true), "{:?}", self.assigned);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    async fn commit(&self, client: &mut Client, epoch: i32, partition: i32) -> Vec<i16> {
        let mut request = commit(&self.id, epoch, "");
        request.topics[0].partitions[0].partition_index = partition;
        errors(&client.call(request).await)
    }
}

/// Returns the state of the group `g`, and how many partitions each member owns and keeps.
pub(super) async fn described(client: &mut Client) -> (String, Vec<[usize; 2]>) {
    let request = consumer_group_describe::Request { group_ids: vec!["g".to_owned()], ..Default::default() };
    let group = client.call(request).await.groups.remove(0);
    let count =
        |it: consumer_group_describe::Assignment| it.topic_partitions.iter().map(|it| it.partitions.len()).sum();
    let members = group.members.into_iter().map(|member| [member.assignment, member.target_assignment].map(count));
    (group.group_state, members.collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_moves_after_its_owner_has_reported_the_revocation_even_to_a_new_coordinator() {
    let (broker, dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    let features = client.call(api_versions::Request::default()).await.finalized_features;
    assert!(features.iter().any(|it| it.name == "group.version" && it.max_version_level == 1));
    client.call(create("t", 2)).await;
    find(&mut client).await;
    let mut a = Member::join(&mut client, joining("a")).await;
    a.receive(&mut client, 2).await;
    let (first_epoch, mut b) = (a.epoch, Member::join(&mut client, joining("b")).await);
    a.receive(&mut client, 1).await;
    let (kept, moved, early_epoch) = (a.assigned[0], 1 - a.assigned[0], b.epoch);
    assert_eq!([a.beat(&mut client, false).await, b.beat(&mut client, true).await], [0, 0]);
    assert_eq!(described(&mut client).await, ("Reconciling".to_owned(), vec![[2, 1], [0, 0]]));
    assert_eq!(a.commit(&mut client, a.epoch, moved).await, [0; 0]);
    broker.stop().await.unwrap();

    let (broker, _unused) = start(&[("data_dir", dir.path().to_str().unwrap())]).await;
    let mut client = Client::of(&broker).await;
    find(&mut client).await;
    assert_eq!([a.beat(&mut client, false).await, a.beat(&mut client, false).await], [16, 0]);
    assert_eq!(described(&mut client).await.1[0][0], 2);
    // A report counts only once the new coordinator has planned, so `a` keeps sending heartbeats, as clients do.
    until("the revoked partition moves", async || {
        assert_eq!([a.beat(&mut client, true).await, b.beat(&mut client, true).await], [0, 0]);
        b.assigned.len() == 1
    })
    .await;
    assert_eq!(described(&mut client).await, ("Stable".to_owned(), vec![[1, 1], [1, 1]]));
    for (member, epoch, partition, expected) in [
        (&a, first_epoch, kept, &[][..]),
        (&a, a.epoch, moved, &[22]),
        (&b, early_epoch, moved, &[113]),
        (&b, i32::MAX, moved, &[113]),
        (&b, b.epoch, moved, &[]),
    ] {
        assert_eq!(member.commit(&mut client, epoch, partition).await, expected, "{} {epoch}", member.id);
    }
    assert_eq!(client.call(a.request(-1)).await.member_epoch, -1);
    assert_eq!((a.beat(&mut client, true).await, a.commit(&mut client, a.epoch, kept).await), (25, vec![25]));
    b.receive(&mut client, 2).await;
    assert_eq!(committed(&mut client).await, [5, 5]);
    for (wanted, count) in [("Consumer", 1), ("classic", 0)] {
        let request = list_groups::Request { types_filter: vec![wanted.to_owned()], ..Default::default() };
        assert_eq!(client.call(request).await.groups.len(), count);
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_grpc_and_kafka_share_a_group() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 2)).await;
    find(&mut client).await;
    let by_pattern =
        Request { subscribed_topic_names: None, subscribed_topic_regex: Some("t.*".into()), ..joining("a") };
    let mut a = Member::join(&mut client, by_pattern).await;
    a.receive(&mut client, 2).await;
    assert_eq!(client.call(join("")).await.error_code, 23, "the subscription is malformed");

    let (requests, mut sent) = mpsc::unbounded_channel();
    let send = |step| requests.send(v1::JoinRequest { step: Some(step) }).unwrap();
    send(v1::join_request::Step::Subscribe(v1::MemberSubscription {
        group_id: "g".to_owned(),
        member_id: "b".to_owned(),
        topics: vec!["t".to_owned()],
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        ..Default::default()
    }));
    let channel = Endpoint::from_shared(format!("http://{}", broker.address())).unwrap().connect().await.unwrap();
    let sent = futures_util::stream::poll_fn(move |context| sent.poll_recv(context));
    let mut events = GroupsClient::new(channel).join(sent).await.unwrap().into_inner();
    a.receive(&mut client, 1).await;
    a.beat(&mut client, true).await;
    let partition = loop {
        let event = tokio::time::timeout(PATIENCE, events.message()).await.unwrap().unwrap().unwrap().event;
        if let Some(v1::join_response::Event::Assignment(assignment)) = event
            && let Some(topic) = assignment.topics.first()
        {
            break topic.partitions[0].partition;
        }
    };
    assert_eq!(i64::from(partition) + i64::from(a.assigned[0]), 1);
    send(v1::join_request::Step::Leave(v1::MemberLeave {}));
    a.receive(&mut client, 2).await;

    client.call(a.request(-1)).await;
    assert_eq!(client.call_in(3, join("")).await.error_code, 0);
    assert_eq!(client.call(joining("a")).await.error_code, 14, "the classic group is rebalancing");
    assert_eq!(described(&mut client).await.0, "");
    drop((requests, events));
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_late_and_invalid_members_get_the_errors_of_kafka() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 2)).await;
    find(&mut client).await;
    let owned = Some(vec![TopicPartitions { topic_id: [1; 16], partitions: vec![0] }]);
    for (expected, request) in [
        (42, joining("")),
        (42, Request { member_epoch: -3, ..joining("a") }),
        (42, Request { subscribed_topic_names: None, ..joining("a") }),
        (42, Request { topic_partitions: owned, ..joining("a") }),
        (25, Request { member_epoch: 1, ..joining("a") }),
        (112, Request { server_assignor: Some("mine".to_owned()), ..joining("a") }),
        (128, Request { subscribed_topic_regex: Some("(".to_owned()), ..joining("a") }),
    ] {
        assert_eq!(client.call(request.clone()).await.error_code, expected, "{request:?}");
    }
    let instance_id = || Some("one".to_owned());
    let fixed = |member_id| Request { instance_id: instance_id(), rebalance_timeout_ms: 1, ..joining(member_id) };
    let mut a = Member::join(&mut client, fixed("a")).await;
    a.receive(&mut client, 2).await;
    assert_eq!(client.call(a.request(i32::MAX)).await.error_code, 110);
    assert_eq!(client.call(fixed("b")).await.error_code, 111);
    assert_eq!(client.call(a.request(-2)).await.member_epoch, -2);
    let mut b = Member::join(&mut client, fixed("b")).await;
    assert_eq!(described(&mut client).await.1[0][0], 2);
    assert_eq!(client.call(Request { instance_id: instance_id(), ..a.request(a.epoch) }).await.error_code, 82);
    b.receive(&mut client, 2).await;

    // In version 0, the broker chooses the ID. `b` never reports the revocation, but releases all when it joins again.
    let (response, deadline) = (client.call_in(0, joining("")).await, Instant::now() + PATIENCE);
    let mut c = Member { id: response.member_id.unwrap(), epoch: response.member_epoch, assigned: Vec::new(), ..a };
    while b.beat(&mut client, false).await != 110 {
        assert!(Instant::now() < deadline, "the late member is not fenced");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Member::join(&mut client, Request { rebalance_timeout_ms: 60_000, ..fixed("b") })
        .await
        .receive(&mut client, 1)
        .await;
    c.receive(&mut client, 1).await;

    let members = vec![leave_group::MemberIdentity { member_id: String::new(), group_instance_id: instance_id() }];
    let removed = client.call(leave_group::Request { group_id: "g".to_owned(), members, ..Default::default() }).await;
    assert_eq!(errors(&removed), [0; 0]);
    c.receive(&mut client, 2).await;
    broker.stop().await.unwrap();
}

/// Regression test: each join started the rebalance timeout again, and released nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_keeps_reconnecting_releases_revoked_partitions() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 2)).await;
    find(&mut client).await;
    Member::join(&mut client, joining("a")).await.receive(&mut client, 2).await;
    let mut b = Member::join(&mut client, joining("b")).await;
    until("the second member gets a partition", async || {
        Member::join(&mut client, joining("a")).await;
        assert_eq!(b.beat(&mut client, true).await, 0);
        b.assigned.len() == 1
    })
    .await;
    broker.stop().await.unwrap();
}

pub(super) fn delete_topic() -> delete_topics::Request {
    delete_topics::Request { topic_names: vec!["t".to_owned()], timeout_ms: 30_000, ..Default::default() }
}

/// Java commits before it releases partitions, and repeated that for five minutes after STALE_MEMBER_EPOCH.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_its_latest_epoch_commits_for_a_recreated_or_unassigned_topic() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    client.call(create("other", 1)).await;
    find(&mut client).await;
    let mut a = Member::join(&mut client, joining("a")).await;
    a.receive(&mut client, 1).await;
    client.call_in(5, delete_topic()).await;
    a.receive(&mut client, 0).await;
    client.call(create("t", 1)).await;
    assert_eq!(a.commit(&mut client, a.epoch, 0).await, [0; 0]);
    assert_eq!(committed(&mut client).await, [0; 0], "the offset of the old topic would skip records of the new one");
    let mut request = commit("a", a.epoch, "");
    request.topics[0].name = "other".to_owned();
    assert_eq!(errors(&client.call(request).await), [0; 0]);
    a.receive(&mut client, 1).await;
    a.beat(&mut client, true).await;
    assert_eq!(a.commit(&mut client, a.epoch, 0).await, [0; 0]);
    assert_eq!(committed(&mut client).await, [5, 5]);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_static_member_keeps_its_instance_id_at_a_new_coordinator() {
    let (broker, dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    find(&mut client).await;
    let fixed = |member_id| Request { instance_id: Some("one".to_owned()), ..joining(member_id) };
    let mut a = Member::join(&mut client, fixed("a")).await;
    broker.stop().await.unwrap();
    let (broker, _unused) = start(&[("data_dir", dir.path().to_str().unwrap())]).await;
    let mut client = Client::of(&broker).await;
    find(&mut client).await;
    assert_eq!(client.call(fixed("b")).await.error_code, 14);
    assert_eq!(a.beat(&mut client, true).await, 0);
    assert_eq!(client.call(fixed("b")).await.error_code, 111);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_subscription_is_accepted_and_an_outdated_epoch_is_not() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    find(&mut client).await;
    let names = (0..1500).map(|number| format!("{number:049}")).chain(["t".to_owned()]);
    let mut a =
        Member::join(&mut client, Request { subscribed_topic_names: Some(names.collect()), ..joining("a") }).await;
    let first = a.request(a.epoch);
    client.call(create("t", 1)).await;
    a.receive(&mut client, 1).await;
    assert_eq!(client.call(first.clone()).await.error_code, 0, "the response may have been lost");
    assert_eq!([a.beat(&mut client, true).await, client.call(first).await.error_code], [0, 110]);
    broker.stop().await.unwrap();
}
