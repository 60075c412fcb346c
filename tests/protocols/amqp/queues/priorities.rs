//! Priorities of messages and of consumers.

use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::{Properties, Property};
use tidelog_amqp::wire::table::Value;

use crate::amqp::client::*;
use crate::amqp::cluster::Cluster;

#[tokio::test]
async fn neighbouring_priorities_up_to_255_are_told_apart() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "", &[("x-max-priority", Value(b'B', &[255]))])]).await;
    for priority in [[0], [1], [5], [28], [29], [254], [255]] {
        let properties = Properties::default().with(Property::Priority, Some(&priority));
        client.write(&message(&publish("", "q"), &properties, &priority[0].to_string())).await;
    }
    assert_eq!(client.drain("q").await.join(" "), "255 254 29 28 5 1 0");
}

#[tokio::test]
async fn a_lower_consumer_gets_messages_only_while_the_higher_one_is_full() {
    let cluster = Cluster::start(1).await;
    for name in ["stored", "exclusive"] {
        let mut client = cluster.client(1).await;
        let mut standby = consume(name, "");
        let Method::Consume { consumer, arguments, .. } = &mut standby else { unreachable!() };
        *consumer = "standby".into();
        *arguments = table(&[("x-priority", Value(b'b', &(-1_i8).to_be_bytes()))]);
        let prefetch = Method::Qos { prefetch_size: 0, prefetch_count: 5, global: false };
        client.run(&[queue(name, name, &[]), prefetch, consume(name, "")]).await;
        // The first delivery shows that the higher consumer has asked for messages.
        client.publish("", name, "m").await;
        client.next().await;
        client.run(&[standby]).await;
        for expected in [name, name, name, name, "standby"] {
            client.publish("", name, "m").await;
            let Method::Deliver { consumer, .. } = client.next().await.method else { panic!("no delivery") };
            assert_eq!(consumer, expected);
        }
    }
}
