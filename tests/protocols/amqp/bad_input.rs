//! Clients that break the protocol or its limits.

use tidelog_amqp::wire::frame::PROTOCOL_HEADER;
use tidelog_amqp::wire::method::Method;
use tidelog_amqp::wire::properties::{Properties, Property};
use tidelog_amqp::wire::table::{DEPTH_MAX, Table, Value};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::client::*;
use super::cluster::Cluster;
use crate::users::{PATIENCE, until};

fn deep() -> Table {
    (0..10 * DEPTH_MAX).fold(Table::default(), |inner, _| table(&[("t", inner.value())]))
}

#[tokio::test]
async fn bad_frames_get_their_reply_code_and_other_connections_go_on() {
    let cluster = Cluster::start(1).await;
    let (mut other, to_q) = (cluster.client(1).await, publish("", "q"));
    other.run(&[queue("q", "", &[])]).await;
    let header = |bytes: u64| raw(2, 1, &[&[0, 60, 0, 0], &bytes.to_be_bytes()[..], &[0, 0]].concat());
    let begun = |frames: &[Vec<u8>]| [framed(1, &to_q), frames.concat()].concat();
    let with = |property, value: &[u8]| message(&to_q, &Properties::default().with(property, Some(value)), "bad");
    let keys = b"S\0\0\0\x01q".repeat(1000);
    for (name, code, bytes) in [
        ("frame of 4 GiB", 501, vec![1, 0, 1, 255, 255, 255, 255]),
        ("frame above frame_max", 501, raw(3, 1, &vec![0; FRAME_MAX + 1])),
        ("no end marker", 501, vec![8, 0, 0, 0, 0, 0, 0, 0]),
        ("unknown frame type", 501, raw(9, 1, &[])),
        ("deep arguments", 501, framed(1, &queue("deep", "", &[("t", deep().value())]))),
        ("deep headers", 501, with(Property::Headers, deep().bytes())),
        ("long body", 501, begun(&[header(1), raw(3, 1, b"ab")])),
        ("closed channel", 504, framed(2, &PROBE)),
        ("channel 0", 504, framed(0, &PROBE)),
        ("channel above channel_max", 530, framed(10, &Method::ChannelOpen)),
        ("header without a method", 505, header(1)),
        ("body without a header", 505, begun(&[raw(3, 1, b"a")])),
        ("two headers", 505, begun(&[header(1), header(1)])),
        ("method within content", 505, begun(&[header(1), framed(1, &PROBE)])),
        ("large message", 406, message(&to_q, &Properties::default(), &"x".repeat(16 * 1024 * 1024 + 1))),
        ("expiration", 406, with(Property::Expiration, b"-1")),
        ("user-id", 406, with(Property::UserId, b"admin")),
        ("unknown tag", 406, framed(1, &Method::Ack { tag: 7, multiple: false })),
        ("commit without select", 406, framed(1, &Method::TxCommit)),
        ("missing exchange", 404, message(&publish("missing", "q"), &Properties::default(), "bad")),
        ("flow off", 540, framed(1, &Method::Flow { active: false })),
        ("repeated CC", 406, with(Property::Headers, table(&[("CC", Value(b'A', &keys)); 10]).bytes())),
    ] {
        let mut client = cluster.client(1).await;
        client.write(&bytes).await;
        assert_eq!(client.call(PROBE).await, Err(code), "{name}");
        if code < 500 {
            client.run(&[PROBE]).await;
        }
        other.publish("", "q", name).await;
        assert_eq!(other.drain("q").await, [name]);
    }
    until("the connections end", async || cluster.metric("amqp_connections") == 1.0).await;
    until("their memory is free", async || cluster.metric("amqp_pending_bytes") == 0.0).await;
}

#[tokio::test]
async fn a_bad_handshake_is_refused() {
    let cluster = Cluster::start(1).await;
    let login = |properties, mechanism: &str| {
        let (mechanism, response, locale) = (mechanism.into(), "\0a\0b".into(), short(""));
        framed(0, &Method::StartOk { properties, mechanism, response, locale })
    };
    let tune = framed(0, &Method::TuneOk { channel_max: 0, frame_max: 8, heartbeat: 0 });
    for (code, steps) in [
        (501, vec![vec![1, 0, 0, 0, 1, 0, 0]]),
        (501, vec![login(deep(), "PLAIN")]),
        (503, vec![login(table(&[]), "OTHER")]),
        (503, vec![tune.clone()]),
        (505, vec![framed(1, &Method::ChannelOpen)]),
        (530, vec![login(table(&[]), "PLAIN"), tune]),
    ] {
        let mut client = Client::greet(cluster.broker(1), &PROTOCOL_HEADER).await;
        for step in steps {
            client.answer().await.unwrap();
            client.write(&step).await;
        }
        assert_eq!(client.answer().await, Err(code));
    }
    let (mut client, mut answer) = (Client::greet(cluster.broker(1), b"AMQP\0\x01\0\0").await, Vec::new());
    timeout(PATIENCE, client.stream.read_to_end(&mut answer)).await.unwrap().unwrap();
    assert_eq!(answer, PROTOCOL_HEADER);
}

#[tokio::test]
async fn a_consumer_that_never_reads_leaves_the_messages_to_others() {
    let (cluster, body) = (Cluster::start(1).await, "x".repeat(250_000));
    let (mut stuck, mut other) = (cluster.client(1).await, cluster.client(1).await);
    stuck.run(&[queue("q", "", &[]), consume("q", "")]).await;
    for _ in 0..120 {
        other.publish("", "q", &body).await;
    }
    let taken = u32::try_from(other.drain("q").await.len()).unwrap();
    assert!(taken >= 30, "the buffers of the socket and of the broker hold all but {taken} messages");
    drop(stuck);
    until("the other messages are back", async || other.count("q").await == Ok(120 - taken)).await;
}

#[tokio::test]
async fn an_overfull_exclusive_queue_closes_only_its_own_connection() {
    let cluster = Cluster::start(1).await;
    let body = "x".repeat(16 * 1024 * 1024);
    let (mut owner, mut other) = (cluster.client(1).await, cluster.client(1).await);
    owner.run(&[queue("own", "exclusive", &[])]).await;
    for _ in 0..5 {
        other.publish("", "own", &body).await;
    }
    assert_eq!(owner.answer().await, Err(506));
    until("the memory is free", async || cluster.metric("amqp_exclusive_bytes") == 0.0).await;
    // The largest message fits a stored queue.
    other.run(&[queue("q", "", &[]), consume("q", "")]).await;
    other.inbox.clear();
    other.publish("", "q", &body).await;
    assert!(other.next().await.body == body);
}
