//! Event streams and WebSocket on one broker.

use futures_util::future::join_all;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::client::{plain, soon};
use super::cluster::Cluster;
use crate::users::until;

#[tokio::test]
async fn streams_share_one_feed_and_get_each_of_their_records_once() {
    let ((cluster, http), mut streams) = (Cluster::start(1, &[]).await, Vec::new());
    http.write("a0 b1").await;
    for (query, history, live) in [
        ("", "live", "a2 b3 c4 a5"),
        ("from=start&key=a", "a0 live", "a2 a5"),
        ("from=-1&key=a&key=b&key=b&prefix=a", "b1 live", "a2 b3 a5"),
        ("from=start&filter=value~%22[45]%22", "live", "c4 a5"),
    ] {
        streams.extend([(http.follow(query, history).await, live), (http.http2().follow(query, history).await, live)]);
    }
    http.write("a2 b3 c4 a5").await;
    http.check("GET nowhere => 404").await;
    cluster.expect_metrics("streams 8, feeds 1, requests_total 11, refused_total 1, failed_total 0").await;
    assert!(!cluster.broker(1).metrics()().contains("tidelog_web_events_total 0"));
    for (mut events, live) in streams {
        let cursor = plain(&events.expect(&live[..2]).await["cursor"]);
        events.expect(&live[2..]).await;
        let rest = if live.starts_with("a2") { "b3 c4 a5 live" } else { "a5 live" };
        http.with(&format!("last-event-id: {cursor}")).follow("from=start", rest).await;
    }
    cluster.expect_metrics("streams 0").await;
}

#[tokio::test]
async fn a_reader_that_stalls_delays_no_other_and_loses_nothing() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    // The window of HTTP/2 limits what is in flight, whatever buffers the system has.
    let (mut stalled, mut other) = (http.http2().follow("", "live").await, http.follow("key=a", "live").await);
    let large = format!("POST topics/t/records {}", "x".repeat(1_000_000));
    for _ in 0..28 {
        http.expect(&large, 200, "").await;
    }
    http.write("a").await;
    other.expect("a").await;
    let mut found = Vec::new();
    for _ in 0..30 {
        let event = stalled.next().await;
        found.extend((event["event"] != "lagged").then(|| event["data"]["offset"].clone()));
    }
    assert_eq!(found, (0..29).collect::<Vec<_>>());
    stalled.expect("live").await;
    cluster.expect_metrics("lagged_total 1, stalled_total 0").await;
}

fn unsent_bytes(cluster: &Cluster) -> u64 {
    let metrics = cluster.broker(1).metrics()();
    metrics.lines().find_map(|line| line.strip_prefix("tidelog_web_unsent_record_bytes ")).unwrap().parse().unwrap()
}

/// Opens a stream, and stops reading it once a record has begun.
async fn stall(cluster: &Cluster, query: &str) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.broker(1).address()).await.unwrap();
    let request = format!("GET /v1/topics/t/events?{query} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    soon("a record", stream.read_exact(&mut [0; 4096])).await.unwrap();
    stream
}

/// Each stream had a copy of the record, so a few hundred slow pages exhausted the memory.
#[tokio::test]
async fn slow_readers_share_a_large_record_within_one_budget() {
    let (cluster, http) = Cluster::start(1, &[("in_flight_bytes_max", "16777216")]).await;
    // JSON takes six bytes for this character.
    let large = format!("POST topics/t/records {} => 200\n", "\u{1}".repeat(1_000_000));
    let (mut stalled, ()) = tokio::join!(join_all((0..3).map(|_| stall(&cluster, "from=end"))), async {
        cluster.expect_metrics("events_total 6").await;
        http.check(&large).await;
    });
    stalled.push(stall(&cluster, "from=start").await);
    assert_eq!(unsent_bytes(&cluster) / 1_000_000, 6);

    for offset in 1..12 {
        http.check(&large).await;
        stalled.push(stall(&cluster, &format!("from={offset}")).await);
    }
    let mut waiting = http.follow("", "live").await;
    http.check(&large).await;
    http.write("small").await;
    http.check("GET topics/t/records?from=12 => 503 slow clients\nGET topics/t/records?from=13 => 200 small").await;
    assert_eq!(unsent_bytes(&cluster) / 1_000_000, 72);
    cluster.queue(&[]).await;
    http.check("POST queues/q/tasks job => 200").await;
    http.receive("receipt").await;
    drop(stalled);
    assert_eq!(waiting.next().await["data"]["offset"], 12);
    until("the memory is free", async || unsent_bytes(&cluster) == 0).await;
}

