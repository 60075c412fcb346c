//! Cursors, receipts, tickets and presence across the brokers of a cluster, one of which fails.

use serde_json::Value;
use tidelog_client::NewTopic;

use super::client::{Caller, LINES, plain};
use super::cluster::{ALL, Cluster};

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
async fn cursors_and_receipts_work_at_another_broker_after_a_kill() {
    let (mut cluster, http, _) = Cluster::secured(3).await;
    cluster.queue(&[("reconnect_timeout_ms", "60000")]).await;
    cluster.allow(ALL).await;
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
