//! Connections to different brokers, and brokers that stop.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::{Properties, Property};
use tidelog_amqp::wire::table::Value;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::{BrokerId, PartitionId, TopicName};

use super::client::*;
use super::cluster::Cluster;
use crate::users::until;

const REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// Makes a broker the leader of a topic.
async fn lead(cluster: &Cluster, id: u32, topic: &str) {
    let topic_id = cluster.state().topic_by_name(&TopicName::new(topic).unwrap()).unwrap().id;
    let (identity, to) = (LogIdentity { topic_id, partition: PartitionId::new(0) }, BrokerId::new(id));
    let has_moved = async || {
        let Some(leader) = cluster.broker(id).node().leadership(identity).and_then(|it| it.leader) else {
            return false;
        };
        let open = cluster.broker(leader.get()).node().partitions().get(&identity).cloned();
        if let Some(open) = open.filter(|_| leader != to) {
            open.group.transfer_leadership(Some(to)).await.ok();
        }
        leader == to
    };
    until("the leader changes", has_moved).await;
}

#[tokio::test]
async fn a_connection_outlives_changes_of_leader_and_the_loss_of_another_broker() {
    let mut cluster = Cluster::start(3).await;
    let (mut publisher, mut consumer) = (cluster.client(1).await, cluster.client(2).await);
    publisher.run(&[queue("q", "", &[]), Method::ConfirmSelect { no_wait: false }]).await;
    consumer.run(&[consume("q", "")]).await;
    let mut seen = BTreeSet::new();
    for (tag, leader) in (1..).zip([Some(1), Some(2), Some(3), None]) {
        match leader {
            Some(id) => drop(join_all(["q", "__amqp"].map(|topic| lead(&cluster, id, topic))).await),
            None => cluster.brokers.kill(3).unwrap(),
        }
        publisher.publish("", "q", &tag.to_string()).await;
        assert_eq!(publisher.answer().await, Ok(Method::Ack { tag, multiple: false }));
        // A new leader may deliver an unacknowledged message again.
        while !seen.insert(consumer.next().await.body) {}
        assert_eq!(seen.last(), Some(&tag.to_string()));
        publisher.run(&[bind("q", "amq.direct", &tag.to_string())]).await;
    }
    consumer.send(Method::Ack { tag: 0, multiple: true }).await;
    consumer.close().await;
    assert_eq!(publisher.count("q").await, Ok(0));
}

#[tokio::test]
async fn exclusive_queues_and_direct_replies_cross_brokers_without_a_change_of_metadata() {
    let cluster = Cluster::start(3).await;
    let mut server = cluster.client(1).await;
    server.run(&[queue("rpc", "exclusive", &[]), consume("rpc", "no-ack")]).await;
    let mut round = async || {
        let version = cluster.state().metadata_version();
        for (id, reply_to) in [(1, "own"), (2, "own"), (3, "own"), (1, REPLY_TO), (3, REPLY_TO)] {
            let mut caller = cluster.client(id).await;
            assert_eq!(caller.call(consume("rpc", "")).await, Err(405));
            caller.run(&[queue("own", "exclusive", &[]), consume(reply_to, "no-ack")]).await;
            let properties = Properties::default().with(Property::ReplyTo, Some(reply_to.as_bytes()));
            caller.write(&message(&publish("", "rpc"), &properties, "request")).await;
            let request = server.next().await;
            let address = str::from_utf8(request.properties()[Property::ReplyTo].unwrap()).unwrap();
            server.publish("", address, "a").await;
            server.publish("", address, "b").await;
            assert_eq!([caller.next().await.body, caller.next().await.body], ["a", "b"]);
            caller.close().await;
        }
        version == cluster.state().metadata_version()
    };
    // In the first rounds, the brokers still take producer IDs and report their replicas.
    until("a round changes no metadata", &mut round).await;
    assert_eq!((cluster.state().topic_count(), cluster.state().queues().len()), (1, 0));
}

#[tokio::test]
async fn single_active_and_exclusive_consumers_hold_across_brokers() {
    let cluster = Cluster::start(2).await;
    let (mut first, mut second) = (cluster.client(1).await, cluster.client(2).await);
    first.run(&[queue("single", "", &[("x-single-active-consumer", Value::TRUE)]), consume("single", "")]).await;
    first.run(&[queue("q", "", &[]), consume("q", "exclusive")]).await;
    for method in [consume("q", ""), consume("q", "exclusive"), consume("single", "exclusive")] {
        assert_eq!(second.call(method).await, Err(403));
    }
    second.run(&[consume("single", "")]).await;
    for body in ["a", "b", "c", "d"] {
        second.publish("", "single", body).await;
        assert_eq!(first.next().await.body, body);
    }
    first.send(Method::Ack { tag: 1, multiple: false }).await;
    first.close().await;
    for body in ["b", "c", "d"] {
        let next = second.next().await;
        assert!(next.body == body && matches!(next.method, Method::Deliver { redelivered: true, .. }), "{next:?}");
    }
    second.run(&[consume("q", "exclusive")]).await;
}

