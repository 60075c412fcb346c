//! The limits of a queue's length, and of a message's size.

use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::table::Value;

use crate::amqp::client::*;
use crate::amqp::cluster::Cluster;

const FIVE_BYTES: (&str, Value<'static>) = ("x-max-length-bytes", Value(b'b', &[5]));
const TO_DEAD: (&str, Value<'static>) = ("x-dead-letter-exchange", Value::of_text("amq.fanout"));

async fn reader_of_letters(cluster: &Cluster) -> Client {
    let mut reader = cluster.client(1).await;
    reader.run(&[queue("dead", "", &[]), bind("dead", "amq.fanout", ""), consume("dead", "no-ack")]).await;
    reader
}

#[tokio::test]
async fn a_limit_of_bytes_drops_the_oldest_bodies() {
    let cluster = Cluster::start(1).await;
    let mut reader = reader_of_letters(&cluster).await;
    let mut client = cluster.client(1).await;
    for name in ["stored", "exclusive"] {
        client.run(&[queue(name, name, &[FIVE_BYTES, TO_DEAD])]).await;
        for body in ["a", "bb", "cc", "ddd"] {
            client.publish("", name, body).await;
        }
        assert_eq!([reader.next().await.body, reader.next().await.body], ["a", "bb"]);
        assert_eq!(client.drain(name).await, ["cc", "ddd"]);
    }
}

#[tokio::test]
async fn a_limit_of_bytes_rejects_only_the_bodies_that_do_not_fit() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    for name in ["stored", "exclusive"] {
        client.run(&[queue(name, name, &[FIVE_BYTES, ("x-overflow", Value::of_text("reject-publish"))])]).await;
        for _ in 0..2 {
            for body in ["aaa", "bbb", "cc", "d"] {
                client.publish("", name, body).await;
            }
            assert_eq!(client.drain(name).await, ["aaa", "cc"]);
        }
    }
}

#[tokio::test]
async fn a_length_may_be_zero_or_the_largest_number() {
    let cluster = Cluster::start(1).await;
    let mut reader = reader_of_letters(&cluster).await;
    let mut client = cluster.client(1).await;
    for (name, length) in [("long", i64::MAX), ("empty", 0)] {
        client.run(&[queue(name, "", &[("x-max-length", Value(b'l', &length.to_be_bytes())), TO_DEAD])]).await;
        client.publish("", name, name).await;
    }
    assert_eq!(reader.next().await.body, "empty");
    assert_eq!(client.drain("long").await, ["long"]);
}

#[tokio::test]
async fn the_largest_message_becomes_a_whole_dead_letter() {
    let cluster = Cluster::start(1).await;
    let mut reader = reader_of_letters(&cluster).await;
    let mut client = cluster.client(1).await;
    let body = "x".repeat(16 * 1024 * 1024);
    client.run(&[queue("q", "", &[TO_DEAD]), consume("q", "")]).await;
    client.publish("", "q", &body).await;
    assert!(client.next().await.body == body);
    client.send(Method::Reject { tag: 1, requeue: false }).await;
    assert!(reader.next().await.body == body);
    client.publish("", "q", &(body + "x")).await;
    assert_eq!(client.answer().await, Err(406));
}
