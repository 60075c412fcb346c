//! The routes of dead letters while policies change, and the keys that publishers choose.

use serde_json::json;
use tidelog_amqp::wire::field::Short;
use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::{Properties, Property};
use tidelog_amqp::wire::table::Value;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::queues_client::QueuesClient;
use tidelog_proto::api::v1::{self, DescribeQueueRequest};
use tidelog_raft::metadata::security::SecurityCommand;

use super::{POLICY, listener, reject, set};
use crate::amqp::client::*;
use crate::amqp::cluster::{Cluster, FORMER_WRITER, named, signed};
use crate::users::{Users as _, ana, until};

fn is_stuck(cluster: &Cluster, queue: &str) -> bool {
    cluster.broker(1).amqp().findings().iter().any(|it| it.group.as_deref() == Some(queue))
}

/// Waits until queues have `count` messages together, and fails if a dead letter is dropped.
async fn await_total(cluster: &Cluster, names: &[&str], count: u32) {
    let mut client = cluster.client(1).await;
    until("all messages are counted", async || {
        assert_eq!(cluster.metric("dead-letter-dropped"), 0.0);
        let mut total = 0;
        for name in names {
            total += client.count(name).await.unwrap();
        }
        total >= count
    })
    .await;
}

/// The route ended at once, and the length only when the native queue was altered.
#[tokio::test]
async fn a_full_queue_loses_nothing_while_its_policy_is_deleted_or_changed() {
    let cluster = Cluster::secured(1).await;
    let mut client = cluster.client(1).await;
    client.run(&["dead", "w1", "w2", "w3", "w4"].map(|name| queue(name, "", &[]))).await;
    client.run(&[bind("dead", "amq.fanout", ""), Method::ConfirmSelect { no_wait: false }]).await;
    let mut published = 0;
    for (method, definition) in [
        ("DELETE", json!({})),
        ("PUT", json!({ "max-length": 100_000 })),
        ("PUT", json!({ "max-length": 100_000, "overflow": "reject-publish" })),
        ("PUT", json!({ "dead-letter-exchange": "unbound" })),
    ] {
        assert!(set(&cluster, "^w", json!({ "dead-letter-exchange": "amq.fanout", "max-length": 1 })).await < 300);
        let is_changed = std::cell::Cell::new(false);
        let change = async {
            let policy = json!({ "pattern": "^w", "definition": definition });
            assert_eq!(cluster.manage(&cluster.admin, method, POLICY, policy).await.0, 204);
            is_changed.set(true);
        };
        let load = async {
            while !is_changed.get() {
                client.publish("", "w4", "m").await;
                assert!(matches!(client.answer().await, Ok(Method::Ack { .. })));
                published += 1;
            }
        };
        tokio::join!(change, load);
        await_total(&cluster, &["dead", "w4"], published).await;
    }
}

/// A message kept the time to live of a deleted policy, but not its route.
#[tokio::test]
async fn a_message_that_expires_by_a_deleted_policy_takes_its_route() {
    let mut cluster = Cluster::secured(1).await;
    let mut holder = cluster.client(1).await;
    holder.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), queue("w", "", &[])]).await;
    assert_eq!(set(&cluster, "^w", json!({ "dead-letter-exchange": "amq.fanout", "message-ttl": 500 })).await, 201);
    holder.run(&[consume("w", "")]).await;
    holder.publish("", "w", "held").await;
    holder.next().await;
    let mut owner = cluster.client(1).await;
    owner.run(&[queue("w2", "exclusive", &[]), consume("w2", "")]).await;
    owner.publish("", "w2", "held").await;
    owner.next().await;
    assert_eq!(cluster.manage(&cluster.admin, "DELETE", POLICY, json!({})).await.0, 204);
    owner.run(&[Method::Cancel { consumer: "w2".into(), no_wait: false }]).await;
    owner.send(Method::Reject { tag: 1, requeue: true }).await;
    await_total(&cluster, &["dead"], 1).await;
    owner.close().await;
    holder.close().await;
    cluster.brokers.restart(1).await.unwrap();
    await_total(&cluster, &["dead"], 2).await;
}

