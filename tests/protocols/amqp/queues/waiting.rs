//! Messages, consumers and publishers that have to wait: for each other, for a disk, or for the cluster.

use std::time::Duration;

use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::{Properties, Property};
use tidelog_amqp::wire::table::Value;
use tidelog_broker::data_plane::DiskShortage;
use tidelog_client::{Position, Record, embedded};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::ids::{Offset, TopicName};
use tidelog_raft::ReplicatedLog as _;
use tidelog_testkit::memory_dir;

use crate::amqp::client::*;
use crate::amqp::cluster::{Cluster, named};
use crate::amqp::disk::{with_disk_shortage, with_disk_state, with_full_disk};
use crate::users::until;

const ONE: Value<'static> = Value(b'b', &[1]);

async fn native(cluster: &Cluster) -> tidelog_client::Client {
    tidelog_client::Client::connect(cluster.brokers.bootstrap()).await.unwrap()
}

fn log_start(cluster: &Cluster, topic: &str) -> Offset {
    let (partition, _) =
        cluster.state().topic_by_name(&TopicName::new(topic).unwrap()).unwrap().partitions().next().unwrap();
    cluster.broker(1).node().partitions().get(&partition).unwrap().group.reader().log_start_offset()
}

async fn until_removed(cluster: &Cluster, what: &str, reason: &str, count: u32) {
    let name = format!(r#"removed_total{{what="{what}",reason="{reason}"}}"#);
    until(&name, async || cluster.metric(&name) == f64::from(count)).await;
}

#[tokio::test]
async fn a_message_does_not_expire_while_the_cluster_keeps_it_from_a_waiting_consumer() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    let at_once = [("x-message-ttl", Value(b'b', &[0]))];
    client.run(&[queue("q", "", &at_once), queue("unread", "", &at_once), consume("q", "")]).await;
    let native = native(&cluster).await;
    native.producer().build().await.unwrap().send(Record::to("q").value("first")).await.unwrap().await.unwrap();
    assert_eq!(client.next().await.body, "first");
    // An open transaction holds back the later records, until one that was published after them has expired.
    let mut producer = native.producer().transactional("open").build().await.unwrap();
    let transaction = producer.begin().await.unwrap();
    transaction.send(Record::to("q").value("aborted")).await.unwrap();
    until("the record is stored", async || cluster.brokers.high_watermark(1, "q", 0) == Some(Offset::new(2))).await;
    client.publish("", "q", "kept").await;
    client.publish("", "unread", "expires").await;
    until_removed(&cluster, "job", "expired", 1).await;
    transaction.abort().await.unwrap();
    assert_eq!(client.next().await.body, "kept");
}

#[tokio::test]
async fn each_removal_is_counted_with_its_reason() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "", &[("x-max-length", ONE)])]).await;
    for _ in 0..3 {
        client.publish("", "q", "m").await;
    }
    until_removed(&cluster, "job", "overflow", 2).await;
    client.run(&[get("q")]).await;
    client.send(Method::Reject { tag: 1, requeue: false }).await;
    until_removed(&cluster, "job", "rejected", 1).await;
    until_removed(&cluster, "dead-letter", "no-topic", 3).await;
    client.publish("", "q", "m").await;
    assert_eq!(client.count("q").await, Ok(1));
    native(&cluster).await.queue("q").open().await.unwrap().seek(Position::End).await.unwrap();
    until_removed(&cluster, "job", "discarded", 1).await;
}

/// Workers keep scheduled tasks unacknowledged, and got nothing more once these had 32 MiB.
#[tokio::test]
async fn only_the_prefetch_limits_what_a_consumer_has_received() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "", &[]), consume("q", "")]).await;
    let body = "x".repeat(3_000_000);
    for _ in 0..14 {
        client.publish("", "q", &body).await;
        assert_eq!(client.next().await.body.len(), body.len());
    }
}

#[tokio::test]
async fn a_message_that_never_left_the_broker_is_not_redelivered() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "", &[])]).await;
    client.publish("", "q", "m").await;
    let queue = native(&cluster).await.queue("q").open().await.unwrap();
    let member = embedded::ProxyMember::new(&queue, "proxy".to_owned());
    member.request(1);
    until("the member has the message", async || client.count("q").await == Ok(0)).await;
    drop(member.withdraw().await);
    drop(member);
    client.run(&[consume("q", "")]).await;
    let method = client.next().await.method;
    assert!(matches!(method, Method::Deliver { redelivered: false, .. }), "{method:?}");
}

#[tokio::test]
async fn a_single_active_consumer_that_hangs_gives_way() {
    let cluster = Cluster::start(1).await;
    let mut hung = cluster.client(1).await;
    let mut standby = cluster.client(1).await;
    hung.run(&[queue("q", "", &[("x-single-active-consumer", Value::TRUE)])]).await;
    native(&cluster).await.queue("q").config("lock_ms", "1s").config("lock_max_ms", "1s").open().await.unwrap();
    hung.run(&[consume("q", "")]).await;
    standby.run(&[consume("q", "")]).await;
    standby.publish("", "q", "job").await;
    assert_eq!(standby.next().await.body, "job");
    assert_eq!(hung.answer().await, Err(406));
}

