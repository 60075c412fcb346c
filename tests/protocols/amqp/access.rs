//! Logins, revocations, quotas and the audit log.

use std::num::NonZeroU64;

use tidelog_amqp::wire::method::Method;
use tidelog_broker::access::permit::OWN_CLIENT;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::queues_client::QueuesClient;
use tidelog_proto::security::{AMQP_TOPIC, AUDIT_TOPIC, Quota};
use tidelog_raft::metadata::security::{SecurityCommand, UserChange};
use tonic::Code;

use super::client::*;
use super::cluster::{Cluster, named, signed};
use crate::users::{Users as _, ana, until};

#[tokio::test]
async fn a_connection_lasts_as_long_as_its_latest_credentials() {
    let cluster = Cluster::secured(1).await;
    let ((id, first), broker) = (cluster.brokers.token("ana").await, cluster.broker(1));
    let renewed_by = async |token: &str| {
        let (mut client, secret) = (Client::log_in(broker, &first).await.unwrap(), short(token).0);
        client.write(&framed(0, &Method::UpdateSecret { secret, reason: short("") })).await;
        client.answer().await.map(|_| client)
    };
    assert_eq!(renewed_by(&cluster.admin).await.err(), Some(530));
    let (mut old, mut renewed) = (renewed_by(&first).await.unwrap(), renewed_by(&cluster.ana).await.unwrap());
    cluster.brokers.change(SecurityCommand::DeleteToken { id }).await;
    assert_eq!(old.answer().await, Err(320));
    renewed.run(&[queue("q", "exclusive", &[])]).await;
    cluster
        .brokers
        .change(SecurityCommand::AlterUser(UserChange { enabled: Some(false), ..UserChange::new(ana()) }))
        .await;
    assert_eq!(renewed.answer().await, Err(320));
    for password in ["guest", "", &first, &cluster.ana] {
        assert_eq!(Client::log_in(broker, password).await.err(), Some(403));
    }
}

#[tokio::test]
async fn a_consumer_gets_no_message_after_its_permission_is_withdrawn() {
    let cluster = Cluster::secured(1).await;
    let (mut admin, mut stored, mut own) = (cluster.client(1).await, cluster.as_ana().await, cluster.as_ana().await);
    stored.run(&[queue("q", "", &[]), consume("q", "no-ack")]).await;
    own.run(&[queue("own", "exclusive", &[]), consume("own", "no-ack")]).await;
    cluster.brokers.allow("all group:*").await;
    for (client, name) in [(&mut stored, "q"), (&mut own, "own")] {
        admin.publish("", name, "secret").await;
        assert_eq!((client.answer().await, client.inbox.len()), (Err(403), 0));
        until("the message is ready", async || client.count(name).await == Ok(1)).await;
    }
}

#[tokio::test]
async fn an_idle_consumer_loses_its_messages_with_its_permission() {
    let cluster = Cluster::secured(1).await;
    let (mut admin, mut client) = (cluster.client(1).await, cluster.as_ana().await);
    client.run(&[queue("q", "", &[]), consume("q", "exclusive")]).await;
    admin.publish("", "q", "held").await;
    client.next().await;
    cluster.brokers.allow("").await;
    assert_eq!(client.answer().await, Err(403));
    assert_eq!(admin.drain("q").await, ["held"]);
}

#[tokio::test]
async fn each_quota_delays_only_its_user_until_it_is_lifted() {
    let (cluster, one, none) = (Cluster::secured(1).await, NonZeroU64::new(1), Quota::default());
    let (mut admin, mut client) = (cluster.client(1).await, cluster.as_ana().await);
    let [produce, fetch] = [Quota { produce_bytes: one, ..none }, Quota { fetch_bytes: one, ..none }];
    for quota in [produce, fetch, Quota { requests: one, ..none }] {
        let before = cluster.metric("throttled_seconds");
        cluster.brokers.change(SecurityCommand::SetQuota { user: Some(ana()), quota: Some(quota) }).await;
        // The message is returned, so its bytes count in both directions.
        client.publish("", "nowhere", &"x".repeat(1000)).await;
        client.write(&framed(1, &PROBE).repeat(100)).await;
        until("the quota applies", async || cluster.metric("throttled_seconds") > before).await;
        admin.run(&[PROBE; 100]).await;
        cluster.brokers.change(SecurityCommand::SetQuota { user: Some(ana()), quota: None }).await;
        for _ in 0..100 {
            client.answer().await.unwrap();
        }
        assert_eq!(client.next().await.body.len(), 1000);
    }
}

