//! The last records of a room, paging backwards, and the order between partitions.

use serde_json::{Value, json};
use tidelog_client::{NewTopic, Offset, Record};

use super::client::{Caller, LINES, plain, soon};
use super::cluster::Cluster;
use crate::users::until;

const FIRST_MS: u64 = 1_700_000_000_000;

/// Pages through the topic `u` with a query, and returns the times of its records since `FIRST_MS`, oldest first.
async fn times(http: &Caller, query: &str) -> Vec<u64> {
    let mut all = Vec::new();
    let mut onward = String::new();
    loop {
        let reply = http.expect(&format!("GET topics/u/records.json?{query}{onward}"), 200, "").await;
        let page: Value = reply.text.parse().unwrap();
        let records = page["records"].as_array().unwrap();
        let place = if page.get("before").is_some() { 0 } else { all.len() };
        all.splice(place..place, records.iter().map(|record| record["timestamp_ms"].as_u64().unwrap() - FIRST_MS));
        onward = match page.get("before") {
            Some(Value::String(before)) => format!("&before={before}"),
            None if page["caught_up"] == false => format!("&from={}", plain(&page["cursor"])),
            _ => return all,
        };
    }
}

fn fetched_bytes(cluster: &Cluster) -> u64 {
    let metrics = cluster.broker(1).metrics()();
    let line = metrics.lines().find(|line| line.contains(r#"fetch_bytes_total{topic="t"}"#)).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn pages_in_both_directions_have_each_record_once_in_the_order_of_time() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    cluster.create(NewTopic::new("u").partitions(4)).await;
    let key = |number: u64| if number.is_multiple_of(97) { "rare".to_owned() } else { format!("room-{}", number % 3) };
    // Each key is in all partitions, and some records are too large for a lane to keep.
    let line = |number: u64| {
        let value = "x".repeat(if number % 250 == 97 { 600_000 } else { 5000 });
        json!({ "key": key(number), "value": value, "partition": number / 5 % 4, "timestamp_ms": FIRST_MS + number })
    };
    for first in (0..600).step_by(100) {
        let lines: String = (first..first + 100).map(|number| line(number).to_string()).collect();
        http.with(LINES).expect(&format!("POST topics/u/records {lines}"), 200, "").await;
    }
    // The later queries use what the earlier ones have added to the index.
    for (query, prefix) in [
        ("key=rare&last=2", "rare"),
        ("key=rare&limit=2", "rare"),
        ("key=room-1&last=70", "room-1"),
        ("key=room-2&key=none&limit=70", "room-2"),
        ("key=none&last=1", "none"),
        ("prefix=room", "room"),
        ("last=10000", ""),
    ] {
        let expected: Vec<u64> = (0..600).filter(|number| key(*number).starts_with(prefix)).collect();
        assert_eq!(times(&http, query).await, expected, "{query}");
    }
    assert_eq!(times(&http, "key=rare&partition=3&last=9").await, [97]);
}

#[tokio::test]
async fn a_stream_begins_with_the_last_records_and_names_the_cursor_before_them() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    http.write("a0 a1 b2 a3 a4 b5").await;
    let mut events = http.follow("key=a&last=2", "").await;
    let older = format!("key=a&last=9&before={}", plain(&events.expect("history").await["data"]["before"]));
    let seen = plain(&events.expect("a3").await["cursor"]);
    http.with(&format!("last-event-id: {seen}")).follow("key=a&last=2", "a4 live").await;
    let command = r#"{"type":"subscribe","id":"h","topic":"t","keys":["b"],"last":1}"#;
    http.socket().await.run(command, "h:history h:b5 h:live").await;
    assert_eq!(http.read(&older).await.all("value"), "a0 a1");
    cluster.native.admin().delete_records("t", 0, Offset::new(1)).await.unwrap();
    cluster.native.admin().create_partitions("t", 2).await.unwrap();
    let page = http.read(&older).await;
    assert!(page.all("value") == "a1" && !page.headers.contains_key("tidelog-before"), "{page:?}");
    cluster.create(NewTopic::new("u")).await;
    http.expect(&format!("GET topics/u/records?{older}"), 410, "another topic").await;
}

/// Such a stream got `reset` after 64 MiB, and lost its newest records.
#[tokio::test]
async fn a_page_resumes_behind_many_other_rooms_and_the_next_search_skips_them() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let from = http.read("").await.onward();
    http.write("a0").await;
    let producer = cluster.native.producer().build().await.unwrap();
    for _ in 0..100 {
        producer.send(Record::to("t").key("x").value(vec![0; 900_000])).await.unwrap().await.unwrap();
    }
    http.write("a1").await;
    let page = http.bearing(&http.ticket("ada", "10m").await);
    page.follow(&format!("key=a&{from}"), "a0 a1 live").await;
    let scanned = fetched_bytes(&cluster);
    assert_eq!(page.read("key=a&last=50").await.all("value"), "a0 a1");
    assert!(fetched_bytes(&cluster) - scanned < scanned / 5);
}

