//! The broker keeps confirmed messages and dead letters through deletions, restarts and a full disk.

use std::time::{Duration, Instant};

use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::table::Value;
use tidelog_broker::data_plane::DiskShortage;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_client::AdminClient;

use super::client::*;
use super::cluster::{Cluster, named};
use super::disk::with_full_disk;
use crate::users::until;

const TO_FANOUT: (&str, Value<'static>) = ("x-dead-letter-exchange", Value::of_text("amq.fanout"));

#[tokio::test]
async fn dead_letters_are_forwarded_before_their_queue_is_deleted() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), queue("q", "", &[TO_FANOUT])]).await;
    client.publish("", "q", "letter").await;
    client.run(&[get("q")]).await;
    client.send(Method::Reject { tag: 1, requeue: false }).await;
    client.run(&[delete("q")]).await;
    until("the storage is deleted", async || cluster.state().queues().len() == 1).await;
    assert_eq!(client.count("dead").await, Ok(1));
}

#[tokio::test]
async fn a_letter_that_a_client_publishes_again_is_no_circle() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    for (name, next) in [("a", "b"), ("b", "work")] {
        let route = [("x-dead-letter-exchange", ""), ("x-dead-letter-routing-key", next)];
        let [exchange, key] = route.map(|(name, text)| (name, Value::of_text(text)));
        client.run(&[queue(name, "", &[exchange, key, ("x-message-ttl", Value(b'b', &[1]))])]).await;
    }
    client.run(&[queue("work", "", &[]), consume("work", "no-ack")]).await;
    client.publish("", "a", "first").await;
    let letter = client.next().await;
    client.write(&message(&publish("", "a"), &letter.properties(), "again")).await;
    assert_eq!(client.next().await.body, "again");
}

#[tokio::test]
async fn a_deletion_if_empty_takes_no_confirmed_message() {
    let cluster = Cluster::start(1).await;
    let mut deleter = cluster.client(1).await;
    for name in ["a", "b", "c"] {
        let mut publisher = cluster.client(1).await;
        publisher.run(&[queue(name, "", &[]), Method::ConfirmSelect { no_wait: false }]).await;
        deleter.send(Method::QueueDelete { name: name.into(), if_unused: false, if_empty: true, no_wait: false }).await;
        publisher.publish("", name, "m").await;
        let is_confirmed = matches!(publisher.next().await.method, Method::Ack { .. });
        assert!(!(deleter.answer().await.is_ok() && is_confirmed));
    }
}

/// Only a transaction with a single message noticed that its queue was being counted.
#[tokio::test]
async fn a_deletion_if_empty_takes_no_committed_messages() {
    let cluster = Cluster::start(1).await;
    let mut deleter = cluster.client(1).await;
    let mut consumer = cluster.client(1).await;
    consumer.run(&[queue("other", "", &[]), consume("other", "no-ack")]).await;
    for lead_ms in [0, 1, 2, 4, 8, 16] {
        let name = format!("q{lead_ms}");
        let mut publisher = cluster.client(1).await;
        publisher.run(&[queue(&name, "", &[]), Method::TxSelect]).await;
        publisher.publish("", &name, "first").await;
        publisher.publish("", &name, "second").await;
        publisher.publish("", "other", "third").await;
        publisher.run(&[PROBE]).await;
        deleter.send(Method::QueueDelete { name, if_unused: false, if_empty: true, no_wait: false }).await;
        tokio::time::sleep(Duration::from_millis(lead_ms)).await;
        let is_committed = publisher.call(Method::TxCommit).await.is_ok();
        let is_deleted = deleter.answer().await.is_ok();
        let is_returned = !publisher.inbox.is_empty();
        assert!(!(is_deleted && is_committed) || is_returned, "with a lead of {lead_ms} ms");
        // The commit is atomic.
        consumer.publish("", "other", "end").await;
        if is_committed {
            assert_eq!(consumer.next().await.body, "third");
        }
        assert_eq!(consumer.next().await.body, "end");
    }
}