#[tokio::test]
async fn concurrent_declarations_and_deletions_agree_on_one_queue() {
    let cluster = Cluster::start(3).await;
    let mut clients = join_all([1, 2, 3].map(|id| cluster.client(id))).await;
    let declare = |priority| queue("q", "", &[("x-max-priority", Value(b'b', &[priority]))]);
    for (methods, expected) in [
        ([1, 2, 3].map(declare), [None, Some(406), Some(406)]),
        (["q"; 3].map(delete), [None; 3]),
        ([1; 3].map(declare), [None; 3]),
        (["exclusive"; 3].map(|flag| consume("q", flag)), [None, Some(403), Some(403)]),
        (["exclusive"; 3].map(|flag| queue("own", flag, &[])), [None, Some(405), Some(405)]),
    ] {
        let calls = clients.iter_mut().zip(&methods).map(async |(client, it)| client.call(it.clone()).await.err());
        let mut refusals = join_all(calls).await;
        refusals.sort_unstable();
        assert_eq!(refusals, expected, "{methods:?}");
    }
    let churn = [delete("q"), declare(1), delete("q"), declare(1), delete("q"), declare(1)];
    join_all(clients.iter_mut().enumerate().map(|(place, client)| client.run(&churn[place..]))).await;
    for (count, client) in (1..).zip(&mut clients) {
        client.publish("", "q", "m").await;
        assert_eq!(client.count("q").await, Ok(count));
    }
    clients[0].run(&[delete("q")]).await;
    assert!(cluster.state().topics().all(|topic| topic.name.as_str().starts_with("__")), "a topic is left behind");
}

#[tokio::test]
async fn the_topology_survives_a_restart_without_what_belonged_to_connections() {
    let mut cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[exchange("x", "topic", &[]), queue("q", "", &[]), bind("q", "x", "a.*")]).await;
    client.run(&[queue("own", "exclusive", &[]), queue("auto", "auto-delete", &[]), consume("auto", "")]).await;
    client.publish("x", "a.b", "before").await;
    assert_eq!(client.count("q").await, Ok(1));
    cluster.brokers.restart(1).await.unwrap();
    let mut client = cluster.client(1).await;
    client.publish("x", "a.c", "after").await;
    assert_eq!(client.drain("q").await, ["before", "after"]);
    assert_eq!(client.call(exchange("x", "direct", &[])).await, Err(406));
    for name in ["own", "auto"] {
        until("the queue is removed", async || client.count(name).await == Err(404)).await;
    }
    let (stopped, answer) = tokio::join!(cluster.brokers.stop(), async move { client.answer().await });
    assert_eq!((stopped.is_ok(), answer), (true, Err(320)));
}

/// A publish waited for the former leader, and that broker confirmed messages by its old bindings.
#[tokio::test]
async fn a_broker_that_is_cut_off_delays_no_other_and_misses_no_binding() {
    let cluster = Cluster::start(3).await;
    let (mut healthy, mut cut) = (cluster.client(1).await, cluster.client(3).await);
    healthy.run(&[queue("old", "", &[]), queue("new", "", &[]), bind("old", "amq.fanout", "")]).await;
    lead(&cluster, 3, "old").await;
    cut.publish("amq.fanout", "", "before").await;
    assert_eq!(cut.count("old").await, Ok(1));
    cluster.brokers.cut_off(3);
    healthy.publish("", "old", "during").await;
    assert_eq!(healthy.count("old").await, Ok(2));
    until("the broker knows", async || !cluster.broker(3).node().is_up(BrokerId::new(1))).await;
    healthy.run(&[bind("new", "amq.fanout", "")]).await;
    cut.publish("amq.fanout", "", "after").await;
    until("the publish is read", async || cluster.broker(3).metrics()().contains("amqp_published_total 2")).await;
    cluster.brokers.heal();
    assert_eq!(cut.count("new").await, Ok(1));
}

/// The default exchange routed to the deleted queue, and the broker confirmed the message.
#[tokio::test]
async fn a_broker_that_is_cut_off_confirms_no_message_for_a_replaced_queue() {
    let cluster = Cluster::start(3).await;
    let mut healthy = cluster.client(1).await;
    let mut confirming = cluster.client(3).await;
    let mut committing = cluster.client(3).await;
    // The cut spares the connection on which the broker would read the topology from another leader.
    lead(&cluster, 3, "__amqp").await;
    confirming.run(&[queue("q", "", &[]), Method::ConfirmSelect { no_wait: false }]).await;
    committing.run(&[Method::TxSelect]).await;
    lead(&cluster, 1, "q").await;
    cluster.brokers.cut_off(3);
    until("the broker knows", async || !cluster.broker(3).node().is_up(BrokerId::new(1))).await;
    healthy.run(&[delete("q"), queue("q", "", &[])]).await;
    confirming.publish("", "q", "confirmed").await;
    committing.publish("", "q", "committed").await;
    until("the publishes are read", async || cluster.broker(3).metrics()().contains("amqp_published_total 2")).await;

    cluster.brokers.heal();

    let confirm = confirming.answer().await;
    committing.run(&[Method::TxCommit]).await;
    let stored = BTreeSet::from_iter(healthy.drain("q").await);
    assert!(stored.contains("committed"), "the queue has {stored:?}, and the confirm is {confirm:?}");
    // A broker that is slow to rejoin sends confirming publishers away.
    assert!(stored.contains("confirmed") || confirm == Err(320), "{confirm:?}");
}

/// The publisher got nacks until the queue was removed, and each of its retries was stored in the other queues.
#[tokio::test]
async fn an_exclusive_queue_of_a_lost_broker_causes_no_nack() {
    let mut cluster = Cluster::start(3).await;
    let mut publisher = cluster.client(1).await;
    let mut listener = cluster.client(3).await;
    publisher.run(&[queue("q", "", &[]), bind("q", "amq.fanout", ""), Method::ConfirmSelect { no_wait: false }]).await;
    listener.run(&[queue("own", "exclusive", &[]), bind("own", "amq.fanout", "")]).await;
    cluster.brokers.kill(3).unwrap();
    until("the broker knows", async || !cluster.broker(1).node().is_up(BrokerId::new(3))).await;
    publisher.publish("amq.fanout", "", "m").await;
    assert_eq!(publisher.answer().await, Ok(Method::Ack { tag: 1, multiple: false }));
    assert_eq!(publisher.count("own").await, Err(404));
    assert_eq!(publisher.drain("q").await, ["m"]);
}