#[tokio::test]
async fn readers_learn_that_a_transaction_holds_records_back() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let mut producer = cluster.native.producer().transactional("p").build().await.unwrap();
    let transaction = producer.begin().await.unwrap();
    transaction.send_with_delivery(Record::to("t").key("a").value("aborted")).await.unwrap().await.unwrap();
    assert_eq!(http.read("key=a").await.headers["tidelog-held"], "true");
    let mut events = http.follow("key=a", "live").await;
    soon("the hold", async { while events.any().await.unwrap()["data"]["held"] != true {} }).await;
    transaction.abort().await.unwrap();
    soon("its end", async { while events.any().await.unwrap()["data"]["held"] != false {} }).await;
    assert!(!http.read("key=a").await.headers.contains_key("tidelog-held"));
    assert_eq!(http.read("key=a&last=1").await.text, "");
}

/// The first pieces of many partitions used up a page, which ended before it had returned what they held.
#[tokio::test]
async fn a_page_of_many_large_partitions_is_not_empty() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    cluster.create(NewTopic::new("u").partitions(21)).await;
    let large = "x".repeat(900_000);
    let body = format!(r#"[{{"value":1}},{{"key":"room","value":2}},{{"value":"{large}"}}]"#);
    // An idempotent write keeps the three records in one batch.
    let caller = http.with("idempotency-key: k");
    for partition in 0..21 {
        caller.expect(&format!("POST topics/u/records.json?partition={partition} {body}"), 200, "").await;
    }
    assert_eq!(http.expect("GET topics/u/records?prefix=room", 200, "").await.text.lines().count(), 21);
}

#[tokio::test]
async fn a_reader_that_has_missed_a_tombstone_is_reset_and_a_new_one_is_not() {
    let (cluster, http) = Cluster::start(1, &[("cleanup_interval_ms", "100")]).await;
    cluster.native.admin().delete_topic("t").await.unwrap();
    let topic = NewTopic::new("t").config("cleanup_policy", "compact").config("delete_retention_ms", "0");
    cluster.create(topic.config("max_compaction_lag_ms", "100")).await;
    http.write("a0 b1 c2").await;
    let old = http.read("").await.onward();
    http.with(LINES).check(r#"POST topics/t/records {"key":"a","value":null} => 200"#).await;
    until("the tombstone is removed", async || {
        http.write("z").await;
        http.read("key=a").await.text.is_empty()
    })
    .await;
    let page = http.read(&format!("{old}&limit=1")).await;
    assert_eq!(page.headers["tidelog-reset"], "true");
    http.expect(&format!("GET topics/t/records.json?{old}"), 200, r#""reset":true"#).await;
    http.follow(&format!("key=a&{old}"), "reset:OFFSET_OUT_OF_RANGE live").await;

    let first = http.read("limit=1").await;
    for page in [http.read(&page.onward()).await, http.read(&first.onward()).await, first] {
        assert!(!page.headers.contains_key("tidelog-reset"), "{page:?}");
    }
    for (start, events) in [("from=start", "b1"), ("last=2", "history b1")] {
        let seen = http.follow(&format!("key=b&key=c&{start}"), "").await.expect(events).await;
        http.follow(&format!("key=b&key=c&from={}", plain(&seen["cursor"])), "c2 live").await;
    }
}
