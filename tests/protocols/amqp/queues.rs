//! Transactions, dead letters and priorities on one broker.

mod arguments;
mod limits;
mod priorities;
mod waiting;

use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::{Properties, Property};
use tidelog_amqp::wire::table::Value;

use super::client::*;
use super::cluster::Cluster;
use crate::users::until;

const ONE: Value<'static> = Value(b'b', &[1]);
const ONLY_ONE: [(&str, Value<'static>); 2] = [("x-max-length", ONE), ("x-overflow", Value::of_text("reject-publish"))];

#[tokio::test]
async fn a_transaction_applies_all_its_publishes_and_acks_or_none() {
    let cluster = Cluster::start(1).await;
    let mut other = cluster.client(1).await;
    other.run(&[queue("in", "", &[]), queue("a", "", &[]), queue("b", "", &[]), queue("full", "", &ONLY_ONE)]).await;
    other.publish("", "in", "job").await;
    other.publish("", "full", "first").await;
    assert_eq!(other.count("full").await, Ok(1));
    for (second, ending, refusal, stored) in [
        ("b", PROBE, None, 0),
        ("b", Method::TxRollback, None, 0),
        ("full", Method::TxCommit, Some(406), 0),
        ("b", Method::TxCommit, None, 1),
    ] {
        let mut client = cluster.client(1).await;
        client.run(&[Method::TxSelect, get("in")]).await;
        client.send(Method::Ack { tag: 1, multiple: false }).await;
        client.publish("", "a", "result").await;
        client.publish("", second, "result").await;
        assert_eq!(client.count("a").await, Ok(0));
        assert_eq!(client.call(ending.clone()).await.err(), refusal);
        assert_eq!([other.count("a").await, other.count("b").await], [Ok(stored); 2], "{ending:?}");
        client.close().await;
        until("the job is back or settled", async || other.count("in").await == Ok(1 - stored)).await;
    }
    assert_eq!([other.drain("a").await, other.drain("b").await], [["result"]; 2]);
}

#[tokio::test]
async fn a_transaction_cannot_overfill_a_queue_that_rejects_publishes() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "", &ONLY_ONE), Method::TxSelect]).await;
    client.publish("", "q", "a").await;
    client.publish("", "q", "b").await;
    assert_eq!((client.call(Method::TxCommit).await, client.count("q").await), (Err(406), Ok(0)));
}

#[tokio::test]
async fn dead_letters_reach_their_exchange_with_the_reason() {
    let cluster = Cluster::start(1).await;
    let mut reader = cluster.client(1).await;
    reader.run(&[exchange("dlx", "fanout", &[]), queue("dead", "", &[]), bind("dead", "dlx", "")]).await;
    reader.run(&[consume("dead", "no-ack")]).await;
    let causes = [
        ("rejected", ("unknown", ONE)),
        ("expired", ("x-message-ttl", ONE)),
        ("maxlen", ("x-max-length", ONE)),
        ("delivery_limit", ("x-delivery-limit", Value(b'b', &[0]))),
    ];
    for (flag, causes) in [("stored", &causes[..]), ("exclusive", &causes[..3])] {
        for &(reason, argument) in causes {
            let (mut client, name) = (cluster.client(1).await, format!("{flag}-{reason}"));
            client.run(&[queue(&name, flag, &[("x-dead-letter-exchange", Value::of_text("dlx")), argument])]).await;
            client.publish("", &name, &name).await;
            if reason == "maxlen" {
                client.publish("", &name, "newer").await;
            } else if reason != "expired" {
                client.run(&[get(&name)]).await;
                client.send(Method::Reject { tag: 1, requeue: reason != "rejected" }).await;
            }
            let letter = reader.next().await;
            let death = letter.properties().headers().get("x-death").unwrap().items().next().unwrap().entries();
            let [queue, found] = ["queue", "reason"].map(|key| death.get(key).unwrap().text().unwrap());
            assert_eq!([&*letter.body, queue, found], [&name, &name, reason]);
        }
    }
}

#[tokio::test]
async fn priorities_are_strict_and_a_requeued_message_keeps_its_place() {
    let cluster = Cluster::start(1).await;
    for name in ["stored", "exclusive"] {
        let mut client = cluster.client(1).await;
        client.run(&[queue(name, name, &[("x-max-priority", ONE)])]).await;
        for number in 0..12 {
            let priority = [number];
            let properties = Properties::default().with(Property::Priority, Some(&priority));
            client.write(&message(&publish("", name), &properties, &number.to_string())).await;
        }
        client.run(&[get(name), Method::Recover { requeue: true }]).await;
        assert_eq!(client.drain(name).await.join(" "), "1 1 2 3 4 5 6 7 8 9 10 11 0", "{name}");
    }
}

#[tokio::test]
async fn a_channel_without_room_leaves_messages_to_other_consumers() {
    let cluster = Cluster::start(1).await;
    let (mut busy, mut idle) = (cluster.client(1).await, cluster.client(1).await);
    busy.run(&[queue("a", "", &[]), queue("b", "", &[])]).await;
    busy.run(&[Method::Qos { prefetch_size: 0, prefetch_count: 1, global: true }]).await;
    busy.run(&[consume("a", ""), consume("b", "")]).await;
    idle.publish("", "a", "held").await;
    assert_eq!(busy.next().await.body, "held");
    idle.publish("", "b", "free").await;
    idle.run(&[consume("b", "")]).await;
    assert_eq!(idle.next().await.body, "free");
}

#[tokio::test]
async fn metrics_count_what_became_of_messages() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "exclusive", &ONLY_ONE)]).await;
    for name in ["q", "q", "q", "missing"] {
        client.publish("", name, "m").await;
    }
    assert_eq!(client.count("missing").await, Err(404));
    client.run(&[consume("q", ""), PROBE]).await;
    let names = ["published", "refused", "unroutable", "delivered", "errors", "consumers", "channels"];
    let counts = || names.map(|name| cluster.metric(&format!("amqp_{name}")));
    until("all is counted", async || counts() == [4.0, 2.0, 1.0, 1.0, 1.0, 1.0, 1.0]).await;
}

#[tokio::test]
async fn a_maximum_length_drops_nothing_that_a_consumer_has_room_for() {
    let cluster = Cluster::start(1).await;
    for flag in ["stored", "exclusive"] {
        let mut client = cluster.client(1).await;
        client.run(&[queue(flag, flag, &[("x-max-length", ONE)]), consume(flag, ""), Method::TxSelect]).await;
        for count in [1, 100] {
            for _ in 0..count {
                client.publish("", flag, "m").await;
            }
            client.run(&[Method::TxCommit]).await;
            for _ in 0..count {
                assert_eq!(client.next().await.body, "m");
            }
        }
    }
}

#[tokio::test]
async fn large_messages_that_waited_without_a_consumer_arrive_whole() {
    let cluster = Cluster::start(1).await;
    let (mut client, bodies) = (cluster.client(1).await, ["a".repeat(100_000), "b".into(), "c".repeat(100_000)]);
    client.run(&[queue("q", "", &[])]).await;
    for (count, body) in (1..).zip(&bodies) {
        client.publish("", "q", body).await;
        assert_eq!(client.count("q").await, Ok(count));
    }
    assert!(client.drain("q").await == bodies);
}
