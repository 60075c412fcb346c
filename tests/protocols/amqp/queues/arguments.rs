//! Arguments that RabbitMQ accepts or refuses.

use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::{Properties, Property};
use tidelog_amqp::wire::table::Value;

use crate::amqp::client::*;
use crate::amqp::cluster::Cluster;

#[tokio::test]
async fn an_unsupported_argument_closes_only_the_channel() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    let minute = Value(b'u', &[0xea, 0x60]);
    let mistyped = ("x-dead-letter-strategy", Value::of_text("at-least-one"));
    for argument in [("x-message-deduplication", Value::TRUE), ("x-queue-type", Value::of_text("stream")), mistyped] {
        assert_eq!(client.call(queue("q", "", &[argument])).await, Err(406));
    }
    client.run(&[queue("q", "", &[("x-queue-type", Value::of_text("undefined"))])]).await;
    // RabbitMQ compares neither of these.
    client.run(&[queue("q", "", &[("x-consumer-timeout", minute)])]).await;
    client.run(&[exchange("x", "direct", &[("x-expires", minute)]), exchange("x", "direct", &[])]).await;
}

#[tokio::test]
async fn a_quorum_queue_uses_native_priorities_from_its_first_above_4() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "", &[("x-queue-type", Value::of_text("quorum"))])]).await;
    for priority in [[1], [4], [5], [9]] {
        let properties = Properties::default().with(Property::Priority, Some(&priority));
        client.write(&message(&publish("", "q"), &properties, "m")).await;
        client.count("q").await.unwrap();
        assert_eq!(cluster.state().queues().next().unwrap().configs.policy().has_priority, priority[0] > 4);
    }
    let records = cluster.records("q").await;
    let urgent = records.iter().map(|it| it.headers.iter().any(|header| header.key == "tidelog-priority"));
    assert_eq!(urgent.collect::<Vec<_>>(), [false, false, true, true]);
}

#[tokio::test]
async fn a_transaction_can_exceed_the_length_of_a_queue_only_if_a_consumer_waits() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    let limit = [("x-max-length", Value(b'b', &[2])), ("x-overflow", Value::of_text("reject-publish"))];
    let five = message(&publish("", "q"), &Properties::default(), "m").repeat(5);
    client.run(&[queue("q", "", &limit), Method::TxSelect]).await;
    client.write(&five).await;
    assert_eq!(client.call(Method::TxCommit).await, Err(406));
    client.run(&[consume("q", ""), Method::TxSelect]).await;
    client.write(&five).await;
    client.run(&[Method::TxCommit]).await;
    for _ in 0..5 {
        assert_eq!(client.next().await.body, "m");
    }
}

#[tokio::test]
async fn an_old_client_gets_its_access_ticket() {
    let cluster = Cluster::start(1).await;
    cluster.client(1).await.run(&[Method::AccessRequest { realm: short("/data"), flags: 0 }]).await;
}
