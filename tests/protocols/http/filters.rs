//! Every reader with a filter learns how many values that could not read.

use tidelog_client::{Position, RecordAction, RecordSelection};

use super::client::{Caller, soon};
use super::cluster::Cluster;
use crate::users::until;

const FILTER: &str = "value.id==1";
const MATCH: &str = r#"{"id":1}"#;

/// Writes each value as a batch. One unreadable value precedes the first match, and two the second.
async fn write_values(http: &Caller) {
    for value in ["text", MATCH, "{broken}", r#"{"id":2}"#, "{}", "7", "text", MATCH] {
        http.expect(&format!("POST topics/t/records?key=a {value}"), 200, "").await;
    }
}

#[tokio::test]
async fn pages_count_each_unreadable_value_once() {
    let (_cluster, http) = Cluster::start(1, &[]).await;
    write_values(&http).await;
    for rooms in ["prefix=", "key=a"] {
        let query = format!("filter={FILTER}&{rooms}");
        let first = http.read(&format!("{query}&limit=1")).await;
        assert_eq!(first.headers["tidelog-unreadable"], "1");
        assert_eq!(http.read(&format!("{query}&{}", first.onward())).await.headers["tidelog-unreadable"], "2");
        http.expect(&format!("GET topics/t/records.json?{query}&last=2"), 200, r#""unreadable":2"#).await;
    }
    // The values are selected, or are left out for another reason.
    for query in ["filter=!value.id", "filter=value.id&key=b", "filter=value.id+and+key=='b'"] {
        assert!(!http.read(query).await.headers.contains_key("tidelog-unreadable"), "{query}");
    }
}

#[tokio::test]
async fn streams_and_waiting_reads_report_unreadable_values() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let query = format!("filter={FILTER}&wait=30s&limit=1");
    let (page, mut live) = tokio::join!(http.read(&query), async {
        let live = http.follow(&format!("filter={FILTER}"), "live").await;
        cluster.expect_metrics("streams 2").await;
        http.write("a0").await;
        http.expect(&format!("POST topics/t/records {MATCH}"), 200, "").await;
        live
    });
    assert_eq!(page.headers["tidelog-unreadable"], "1");
    assert_eq!(live.expect("unreadable").await["data"]["count"], 1);
    live.expect(MATCH).await;
    write_values(&http).await;
    let mut late = http.follow(&format!("filter={FILTER}&{}", page.onward()), "").await;
    assert_eq!(late.expect("unreadable").await["data"]["count"], 3);
    late.expect(&format!("{MATCH} {MATCH} live")).await;
}

#[tokio::test]
async fn a_consumer_counts_unreadable_values_also_in_batches_without_a_match() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    write_values(&http).await;
    let mut consumer = cluster.native.consumer().filter(FILTER).replay("t", Position::Start).build().await.unwrap();
    assert_eq!(soon("a record", consumer.next()).await.unwrap().unwrap().offset.get(), 1);
    assert_eq!(consumer.unreadable_count(), 1);
    let mut sent = Vec::new();
    while let Some(batch) = soon("a batch", consumer.next_batch()).await.transpose().unwrap() {
        sent.push(batch.stored().header().base_offset().get());
        assert_eq!(batch.records().unwrap().views().count(), batch.records().unwrap().count());
    }
    assert_eq!(sent, [2, 6, 7]);
    assert_eq!(consumer.unreadable_count(), 3);
}

#[tokio::test]
async fn a_listing_counts_the_unreadable_values_in_the_selected_states() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    let queue = cluster.queue(&[]).await;
    write_values(&http).await;
    queue.change_records(0, &[2], RecordAction::Cancel).await.unwrap();
    http.write("a8").await;
    let selection = RecordSelection { filter: Some(FILTER.to_owned()), ..RecordSelection::default() };
    let mut pages = queue.records(selection).page_size(1);
    let mut offsets = Vec::new();
    while let Some(page) = pages.next().await.unwrap() {
        offsets.extend(page.iter().map(|listed| listed.record.offset.get()));
    }
    assert_eq!(offsets, [1, 7]);
    assert_eq!(pages.unreadable_count(), 3);
}

#[tokio::test]
async fn a_queue_counts_and_explains_the_values_that_its_filter_cannot_read() {
    let (cluster, http) = Cluster::start(1, &[]).await;
    cluster.queue(&[("filter", FILTER)]).await;
    write_values(&http).await;
    http.receive("q/0/1").await;
    http.receive("q/0/7").await;
    http.expect("GET tasks/q/0/2", 200, r#""cause":"unreadable""#).await;
    http.expect("GET tasks/q/0/3", 200, r#""cause":null"#).await;
    until("the metric", async || cluster.broker(1).metrics()().contains("queue_unreadable_total{queue=\"q\"} 3\n"))
        .await;
}