#[tokio::test]
async fn a_full_disk_drops_acknowledged_messages_and_blocks_publishers_without_a_loss() {
    let cluster = Cluster::start_in(memory_dir(), 1, &[("cleanup_interval_ms", "1000")]).await;
    let mut client = cluster.client(1).await;
    cluster.create_native("native", "native").await;
    for name in ["native", "q"] {
        client.run(&[queue(name, "", &[])]).await;
        client.publish("", name, "acknowledged").await;
        assert_eq!(client.drain(name).await.len(), 1);
    }
    client.publish("", "q", "m").await;
    assert_eq!(client.count("q").await, Ok(1));
    let native = native(&cluster).await;
    let builder = || native.producer().delivery_timeout(Duration::from_secs(5));
    let patient = embedded::outlasting_full_disks(builder()).build().await.unwrap();
    let hasty = builder().build().await.unwrap();
    let mut published = 1;
    let mut delivery = None;
    with_full_disk(&cluster, async {
        delivery = Some(patient.send(Record::to("native").value("patient")).await.unwrap());
        until("a timeout has passed", async || hasty.send(Record::to("native")).await.unwrap().await.is_err()).await;
        until("the history is deleted", async || log_start(&cluster, "q") == Offset::new(1)).await;
        until("the publisher is blocked", async || {
            client.publish("", "q", "m").await;
            published += 1;
            cluster.metric("amqp_blocked_connections") == 1.0
        })
        .await;
    })
    .await;
    delivery.unwrap().await.unwrap();
    assert_eq!(client.count("q").await, Ok(published));
    assert_eq!(cluster.metric("amqp_blocked_connections"), 0.0);
    assert_eq!(log_start(&cluster, "native"), Offset::ZERO);
}

#[tokio::test]
async fn a_broker_that_is_cut_off_sends_consumers_and_confirming_publishers_away() {
    let cluster = Cluster::start(3).await;
    let mut consumer = cluster.client(2).await;
    let mut publisher = cluster.client(2).await;
    consumer.run(&[queue("q", "", &[]), consume("q", "")]).await;
    publisher.run(&[queue("q", "", &[]), Method::ConfirmSelect { no_wait: false }]).await;
    cluster.brokers.cut_off(2);
    publisher.publish("", "q", "m").await;
    assert_eq!([consumer.answer().await, publisher.answer().await], [Err(320), Err(320)]);
}

#[tokio::test]
async fn a_full_disk_takes_dead_letters_and_frees_their_queue() {
    let cluster = Cluster::start_in(memory_dir(), 1, &[("cleanup_interval_ms", "1000")]).await;
    let mut client = cluster.client(1).await;
    let to_fanout = [("x-dead-letter-exchange", Value::of_text("amq.fanout"))];
    client.run(&[queue("q", "", &to_fanout), queue("dead", "", &[]), bind("dead", "amq.fanout", "")]).await;
    client.publish("", "q", "letter").await;
    client.run(&[consume("dead", ""), consume("q", "")]).await;
    client.next().await;
    let reject = async {
        client.send(Method::Reject { tag: 1, requeue: false }).await;
        assert_eq!(client.next().await.body, "letter");
        until("the history is deleted", async || log_start(&cluster, "q") == Offset::new(1)).await;
    };
    with_disk_shortage(&cluster, DiskShortage { free_bytes: 900_000, reserve_bytes: 1_000_000 }, reject).await;
}

#[tokio::test]
async fn a_disk_that_is_only_low_keeps_acknowledged_messages() {
    let configs = [("cleanup_interval_ms", "1000"), ("disk_reserve_bytes", "1000000")];
    let cluster = Cluster::start_in(memory_dir(), 1, &configs).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "", &[]), queue("brief", "", &[])]).await;
    client.publish("", "q", "m").await;
    assert_eq!(client.drain("q").await, ["m"]);
    let changes = vec![v1::ConfigChange { key: "retention_ms".into(), value: Some("1000".into()) }];
    let topics = vec![v1::TopicConfigChanges { topic: named("brief"), changes }];
    let request = v1::AlterTopicConfigsRequest { topics, validate_only: false };
    AdminClient::new(cluster.channel(1).await).alter_topic_configs(request).await.unwrap();
    let clean_ups = async {
        for round in 1..=3 {
            client.publish("", "brief", "m").await;
            assert_eq!(client.drain("brief").await, ["m"]);
            until("retention has run", async || log_start(&cluster, "brief") == Offset::new(round)).await;
        }
    };
    with_disk_state(|| cluster.broker(1).node().plane.metrics.set_disk(10_000_000, 1_500_000), clean_ups).await;
    assert_eq!(log_start(&cluster, "q"), Offset::ZERO);
}

#[tokio::test]
async fn a_restart_revives_no_message_that_had_expired_behind_another() {
    let mut cluster = Cluster::start(1).await;
    let mut client = cluster.client(1).await;
    client.run(&[queue("q", "", &[]), queue("timer", "", &[])]).await;
    let expiring = |name: &str, ms: &[u8]| {
        message(&publish("", name), &Properties::default().with(Property::Expiration, Some(ms)), "stale")
    };
    client.publish("", "q", "first").await;
    client.write(&expiring("q", b"1000")).await;
    assert_eq!(client.count("q").await, Ok(2));
    client.write(&expiring("timer", b"4500")).await;
    until_removed(&cluster, "job", "expired", 1).await;
    client.publish("", "q", "last").await;
    client.count("q").await.unwrap();
    client.write(&expiring("timer", b"1100")).await;
    until_removed(&cluster, "job", "expired", 2).await;
    cluster.brokers.restart(1).await.unwrap();
    let mut client = cluster.client(1).await;
    client.run(&[consume("q", "")]).await;
    assert_eq!([client.next().await.body, client.next().await.body], ["first", "last"]);
}