/// The change waited for the letter, and was refused.
#[tokio::test]
async fn a_barred_letter_outlasts_its_policy_and_takes_the_next_route() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("native", "t").await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("w", "", &[]), queue("dead", "", &[])]).await;
    let to = |key| json!({ "dead-letter-exchange": "", "dead-letter-routing-key": key });
    assert_eq!(set(&cluster, "^w", to("native")).await, 201);
    reject(&mut client, "w", "m").await;
    until("the letter is barred", async || is_stuck(&cluster, "w")).await;
    assert_eq!(cluster.manage(&cluster.admin, "DELETE", POLICY, json!({})).await.0, 204);
    assert_eq!(set(&cluster, "^w", to("dead")).await, 201);
    await_total(&cluster, &["dead"], 1).await;
    assert_eq!(client.count("native").await, Ok(0));
}

/// The keys of a publisher reached every queue that the owner of the first one may write to.
#[tokio::test]
async fn a_publisher_does_not_borrow_the_rights_of_an_owner() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("native", "t").await;
    let mut admin = cluster.client(1).await;
    admin.run(&[queue("native", "", &[]), queue("denied", "", &[])]).await;
    cluster.brokers.allow("all vhost:/, deny write topic:denied").await;
    let mut client = cluster.as_ana().await;
    let arguments = [("x-dead-letter-exchange", Value::of_text("")), ("x-message-ttl", Value(b'b', &[1]))];
    for (name, flag, key, copy) in [
        ("a", "", "none", "native"),
        ("b", "", "none", "denied"),
        ("c", "", "native", "none"),
        ("d", "exclusive", "none", "denied"),
    ] {
        admin.run(&[exchange(name, "fanout", &[]), queue(name, flag, &arguments), bind(name, name, "")]).await;
        let mut keys = Vec::new();
        Value::of_text(copy).write(&mut keys);
        let headers = table(&[("CC", Value(b'A', &keys))]);
        let properties = Properties::default().with(Property::Headers, Some(headers.bytes()));
        client.write(&message(&publish(name, key), &properties, "m")).await;
        if copy == "denied" {
            assert_eq!(client.call(PROBE).await, Err(403));
            admin.write(&message(&publish(name, key), &properties, "m")).await;
            until("the admin's copy arrives", async || admin.drain("denied").await == ["m"]).await;
            continue;
        }
        until("the letter is barred", async || {
            assert_eq!([admin.count("native").await, admin.count("denied").await], [Ok(0); 2], "{name}");
            is_stuck(&cluster, name)
        })
        .await;
    }
    client.publish("a", "denied", "m").await;
    assert_eq!(client.call(PROBE).await, Err(403));
}

/// The key of a record from another protocol reached every queue of the virtual host.
#[tokio::test]
async fn a_record_of_another_protocol_reaches_only_queues_that_all_its_possible_writers_may_write() {
    let cluster = Cluster::secured(1).await;
    let mut admin = cluster.client(1).await;
    let arguments = [("x-dead-letter-exchange", Value::of_text("")), ("x-max-length", Value(b'b', &[0]))];
    admin.run(&[queue("delay", "", &arguments), queue("allowed", "", &[]), queue("denied", "", &[])]).await;
    admin.run(&[bind("delay", "amq.fanout", "")]).await;
    cluster.brokers.allow("write topic:delay, write topic:allowed").await;
    admin.publish("amq.fanout", "denied", "sealed").await;
    until("the admin's letter arrives", async || admin.drain("denied").await == ["sealed"]).await;
    let copied_headers = cluster.records("delay").await.remove(0).headers;
    for key in ["denied", "allowed"] {
        let headers = copied_headers.clone();
        let record = v1::NewRecord { key: Some(key.into()), value: Some("m".into()), headers, ..Default::default() };
        let request = v1::ProduceRecordsRequest { topic: named("delay"), records: vec![record], ..Default::default() };
        BrokerClient::new(cluster.channel(1).await).produce_records(signed(&cluster.ana, request)).await.unwrap();
    }
    until("one letter arrives", async || admin.count("allowed").await == Ok(1)).await;
    until("the other is barred", async || is_stuck(&cluster, "delay")).await;
    cluster.brokers.allow("write topic:denied").await;
    until("the permission releases it", async || admin.count("denied").await == Ok(1)).await;
}