#[tokio::test]
async fn a_commit_after_a_deletion_if_empty_reaches_the_other_queues() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    for name in ["deleted", "kept"] {
        client.run(&[queue(name, "", &[]), bind(name, "amq.fanout", "")]).await;
    }
    let mut publisher = cluster.client(1).await;
    publisher.run(&[Method::TxSelect]).await;
    publisher.publish("amq.fanout", "", "m").await;
    publisher.run(&[PROBE]).await;
    let name = "deleted".into();
    client.run(&[Method::QueueDelete { name, if_unused: false, if_empty: true, no_wait: false }]).await;

    publisher.run(&[Method::TxCommit]).await;

    assert_eq!(client.drain("kept").await, ["m"]);
}

#[tokio::test]
async fn a_queue_does_not_expire_while_the_cluster_is_down() {
    let (mut cluster, expires) = (Cluster::start(1).await, Duration::from_secs(3));
    cluster.client(1).await.run(&[queue("q", "", &[("x-expires", Value(b's', &3000_i16.to_be_bytes()))])]).await;
    cluster.brokers.kill(1).unwrap();
    // The outage must last as long as `x-expires`, by the wall clock.
    tokio::time::sleep(expires).await;
    let restarted = Instant::now();
    cluster.brokers.restart(1).await.unwrap();
    until("the queue expires", async || cluster.state().queues().len() == 0).await;
    assert!(restarted.elapsed() >= expires);
}

#[tokio::test]
async fn with_a_full_disk_consumers_start_and_queues_are_deleted() {
    let (cluster, shortage) = (Cluster::start(1).await, DiskShortage { free_bytes: 0, reserve_bytes: 1 });
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "", &[])]).await;
    // The broker measures its disk now and then.
    let stay_full = async {
        loop {
            cluster.broker(1).node().plane.set_disk_shortage(Some(shortage));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let methods = [consume("q", ""), delete("q")];
    tokio::select! {
        biased;
        () = stay_full => {}
        () = client.run(&methods) => {}
    }
}

#[tokio::test]
async fn the_topic_of_a_queue_cannot_become_compacted() {
    let cluster = Cluster::start(1).await;
    cluster.client(1).await.run(&[queue("q", "", &[])]).await;
    let changes = vec![v1::ConfigChange { key: "cleanup_policy".into(), value: Some("compact".into()) }];
    let topics = vec![v1::TopicConfigChanges { topic: named("q"), changes }];
    let request = v1::AlterTopicConfigsRequest { topics, validate_only: false };
    let response = AdminClient::new(cluster.channel(1).await).alter_topic_configs(request).await.unwrap();
    assert!(response.into_inner().results.remove(0).error.unwrap().message.contains("compaction"));
}

#[tokio::test]
async fn a_letter_that_must_arrive_raises_an_alert_and_waits_for_a_route() {
    let cluster = Cluster::start(1).await;
    let (mut client, strategy) = (cluster.client(1).await, ("x-dead-letter-strategy", Value::of_text("at-least-once")));
    client.run(&[queue("q", "", &[TO_FANOUT, strategy, ("x-message-ttl", Value(b'b', &[1]))])]).await;
    client.publish("", "q", "letter").await;
    until("the alert is due", async || cluster.broker(1).amqp().findings().len() == 1).await;
    client.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), consume("dead", "")]).await;
    assert_eq!(client.next().await.body, "letter");
}

/// The copy stayed in the broker's producer, which sent it to the next topic of that name.
#[tokio::test]
async fn a_copy_that_waits_for_a_deleted_queue_does_not_reach_its_successor() {
    let cluster = Cluster::start(1).await;
    let plane = &cluster.broker(1).node().plane;
    let mut client = cluster.client(1).await;
    let mut publisher = cluster.client(1).await;
    client.run(&[queue("q", "", &[])]).await;
    let delete_behind_publish = async {
        publisher.publish("", "q", "old").await;
        publisher.run(&[PROBE]).await;
        client.run(&[delete("q")]).await;
    };
    with_full_disk(&cluster, delete_behind_publish).await;
    plane.set_disk_shortage(None);
    client.run(&[queue("q", "", &[])]).await;
    client.publish("", "q", "new").await;
    assert_eq!(client.drain("q").await, ["new"]);
}