/// The kernel took megabytes for a slow reader. It then took none for a minute, which counted as a stall.
#[tokio::test]
async fn little_waits_in_the_kernel_for_a_slow_reader() {
    let (_cluster, http) = Cluster::start(1, &[]).await;
    http.check(&format!("POST topics/t/records {} => 200\n", "x".repeat(1_000_000)).repeat(4)).await;
    let mut stream = TcpStream::connect(http.address).await.unwrap();
    stream.write_all(b"GET /v1/topics/t/events?from=start HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let ports = [http.address.port(), stream.local_addr().unwrap().port()].map(|port| format!(":{port:04X}"));
    let unsent = || {
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let mut rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let row = rows.find(|row| row[1].ends_with(&ports[0]) && row[2].ends_with(&ports[1]));
        row.map_or(0, |row| u32::from_str_radix(&row[4][..8], 16).unwrap())
    };
    until("the buffers are full", async || unsent() > 16 * 1024).await;
    // This request gives the broker time to write more.
    http.read("").await;
    assert!(unsent() < 512 * 1024, "{}", unsent());
}

#[tokio::test]
async fn a_socket_runs_commands_in_order_and_outlasts_bad_ones() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let mut socket = http.socket().await;
    for value in 0..50 {
        let command = json!({ "type": "publish", "id": "p", "topic": "t", "record": { "key": "b", "value": value } });
        socket.run(&command.to_string(), "").await;
    }
    socket.expect(&"p:ok ".repeat(50)).await;
    let stored = http.read("").await;
    assert_eq!(stored.all("value"), stored.all("offset"));
    for (command, events) in [
        ("{", "error:INVALID_REQUEST"),
        (r#"{"type":"subscribe","topic":"t"}"#, "error:INVALID_REQUEST"),
        (r#"{"type":"subscribe","id":"\"","topic":"t","key":"a"}"#, "\":error:INVALID_REQUEST"),
        (r#"{"type":"subscribe","id":"x","topic":"t","keys":[]}"#, "x:error:INVALID_REQUEST"),
        (r#"{"type":"publish","id":"x","topic":"t","partition":0,"record":{"value":1}}"#, "x:error:INVALID_REQUEST"),
        (r#"{"type":"subscribe","id":"x","topic":"t","from":"-2"}"#, "x:48 x:49 x:live"),
        (r#"{"type":"unsubscribe","id":"x"}"#, "x:ok"),
        (r#"{"type":"unsubscribe","id":"x"}"#, "x:error:RESOURCE_NOT_FOUND"),
        (r#"{"type":"subscribe","id":"s","topic":"t","prefix":"c"}"#, "s:ok s:live"),
    ] {
        socket.run(command, events).await;
    }
    http.write("a c").await;
    socket.expect("s:c").await;
    for id in 1..=100 {
        let event = if id < 100 { "live" } else { "error:INVALID_REQUEST" };
        socket.run(&format!(r#"{{"type":"subscribe","id":"{id}","topic":"t"}}"#), &format!("{id}:{event}")).await;
    }
    cluster.expect_metrics("sockets 1, streams 100").await;
    drop(socket);
    cluster.expect_metrics("sockets 0, streams 0").await;
}

#[tokio::test]
async fn a_large_event_comes_in_fragments_that_an_unsubscribe_does_not_break() {
    let ((_cluster, http), value) = (Cluster::start(1, &[]).await, "€".repeat(300_000));
    let mut socket = http.socket().await;
    http.check(&format!("POST topics/t/records?key=a {value} => 200\n").repeat(12)).await;
    // A slow reader shows its progress by pongs.
    assert_eq!(socket.any().await.unwrap()["event"], "ping");
    let mut event = socket.run(r#"{"type":"unsubscribe","id":"s"}"#, &format!("s:{value}")).await;
    while event["event"] != "ok" {
        assert!(event["data"]["value"] == value || event["event"] == "lagged");
        event = socket.next().await;
    }
    socket.run(r#"{"type":"subscribe","id":"b","topic":"t"}"#, "").await;
    socket.run(r#"{"type":"publish","id":"b","topic":"t","record":{"value":"ok"}}"#, "").await;
    while socket.next().await["data"]["value"] != "ok" {}
}

#[tokio::test]
async fn a_clean_shutdown_tells_each_open_stream_and_waiting_read() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let streams = [http.follow("key=a&presence=true", "live present:[]").await, http.http2().follow("", "live").await];
    let mut socket = http.socket().await;
    socket.run(r#"{"type":"unsubscribe","id":"s"}"#, "s:ok").await;
    tokio::join!(http.check("GET topics/t/records?wait=30s => 503 shutting down"), async {
        cluster.expect_metrics("streams 3").await;
        cluster.brokers.stop().await.unwrap();
    });
    for mut events in streams.into_iter().chain([socket]) {
        events.expect("closed:LEADER_NOT_AVAILABLE end").await;
    }
}