/// Each queue with a dead-letter exchange had a member and a timer for as long as it existed.
#[tokio::test]
async fn a_forwarder_leaves_when_it_is_idle_and_returns_for_the_next_letter() {
    let cluster = Cluster::start(1).await;
    let mut dead = listener(&cluster).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("w", "", &[("x-dead-letter-exchange", Value::of_text("amq.fanout"))])]).await;
    let mut queues = QueuesClient::new(cluster.channel(1).await);
    for body in ["first", "second"] {
        until("the letters have no member", async || {
            let described = queues.describe_queue(DescribeQueueRequest { name: "w.dlq".into() }).await;
            described.is_ok_and(|it| it.into_inner().members.is_empty())
        })
        .await;
        reject(&mut client, "w", body).await;
        assert_eq!(dead.next().await.body, body);
    }
}

/// The second change replaced the former route by one that led nowhere.
#[tokio::test]
async fn a_missing_exchange_does_not_displace_the_former_route() {
    let cluster = Cluster::secured(1).await;
    let mut holder = cluster.client(1).await;
    holder.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), queue("w", "", &[])]).await;
    assert_eq!(set(&cluster, "^w", json!({ "dead-letter-exchange": "amq.fanout", "message-ttl": 500 })).await, 201);
    holder.run(&[consume("w", "")]).await;
    holder.publish("", "w", "held").await;
    holder.next().await;
    assert_eq!(set(&cluster, "^w", json!({ "dead-letter-exchange": "mistyped" })).await, 204);
    assert_eq!(cluster.manage(&cluster.admin, "DELETE", POLICY, json!({})).await.0, 204);
    holder.close().await;
    await_total(&cluster, &["dead"], 1).await;
}

async fn produce(cluster: &Cluster, token: &str, topic: &str, key: &'static str, value: &'static str) {
    let record = v1::NewRecord { key: Some(key.into()), value: Some(value.into()), ..Default::default() };
    let request = v1::ProduceRecordsRequest { topic: named(topic), records: vec![record], ..Default::default() };
    BrokerClient::new(cluster.channel(1).await).produce_records(signed(token, request)).await.unwrap();
}

/// Only the writers at a record's death counted, and they held back all messages from before the policy.
#[tokio::test]
async fn a_former_writer_counts_only_for_the_records_that_it_can_have_written() {
    let mut cluster = Cluster::secured(1).await;
    let mut admin = cluster.client(1).await;
    admin.run(&[queue("w", "", &[]), bind("w", "amq.fanout", "")]).await;
    cluster.brokers.allow("write topic:w").await;
    produce(&cluster, &cluster.ana, "w", "denied", "barred").await;
    admin.publish("amq.fanout", "denied", "sealed").await;
    await_total(&cluster, &["w"], 2).await;
    cluster.brokers.allow("").await;
    until("the former writer and its end are recorded", async || {
        let values = cluster.records("__amqp").await.into_iter().filter_map(|record| record.value);
        values.filter(|value| value.starts_with(&FORMER_WRITER)).count() >= 2
    })
    .await;
    produce(&cluster, &cluster.admin, "w", "denied", "later").await;
    admin.close().await;
    cluster.brokers.restart(1).await.unwrap();
    let mut admin = cluster.client(1).await;
    admin.run(&[queue("denied", "", &[]), consume("denied", "no-ack")]).await;
    assert_eq!(set(&cluster, "^w", json!({ "dead-letter-exchange": "", "max-length": 0 })).await, 201);
    assert_eq!(admin.next().await.body, "sealed");
    assert_eq!(admin.next().await.body, "later");
}

/// The second queue took the letter of the first for a checked message.
#[tokio::test]
async fn a_key_stays_barred_through_a_chain_of_queues() {
    let cluster = Cluster::secured(1).await;
    let mut admin = cluster.client(1).await;
    let to = |exchange| [("x-dead-letter-exchange", Value::of_text(exchange)), ("x-max-length", Value(b'b', &[0]))];
    admin.run(&[queue("first", "", &to("amq.fanout")), bind("first", "amq.topic", "#")]).await;
    admin.run(&[queue("second", "", &to("")), bind("second", "amq.fanout", "")]).await;
    admin.run(&[queue("denied", "", &[]), consume("denied", "no-ack")]).await;
    cluster.brokers.allow("write topic:first, write topic:amq.topic").await;
    produce(&cluster, &cluster.ana, "first", "denied", "record").await;
    let mut client = cluster.as_ana().await;
    client.run(&[Method::ConfirmSelect { no_wait: false }]).await;
    client.publish("amq.topic", "denied", "message").await;
    assert!(matches!(client.answer().await, Ok(Method::Ack { .. })));
    admin.publish("amq.topic", "denied", "allowed").await;
    assert_eq!(admin.next().await.body, "allowed");
}

