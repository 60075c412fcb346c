//! A member that keeps reconnecting, and releases nothing, does not stop its group.
#![allow(clippy::unwrap_used, reason = "tests")]

use futures_util::stream::{self, StreamExt as _};
use tidelog_client::{Position, Record};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::groups_client::GroupsClient;
use tidelog_prove::until;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::running::{PATIENCE, Running, next, send};

fn subscription() -> v1::MemberSubscription {
    v1::MemberSubscription {
        group_id: "billing".to_owned(),
        member_id: "restless".to_owned(),
        topics: vec!["orders".to_owned()],
        session_timeout_ms: 2000,
        rebalance_timeout_ms: 1000,
        ..Default::default()
    }
}

/// Opens a stream, and closes it after the first assignment. Returns the number of assigned partitions, or `None` if
/// the coordinator refuses the member.
async fn connect(channel: &Channel, subscription: v1::MemberSubscription) -> Option<usize> {
    let subscribe = v1::JoinRequest { step: Some(v1::join_request::Step::Subscribe(subscription)) };
    let requests = stream::iter([subscribe]).chain(stream::pending());
    let mut events = GroupsClient::new(channel.clone()).join(requests).await.ok()?.into_inner();
    match events.message().await.ok()??.event? {
        v1::join_response::Event::Assignment(assignment) => {
            Some(assignment.topics.iter().map(|topic| topic.partitions.len()).sum())
        }
        _ => None,
    }
}

/// Lets a member take both partitions of a topic, and reconnect with each of its `subscriptions`. Checks that a second
/// member receives a record meanwhile.
async fn second_member_reads(mut subscriptions: impl FnMut() -> v1::MemberSubscription) {
    let (running, client) = Running::with_topic("orders", 2).await;
    send(&client, (0..2).map(|partition| Record::to("orders").partition(partition).value("v"))).await;
    // The first call for a group creates the topic of the coordinators.
    assert!(client.admin().describe_group("billing").await.is_err());
    let address = format!("http://{}", running.broker.address());
    let channel = Channel::from_shared(address).unwrap().connect().await.unwrap();
    let owns_both = async || (connect(&channel, subscriptions()).await == Some(2)).then_some(());
    until("the first member owns both partitions", owns_both).await;

    let reconnecting = until("the second member reads", async || {
        connect(&channel, subscriptions()).await;
        None::<()>
    });
    let reading = async {
        let member = client.consumer().group("billing").subscribe(["orders"]).start(Position::Start);
        let mut consumer = member.build().await.unwrap();
        next(&mut consumer).await;
        consumer
    };
    let consumer = tokio::select! {
        () = reconnecting => unreachable!("the first member reconnects until the test fails"),
        consumer = reading => consumer,
    };
    timeout(PATIENCE, consumer.close()).await.unwrap().unwrap();
    running.stop().await;
}

/// Regression test: each new stream started the rebalance timeout again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rebalance_timeout_runs_on_across_the_streams_of_a_member() {
    second_member_reads(subscription).await;
}

/// Regression test: each process took over all partitions of the last one, with a new rebalance timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_static_member_that_keeps_restarting_releases_revoked_partitions() {
    let mut starts = 0;
    second_member_reads(|| {
        starts += 1;
        let member_id = format!("process-{starts}");
        v1::MemberSubscription { member_id, instance_id: Some("one".to_owned()), ..subscription() }
    })
    .await;
}
