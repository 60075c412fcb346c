//! Records come back once, in order and unchanged.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_client::{Compression, IsolationLevel, Offset, OffsetSpec, Position, Record};
use tokio::time::timeout;

use crate::running::{Running, create, next, read_all, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_every_compression_come_back_in_order_and_once() {
    let running = Running::start(&[]).await;
    let client = running.client().await;
    for (name, compression) in [("none", Compression::None), ("gzip", Compression::Gzip), ("lz4", Compression::Lz4)] {
        create(&client, name, 6).await;
        let producer = client.producer().compression(compression).build().await.expect("valid settings");
        let mut deliveries = Vec::new();
        for number in 0..5000 {
            let record = Record::to(name).key(format!("key {}", number % 97)).value(format!("value {number}"));
            deliveries.push((number, producer.send(record).await.expect("the buffer has room")));
        }
        let mut expected: BTreeMap<u32, Vec<(u64, String)>> = BTreeMap::new();
        for (number, delivery) in deliveries {
            let stored = delivery.await.expect("the record is stored");
            let offset = stored.offset.expect("an offset").get();
            expected.entry(stored.partition.get()).or_default().push((offset, format!("value {number}")));
        }
        producer.close().await.expect("the producer closes");
        assert_eq!(expected.len(), 6, "97 keys reach every partition");
        let read = read_all(&client, name, 6).await;
        for (partition, records) in expected {
            assert!(records.is_sorted(), "partition {partition} does not keep the order of its producer");
            assert!(records.iter().map(|(_, value)| value).eq(&read[&partition]), "partition {partition}");
        }
    }
    drop(client);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn null_and_empty_differ_and_headers_keep_their_order() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let records = [
        Record::to("t"),
        Record::to("t").key("").value(""),
        Record::to("t").key("k").value("v").header("a", "1").header("b", "").null_header("a").header("a", "2"),
    ];
    send(&client, records).await;
    let mut consumer = client.consumer().assign([("t", 0, Position::Start)]).build().await.expect("valid settings");
    let (null, empty, full) = (next(&mut consumer).await, next(&mut consumer).await, next(&mut consumer).await);
    assert_eq!((null.key, null.value), (None, None));
    assert_eq!((empty.key.as_deref(), empty.value.as_deref()), (Some(&b""[..]), Some(&b""[..])));
    let headers = full.headers.iter().map(|header| (header.key, header.value));
    let expected: [(&str, Option<&[u8]>); 4] = [("a", Some(b"1")), ("b", Some(b"")), ("a", None), ("a", Some(b"2"))];
    assert_eq!(headers.collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_are_found_by_timestamp_and_the_end_by_name() {
    let (_running, client) = Running::with_topic("t", 1).await;
    send(&client, (0..100).map(|number| Record::to("t").timestamp(1_700_000_000_000 + number * 1000))).await;
    for (spec, expected) in [
        (OffsetSpec::Earliest, Some(0)),
        (OffsetSpec::Latest(IsolationLevel::ReadUncommitted), Some(100)),
        (OffsetSpec::Timestamp(1_700_000_041_500), Some(42)),
        (OffsetSpec::Timestamp(1_800_000_000_000), None),
    ] {
        let listed = client.admin().list_offset("t", 0, spec).await.expect("the partition has a leader");
        assert_eq!(listed.offset.map(Offset::get), expected, "{spec:?}");
    }
}

/// A consumer at the end of a partition receives the next record without another request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_consumer_is_woken_by_the_next_record() {
    let (_running, client) = Running::with_topic("t", 3).await;
    let assigned = (0..3).map(|partition| ("t", partition, Position::End));
    let mut consumer = client.consumer().assign(assigned).build().await.expect("valid settings");
    // The consumer looks up the end offsets in the background, and may start after the first records. Keep sending
    // until one arrives.
    for sent in 0..3000_u32 {
        send(&client, [Record::to("t").partition(sent % 3).value(sent.to_string())]).await;
        if let Ok(record) = timeout(Duration::from_millis(20), consumer.next()).await {
            let record = record.expect("the stream continues").expect("the record is readable");
            let value = String::from_utf8(record.value.expect("a value").to_vec()).expect("text");
            assert!(value.parse::<u32>().expect("a number") <= sent);
            return;
        }
    }
    panic!("nothing arrives");
}