/// While its reader waited for a quota, a lost connection took and acknowledged every message.
#[tokio::test]
async fn a_consumer_without_acks_takes_no_more_messages_after_a_failed_write() {
    let cluster = Cluster::secured(1).await;
    let (mut admin, mut client) = (cluster.client(1).await, cluster.as_ana().await);
    client.run(&[queue("q", "", &[]), consume("q", "no-ack")]).await;
    let quota = Some(Quota { produce_bytes: NonZeroU64::new(1), ..Quota::default() });
    cluster.brokers.change(SecurityCommand::SetQuota { user: Some(ana()), quota }).await;
    client.publish("", "nowhere", &"x".repeat(1000)).await;
    drop(client);
    let is_kept = async || {
        admin.publish("", "q", &"x".repeat(100_000)).await;
        admin.count("q").await.unwrap() > 10
    };
    until("messages stay in the queue", is_kept).await;
}

#[tokio::test]
async fn changes_refusals_and_failed_logins_are_audited() {
    let cluster = Cluster::secured(1).await;
    let mut client = cluster.as_ana().await;
    client.run(&[exchange("x", "topic", &[]), queue("q", "", &[]), bind("q", "x", "#"), delete("q")]).await;
    cluster.brokers.allow("").await;
    client.publish("x", "", "m").await;
    assert_eq!(client.answer().await, Err(403));
    assert!(Client::log_in(cluster.broker(1), "guest").await.is_err());
    for expected in [
        "change exchange.declare ana create topic:x done",
        "change queue.declare ana create topic:q done",
        "change queue.bind ana alter group:q done",
        "change queue.delete ana delete group:q done",
        "refused basic.publish ana write topic:x",
        "unauthenticated connection.start-ok",
    ] {
        let is_expected = |record: &v1::Record| {
            let event: serde_json::Value = serde_json::from_slice(record.value.as_ref().unwrap()).unwrap();
            let fields = ["event", "call", "principal", "permission", "outcome"];
            fields.map(|field| event[field].as_str().unwrap_or_default()).join(" ").starts_with(expected)
        };
        until(expected, async || cluster.records(AUDIT_TOPIC).await.iter().any(is_expected)).await;
    }
}

#[tokio::test]
async fn only_brokers_write_the_topology() {
    for (cluster, count) in [(Cluster::secured(2).await, 2), (Cluster::start(1).await, 1)] {
        let records = vec![v1::NewRecord { key: Some("1".into()), ..Default::default() }];
        let write = v1::ProduceRecordsRequest { topic: named(AMQP_TOPIC), records, ..Default::default() };
        for id in 1..=count {
            // A queue of this name gets another topic.
            let mut client = cluster.client(id).await;
            client.run(&[exchange(&format!("x{id}"), "topic", &[]), queue(AMQP_TOPIC, "", &[])]).await;
            client.publish("", AMQP_TOPIC, "m").await;
            assert_eq!(client.drain(AMQP_TOPIC).await, ["m"]);
            let mut native = BrokerClient::new(cluster.channel(id).await);
            let answer = format!("{:?}", native.produce_records(signed(&cluster.admin, write.clone())).await);
            assert!(answer.contains("internal") && !answer.contains("Appended"), "{answer}");
            for token in ["", &cluster.admin].into_iter().filter(|_| !cluster.admin.is_empty()) {
                let mut request = signed(token, write.clone());
                request.metadata_mut().insert(OWN_CLIENT, "1".parse().unwrap());
                assert_eq!(native.produce_records(request).await.unwrap_err().code(), Code::Unauthenticated);
            }
        }
    }
}

#[tokio::test]
async fn a_hold_on_a_low_disk_needs_the_consent_of_the_topic() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("native", "t").await;
    cluster.client(1).await.run(&[queue("q", "", &[])]).await;
    let mut queues = QueuesClient::new(cluster.channel(1).await);
    for (name, value, rule, refusal) in [
        ("native", "hold", "", Some(Code::PermissionDenied)),
        ("native", "hold", "alter-configs topic:t", None),
        ("native", "hold", "", None),
        ("native", "evict", "", None),
        ("native", "hold", "", Some(Code::PermissionDenied)),
        // The topic of an AMQP queue allows the longest hold.
        ("q", "evict", "", None),
        ("q", "hold", "", None),
    ] {
        cluster.brokers.allow(&format!("alter group:*, read topic:*, {rule}")).await;
        let configs = vec![v1::ConfigChange { key: "on_disk_low".into(), value: Some(value.into()) }];
        let request = signed(&cluster.ana, v1::PutQueueRequest { name: name.into(), configs, ..Default::default() });
        assert_eq!(queues.put_queue(request).await.err().map(|it| it.code()), refusal, "{name} {value} {rule}");
    }
}
