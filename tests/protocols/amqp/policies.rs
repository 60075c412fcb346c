//! Policies change queues and exchanges that exist, and no declaration notices.

mod routes;

use serde_json::{Value as Json, json};
use tidelog_amqp::wire::method::Method;

use super::client::*;
use super::cluster::Cluster;
use crate::users::{Users as _, until};

const POLICY: &str = "policies/%2F/p";

async fn set(cluster: &Cluster, pattern: &str, definition: Json) -> u16 {
    cluster.manage(&cluster.admin, "PUT", POLICY, json!({ "pattern": pattern, "definition": definition })).await.0
}

/// Returns a client that consumes all that reaches `amq.fanout`.
async fn listener(cluster: &Cluster) -> Client {
    let mut client = cluster.client(1).await;
    client.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), consume("dead", "no-ack")]).await;
    client
}

async fn reject(client: &mut Client, name: &str, body: &str) {
    client.publish("", name, body).await;
    let Ok(Method::GetOk { tag, .. }) = client.call(get(name)).await else { panic!("{name} is empty") };
    client.inbox.clear();
    client.send(Method::Reject { tag, requeue: false }).await;
    client.count(name).await.unwrap();
}

#[tokio::test]
async fn a_policy_reaches_old_new_and_exclusive_queues_on_other_brokers() {
    let cluster = Cluster::secured(3).await;
    let mut dead = listener(&cluster).await;
    let mut client = cluster.client(2).await;
    client.run(&[queue("w1", "", &[]), queue("w2", "exclusive", &[]), exchange("w", "direct", &[])]).await;
    let definition = json!({ "dead-letter-exchange": "amq.fanout", "alternate-exchange": "amq.fanout" });
    assert_eq!(set(&cluster, "^w|amq.direct", definition).await, 201);
    for (name, flag) in [("w1", ""), ("w2", "exclusive"), ("w3", ""), ("w4", "exclusive")] {
        client.run(&[queue(name, flag, &[]), exchange("w", "direct", &[])]).await;
        reject(&mut client, name, name).await;
        assert_eq!(dead.next().await.body, name);
    }
    for name in ["w", "amq.direct"] {
        client.publish(name, "unbound", name).await;
        assert_eq!(dead.next().await.body, name);
    }
}

#[tokio::test]
async fn a_policy_outlasts_a_restart_and_leaves_nothing_behind() {
    let mut cluster = Cluster::secured(1).await;
    listener(&cluster).await.close().await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("w", "", &[])]).await;
    client.publish("", "w", "old").await;
    client.publish("", "w", "new").await;
    client.close().await;
    assert_eq!(set(&cluster, "^w", json!({ "dead-letter-exchange": "amq.fanout", "max-length": 1 })).await, 201);
    let mut client = cluster.client(1).await;
    until("the oldest is a dead letter", async || client.count("dead").await == Ok(1)).await;
    assert_eq!(client.drain("w").await, ["new"]);
    client.close().await;
    cluster.brokers.restart(1).await.unwrap();

    let mut client = cluster.client(1).await;
    reject(&mut client, "w", "before").await;
    assert_eq!(cluster.manage(&cluster.admin, "DELETE", POLICY, json!({})).await.0, 204);
    until("the letter arrives", async || client.drain("dead").await.iter().any(|body| body == "before")).await;
    reject(&mut client, "w", "after").await;
    until("the letter is dropped", async || cluster.metric("dead-letter-dropped") == 1.0).await;
    assert!(cluster.state().queues().all(|queue| queue.configs.policy().length_max.is_none()));
    client.run(&[delete("w")]).await;
    assert!(cluster.state().topics().all(|topic| !topic.name.as_str().starts_with('w')));
}