/// The deletion of the user of an import stalled its delay queues.
#[tokio::test]
async fn a_delay_queue_outlasts_an_owner_that_could_write_to_all_queues() {
    let cluster = Cluster::secured(1).await;
    let arguments = [("x-dead-letter-exchange", Value::of_text("")), ("x-max-length", Value(b'b', &[0]))];
    let mut owner = cluster.as_ana().await;
    owner.run(&[queue("delay", "", &arguments), bind("delay", "amq.fanout", ""), queue("work", "", &[])]).await;
    cluster.brokers.change(SecurityCommand::DeleteUser { name: ana() }).await;
    let mut admin = cluster.client(1).await;
    admin.publish("amq.fanout", "work", "m").await;
    await_total(&cluster, &["work"], 1).await;
}

#[tokio::test]
async fn an_incomplete_import_holds_letters_and_confirms_no_message_without_a_route() {
    let cluster = Cluster::secured(1).await;
    let mut client = cluster.client(1).await;
    cluster.brokers.allow("all vhost:/, deny write topic:other").await;
    assert_eq!(cluster.manage(&cluster.ana, "PUT", "imports/%2F", json!({})).await.0, 401);
    assert_eq!(cluster.manage(&cluster.admin, "PUT", "imports/%2F", json!({})).await.0, 204);
    let findings = || cluster.broker(1).amqp().findings();
    let is_reported = || findings().iter().any(|it| it.message.starts_with("an import into vhost '/' is incomplete"));
    assert!(is_reported());
    client
        .run(&[exchange("x", "fanout", &[]), queue("w", "", &[("x-dead-letter-exchange", Value::of_text("x"))])])
        .await;
    // Another file takes the import over, which still covers the earlier declarations.
    let other = json!({ "fingerprint": "other", "replace": "" });
    assert_eq!(cluster.manage(&cluster.admin, "PUT", "imports/%2F", other.clone()).await.0, 204);
    for method in ["PUT", "DELETE"] {
        assert_eq!(cluster.manage(&cluster.admin, method, "imports/%2F", json!({})).await.0, 400);
    }
    reject(&mut client, "w", "held").await;
    until("the letter waits", async || is_stuck(&cluster, "w")).await;
    client.run(&[Method::ConfirmSelect { no_wait: false }]).await;
    let early = Method::Publish { exchange: "x".into(), key: Short("".into()), mandatory: false, immediate: false };
    client.write(&message(&early, &Properties::default(), "early")).await;
    assert!(matches!(client.answer().await, Ok(Method::Nack { .. })));
    // The letter was dropped here, because the other file has no route for it.
    assert_eq!(cluster.manage(&cluster.admin, "DELETE", "imports/%2F", other).await.0, 204);
    assert!(!is_reported());
    until("the letter waits for a route", async || {
        findings().iter().any(|it| it.message.contains("no queue is bound"))
    })
    .await;
    client.run(&[queue("dead", "", &[]), bind("dead", "x", "")]).await;
    await_total(&cluster, &["dead"], 1).await;
}

/// One of two simultaneous imports ended the hold of the other, and a replaced one went on without a hold.
#[tokio::test]
async fn an_import_keeps_its_own_hold_or_learns_that_it_has_none() {
    let cluster = Cluster::secured(1).await;
    let call = async |method, body| cluster.manage(&cluster.admin, method, "imports/%2F", body).await.0;
    let file = |name| json!({ "fingerprint": name });
    let begun = tokio::join!(call("PUT", file("a")), call("PUT", file("b")));
    assert_eq!((call("DELETE", file("a")).await, call("DELETE", file("b")).await), begun);

    let policy = json!({ "pattern": "q", "definition": { "max-length": 1 } });
    let step = async || cluster.manage(&cluster.admin, "PUT", "policies/%2F/p?import=a", policy.clone()).await.0;
    assert_eq!(call("PUT", file("a")).await, 204);
    assert_eq!(step().await, 201);
    assert_eq!(call("PUT", json!({ "fingerprint": "b", "replace": "earlier" })).await, 400);
    assert_eq!(call("PUT", json!({ "fingerprint": "b", "replace": "earlier,a" })).await, 204);
    assert_eq!(call("DELETE", file("b")).await, 204);
    assert_eq!(step().await, 400);
    assert_eq!(call("DELETE", file("a")).await, 400);
}
