//! Cursors, receipts, tickets and presence across the brokers of a cluster, one of which fails.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde_json::Value;
use tidelog_client::{BrokerId, Client, NewTopic};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::{Caller, LINES, plain, soon};
use super::cluster::Cluster;
use crate::users::{ALL, Users as _, until};

#[tokio::test]
async fn a_partly_stored_request_names_the_result_of_each_line() {
    let (mut cluster, http) = Cluster::start(2, &[]).await;
    cluster.create(NewTopic::new("u").partitions(2).replication_factor(1)).await;
    cluster.brokers.kill(2).unwrap();
    let request = r#"POST topics/u/records {"value":1,"partition":0}{"value":1,"partition":1}"#;
    let results: Value = http.with(LINES).expect(request, 504, "").await.all("results").parse().unwrap();
    let stored = usize::from(cluster.brokers.high_watermark(1, "u", 0).is_none());
    assert!(results[stored]["offset"] == 0 && results[1 - stored]["retriable"] == true, "{results}");
    cluster.expect_metrics("failed_total 1").await;
    cluster.brokers.restart(2).await.unwrap();
    http.with(LINES).expect(request, 200, "").await;
}

#[tokio::test]
async fn an_offline_partition_holds_up_no_other_and_is_no_empty_queue() {
    let (mut cluster, http) = Cluster::start(3, &[]).await;
    cluster.create(NewTopic::new("u").partitions(3).replication_factor(1)).await;
    cluster.native.queue("q").topic("u").open().await.unwrap();
    http.check("POST queues/q/receive => 200").await;
    let offline = (0..3).find(|it| cluster.brokers.high_watermark(3, "u", *it).is_some()).unwrap();
    cluster.brokers.kill(3).unwrap();
    http.check("POST queues/q/receive => 503").await;
    let mut partitions = String::new();
    for _ in 0..30 {
        partitions += &http.expect("POST topics/u/records v", 200, "").await.all("partition");
    }
    assert_eq!("012".chars().filter(|it| partitions.contains(*it)).count(), 2, "{partitions}");

    let mut socket = http.socket().await;
    socket.run(r#"{"type":"subscribe","id":"u","topic":"u"}"#, "").await;
    socket.run(r#"{"type":"publish","id":"p","topic":"t","record":{"value":1}}"#, "p:ok").await;

    let value = "x".repeat(1_000_000);
    let request = format!("POST topics/u/records?partition={offline} {value}");
    let mut waiting: FuturesUnordered<_> = (0..45).map(|_| http.call(&request)).collect();
    let first = waiting.next().await.unwrap();
    assert!(first.text.contains("too many records of topic u"), "{first:?}");
    for topic in ["t", "u"] {
        http.expect(&format!("POST topics/{topic}/records {value}"), 200, "").await;
    }
}

#[tokio::test]
async fn a_new_leader_keeps_the_locks_and_does_not_seem_empty() {
    let (cluster, http) = Cluster::start(3, &[]).await;
    cluster.queue(&[("reconnect_timeout_ms", "0")]).await;
    http.check(&"POST topics/t/records?partition=0 job => 200\n".repeat(3)).await;
    let receipt = http.receive("q/0/0").await;
    for task in ["q/0/1", "q/0/2"] {
        until("a transfer", async || cluster.native.admin().transfer_leadership("t", 0, None).await.is_ok()).await;
        http.expect("POST queues/q/receive", 200, task).await;
    }
    assert_eq!(http.call("POST queues/q/receive?wait=500ms").await.text, "");
    http.check(&format!("POST receipts/{receipt}/accept => 200")).await;
}

/// While a call waited for one leader, it held the jobs of another, and left them locked if its caller gave up.
#[tokio::test]
async fn an_abandoned_receive_releases_its_jobs() {
    let (cluster, http) = Cluster::start(2, &[]).await;
    cluster.create(NewTopic::new("u").partitions(2).replication_factor(1)).await;
    cluster.native.queue("q").topic("u").config("lock_ms", "600000").open().await.unwrap();
    // The leaders are asked in a random order.
    for _ in 0..6 {
        http.check("POST queues/q/tasks?partition=0 job => 200\nPOST queues/q/tasks?partition=1 job => 200").await;
        let paused = cluster.brokers.pause(2).await;
        let (mut stream, mut reply) = (TcpStream::connect(http.address).await.unwrap(), String::new());
        stream.write_all(b"POST /v1/queues/q/receive?max=2 HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
        drop(timeout(Duration::from_millis(80), stream.readable()).await);
        // The broker closes its side once it has answered, or has seen that the caller has left.
        stream.shutdown().await.unwrap();
        soon("the end of the connection", stream.read_to_string(&mut reply)).await.unwrap();
        drop(paused);
        for _ in reply.matches("receipt").count()..2 {
            http.receive(r#""attempt":1"#).await;
        }
    }
}

/// A broker waited 250 ms for a new topic or queue, and then gave the final answer that it does not exist.
#[tokio::test]
async fn a_broker_with_old_metadata_reports_nothing_as_missing() {
    let (cluster, _) = Cluster::start(3, &[]).await;
    let controller = cluster.broker(1).node().metadata.leadership().borrow().leader.unwrap().get();
    let (current, behind) = (cluster.at(controller), controller % 3 + 1);
    let native = Client::connect(current.address.to_string()).await.unwrap();
    let http = cluster.at(behind);
    http.check("POST topics/t/records v => 200\nPOST topics/u/records v => 404").await;
    cluster.brokers.cut_off(behind);
    native.admin().create_topic(NewTopic::new("u").replication_factor(3)).await.unwrap();
    native.admin().create_partitions("t", 4).await.unwrap();
    native.queue("q").topic("u").open().await.unwrap();
    let requests = [
        "POST topics/u/records v",
        "POST queues/q/tasks v",
        "POST topics/t/records?partition=3 v",
        "GET topics/t/records?partition=3",
    ];
    join_all(requests.map(|request| http.expect(request, 503, "metadata"))).await;
    cluster.brokers.heal();
    for request in requests {
        until(request, async || http.call(request).await.status == 200).await;
    }
}

#[tokio::test]
async fn a_leader_that_is_cut_off_closes_its_streams_refuses_writes_and_is_not_ready() {
    let ((cluster, http), first) = (Cluster::start(3, &[]).await, Some(BrokerId::new(1)));
    let admin = cluster.native.admin();
    for partition in 0..3 {
        until("a transfer", async || admin.transfer_leadership("t", partition, first).await.is_ok()).await;
    }
    let mut events = http.follow("", "live").await;
    cluster.brokers.cut_off(1);
    events.expect("closed:LEADER_NOT_AVAILABLE end").await;
    let is_ready = async || {
        let mut stream = TcpStream::connect(cluster.broker(1).http_address()).await.unwrap();
        stream.write_all(b"GET /health/ready HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await.unwrap();
        reply.starts_with("HTTP/1.1 200")
    };
    until("the broker is not ready", async || !is_ready().await).await;
    http.check("POST topics/t/records v => 503 no leader").await;
    cluster.brokers.heal();
    until("the broker is ready again", is_ready).await;
}

#[tokio::test]
async fn cursors_and_receipts_work_at_another_broker_after_a_kill() {
    let (mut cluster, http, _) = Cluster::secured(3).await;
    cluster.queue(&[("reconnect_timeout_ms", "60000")]).await;
    cluster.brokers.allow(ALL).await;
    let [second, third] = [2, 3].map(|id| Caller { address: cluster.at(id).address, ..http.clone() });
    let (mut moving, staying) = (third.follow("", "live").await, http.follow("", "live").await);
    let round = [0, 1, 2].map(|it| format!("POST topics/t/records?partition={it} job => 200\n")).concat();
    second.check(&round).await;
    let receipts = [third.receive("job").await, third.receive("job").await, third.receive("job").await];
    let seen = vec![moving.next().await, moving.next().await];
    cluster.brokers.kill(3).unwrap();
    second.check(&round).await;
    // The stream opens while records arrive.
    let (from, rounds) = (format!("from={}", plain(&seen[1]["cursor"])), round.repeat(8));
    let (moved, ()) = tokio::join!(second.follow(&from, ""), http.check(&rounds));
    for (mut events, mut seen) in [(moved, seen), (staying, Vec::new())] {
        while seen.len() < 30 {
            seen.extend(Some(events.next().await).filter(|it| it["event"] != "live"));
        }
        for partition in 0..3 {
            let own = seen.iter().map(|it| &it["data"]).filter(|it| it["partition"] == partition);
            assert_eq!(own.map(|it| plain(&it["offset"])).collect::<String>(), "0123456789");
        }
    }
    for receipt in receipts {
        let task = second.expect(&format!("POST receipts/{receipt}/accept"), 200, "").await.all("task");
        http.expect(&format!("GET tasks/{task}"), 200, r#""state":"done""#).await;
    }
}

#[tokio::test]
async fn a_subject_is_present_until_its_last_stream_or_its_broker_has_ended() {
    let (mut cluster, http, _) = Cluster::secured(3).await;
    let mut watcher = http.follow("key=a&presence=true", "live present:[]").await;
    let enter = async |id, subject| {
        let query = format!("key=a&presence=true&ticket={}", http.ticket(subject, "10m").await);
        cluster.at(id).follow(&query, "live").await
    };
    let tabs = [enter(1, "ada").await, enter(2, "ada").await];
    let _last_tab = enter(1, "ada").await;
    watcher.expect("joined:ada").await;
    let bob = enter(1, "bob").await;
    watcher.expect("joined:bob").await;
    let _eve = enter(3, "eve").await;
    assert_eq!(watcher.expect("joined:eve").await["data"]["count"], 3);
    cluster.expect_metrics("presences 2").await;
    drop((tabs, bob));
    cluster.brokers.kill(3).unwrap();
    watcher.expect("left:bob left:eve").await;
    http.follow("key=a&key=b&presence=true", r#"live present:["ada"] present:[]"#).await;
    http.check("POST topics/__presence/records?key=k v => 400 internal").await;
}