#[tokio::test]
async fn a_policy_does_not_borrow_the_rights_of_an_owner() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("native", "t").await;
    let mut admin = cluster.client(1).await;
    admin.run(&[queue("w1", "", &[]), queue("w2", "exclusive", &[])]).await;
    cluster.brokers.allow("all vhost:/").await;
    let definition = json!({ "dead-letter-exchange": "", "dead-letter-routing-key": "native" });
    let policy = json!({ "pattern": "^w", "definition": definition });
    assert_eq!(cluster.manage(&cluster.ana, "PUT", POLICY, policy).await.0, 201);
    for name in ["w1", "w2"] {
        reject(&mut admin, name, "m").await;
        let findings = || cluster.broker(1).amqp().findings();
        until("the letter is barred", async || findings().iter().any(|it| it.group.as_deref() == Some(name))).await;
    }
    assert_eq!(admin.count("native").await, Ok(0));
}

#[tokio::test]
async fn a_policy_takes_no_topic_of_another_protocol() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("native", "w.dlq").await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("native", "", &[]), queue("w", "", &[])]).await;
    let definition = json!({ "dead-letter-exchange": "x", "max-length": 1 });
    assert_eq!(set(&cluster, "", definition.clone()).await, 400);
    client.run(&[delete("w")]).await;
    assert_eq!(set(&cluster, "", definition).await, 201);
    client.run(&[queue("w", "", &[])]).await;
    assert!(cluster.broker(1).amqp().findings()[0].message.contains("w.dlq was not created"));
    assert!(
        cluster.state().queues().all(|it| it.dead_letter_topic.is_none() && it.configs.policy().length_max.is_none())
    );
}

#[tokio::test]
async fn a_refused_policy_leaves_native_dead_letters_alone() {
    use tidelog_proto::api::v1::PutQueueRequest;
    use tidelog_proto::api::v1::queues_client::QueuesClient;

    use super::cluster::signed;

    let cluster = Cluster::secured(1).await;
    cluster.client(1).await.run(&[queue("w0", "", &[]), queue("w", "", &[])]).await;
    let dead_letter_topic = Some("failures".into());
    let request =
        PutQueueRequest { name: "w".into(), dead_letter_topic, attach_dead_letter_topic: true, ..Default::default() };
    QueuesClient::new(cluster.channel(1).await).put_queue(signed(&cluster.admin, request)).await.unwrap();
    let before = cluster.topology_changes().await;
    assert_eq!(set(&cluster, "^w", json!({ "dead-letter-exchange": "amq.fanout" })).await, 400);
    assert_eq!(cluster.topology_changes().await, before);
    assert!(cluster.state().topics().all(|topic| !topic.name.as_str().contains(".dlq")));
}

#[tokio::test]
async fn a_full_queue_can_make_dead_letters_of_what_it_refuses() {
    let cluster = Cluster::secured(1).await;
    let mut dead = listener(&cluster).await;
    let definition = json!({ "dead-letter-exchange": "amq.fanout", "max-length": 0, "overflow": "reject-publish-dlx" });
    assert_eq!(set(&cluster, "^w", definition).await, 201);
    let mut client = cluster.client(1).await;
    for (name, flag) in [("w1", ""), ("w2", "exclusive")] {
        client.run(&[Method::ConfirmSelect { no_wait: false }, queue(name, flag, &[])]).await;
        client.publish("", name, name).await;
        assert!(matches!(client.answer().await, Ok(Method::Nack { .. })));
        assert_eq!(dead.next().await.body, name);
    }
}

#[tokio::test]
async fn only_a_user_with_rights_on_a_native_queue_puts_it_under_policies() {
    let cluster = Cluster::secured(1).await;
    cluster.create_native("w", "t").await;
    let mut dead = listener(&cluster).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("w", "", &[])]).await;
    assert_eq!(set(&cluster, "^w", json!({ "dead-letter-exchange": "amq.fanout" })).await, 201);
    cluster.brokers.allow("all vhost:/").await;
    for (token, status) in [(&cluster.ana, 401), (&cluster.admin, 204)] {
        assert_eq!(cluster.manage(token, "PUT", "queues/%2F/w/policies", json!({})).await.0, status);
    }
    reject(&mut client, "w", "m").await;
    assert_eq!(dead.next().await.body, "m");
}
