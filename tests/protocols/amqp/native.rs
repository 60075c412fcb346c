//! AMQP beside the native protocol, and brokers that do not serve it.

use tidelog_amqp::wire::frame::PROTOCOL_HEADER;
use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::{Properties, Property};
use tidelog_amqp::wire::table::Value;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::v1::queues_client::QueuesClient;
use tidelog_testkit::memory_dir;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::client::*;
use super::cluster::{Cluster, named};
use crate::users::PATIENCE;

#[tokio::test]
async fn native_and_amqp_clients_read_each_other() {
    let cluster = Cluster::start(1).await;
    cluster.create_native("q", "t").await;
    cluster.create_native("sibling", "t").await;
    let headers = vec![v1::RecordHeader { key: "n".into(), value: Some("7".into()) }];
    let records = vec![v1::NewRecord { value: Some("native".into()), headers: headers.clone(), ..Default::default() }];
    let request = v1::ProduceRecordsRequest { topic: named("t"), records, ..Default::default() };
    BrokerClient::new(cluster.channel(1).await).produce_records(request).await.unwrap();
    let (mut client, typed) = (cluster.client(1).await, table(&[("n", Value(b'b', &[7]))]));
    let properties = Properties::default().with(Property::Headers, Some(typed.bytes()));
    client.write(&message(&publish("", "q"), &properties, "amqp")).await;
    client.run(&[get("q"), get("q")]).await;
    assert_eq!(client.next().await.properties().headers().get("n"), Some(Value::of_text("7")));
    assert_eq!(client.next().await.properties(), properties);
    assert_eq!(client.drain("sibling").await, ["native"]);
    // The topic is not the listener's, so it outlasts its queues.
    client.run(&[delete("q"), delete("sibling")]).await;
    let record = cluster.records("t").await.remove(1);
    assert!(record.headers.contains(&headers[0]), "{record:?}");
    assert_eq!((record.key, record.value), (Some("q".into()), Some("amqp".into())));
}

#[tokio::test]
async fn a_native_deletion_cancels_consumers_and_the_next_queue_has_no_bindings() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "", &[]), bind("q", "amq.fanout", ""), consume("q", "")]).await;
    client.publish("amq.fanout", "", "old").await;
    assert_eq!(client.next().await.body, "old");
    let request = v1::DeleteTopicsRequest { topics: named("q").into_iter().collect() };
    AdminClient::new(cluster.channel(1).await).delete_topics(request).await.unwrap();
    assert!(matches!(client.next().await.method, Method::Cancel { .. }));
    assert_eq!(client.count("q").await, Err(404));
    client.run(&[queue("q", "auto-delete", &[])]).await;
    client.publish("amq.fanout", "", "unbound").await;
    assert!(matches!(client.next().await.method, Method::Return { code: 312, .. }));
    client.publish("", "q", "new").await;
    assert_eq!(client.drain("q").await, ["new"]);
}

#[tokio::test]
async fn a_queue_that_is_replaced_natively_gets_the_next_message() {
    let cluster = Cluster::start(1).await;
    let (mut client, mut queues) = (cluster.client(1).await, QueuesClient::new(cluster.channel(1).await));
    for topic in ["a", "b", "c"] {
        cluster.create_native("q", topic).await;
        client.publish("", "q", topic).await;
        assert_eq!(client.drain("q").await, [topic]);
        queues.delete_queue(v1::DeleteQueueRequest { name: "q".into() }).await.unwrap();
    }
}

#[tokio::test]
async fn a_queue_holds_its_messages_also_on_the_topic_that_a_native_deletion_has_left() {
    let cluster = Cluster::start(1).await;
    let (mut client, mut queues) = (cluster.client(1).await, QueuesClient::new(cluster.channel(1).await));
    for body in ["first", "second"] {
        client.run(&[queue("q", "", &[])]).await;
        assert!(cluster.state().queues().all(|queue| queue.configs.hold_on_low_disk()));
        client.publish("", "q", body).await;
        assert_eq!(client.drain("q").await, [body]);
        queues.delete_queue(v1::DeleteQueueRequest { name: "q".into() }).await.unwrap();
    }
}

#[tokio::test]
async fn a_broker_with_amqp_off_disconnects_and_creates_nothing() {
    let cluster = Cluster::start_in(memory_dir(), 1, &[("amqp", "false")]).await;
    let mut client = Client::greet(cluster.broker(1), &PROTOCOL_HEADER).await;
    assert!(timeout(PATIENCE, client.stream.read_u8()).await.unwrap().is_err());
    assert_eq!(cluster.state().topic_count(), 0);
    cluster.brokers.stop().await.unwrap();
}
