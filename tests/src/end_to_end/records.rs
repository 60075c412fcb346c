//! Checks that consumers receive each record once, in order and unchanged.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_client::{
    Compression, IsolationLevel, Offset, OffsetSpec, Position, Record, RecordHeader, RecordRef, SendError,
};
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

/// The records are many times larger than the buffer in total, so `send_all` has to wait for room repeatedly.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_are_sent_together_are_stored_where_their_deliveries_say() {
    let (_running, client) = Running::with_topic("t", 3).await;
    let producer = client.producer().batch_bytes(2048).buffer_bytes(16 * 1024).build().await.expect("valid settings");
    let texts: Vec<_> = (0..2000).map(|number| (format!("key {}", number / 7), format!("value {number}"))).collect();
    let records: Vec<_> = texts.iter().map(|(key, value)| RecordRef::new().key(key).value(value)).collect();
    let mut deliveries = producer.send_all("t", &records).await.expect("the buffer gets room");
    (&mut deliveries).await.expect("all records are stored");
    assert_eq!(deliveries.len(), texts.len());
    let (read, mut next_offsets) = (read_all(&client, "t", 3).await, [0; 3]);
    for (delivery, (key, value)) in deliveries.each().zip(&texts) {
        let stored = delivery.await.expect("the record is stored");
        assert_eq!(stored.partition, tidelog_proto::key_hash::partition_for_key(key.as_bytes(), 3));
        let next_offset = &mut next_offsets[stored.partition.get() as usize];
        assert_eq!(stored.offset, Some(Offset::new(*next_offset as u64)));
        assert_eq!(&read[&stored.partition.get()][*next_offset], value);
        *next_offset += 1;
    }
    assert_eq!(read.values().map(Vec::len).sum::<usize>(), texts.len());
}

/// A rejected call must free the buffer space of its unsent records. Otherwise a few such calls would fill the buffer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_record_ends_the_call_and_frees_the_room_of_the_later_ones() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let producer = client.producer().batch_bytes(2048).buffer_bytes(2048).max_block(Duration::from_secs(10));
    let producer = producer.build().await.expect("valid settings");
    let records = [RecordRef::new().value("sent"), RecordRef::new().partition(1), RecordRef::new().value("unsent")];
    for _ in 0..20 {
        let rejected = producer.send_all("t", &records).await.expect_err("partition 1 does not exist");
        assert!(matches!(rejected.error, SendError::Partition { .. }), "{rejected}");
        assert_eq!(rejected.accepted.len(), 1);
        rejected.accepted.await.expect("the first record is stored");
    }
    assert!(producer.send_all("t", &[]).await.expect("nothing to reject").is_empty());
    assert_eq!(read_all(&client, "t", 1).await[&0], ["sent"; 20]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn views_show_the_same_records_as_the_iterator_within_range_and_filter() {
    let (_running, client) = Running::with_topic("t", 1).await;
    let producer = client.producer().compression(Compression::Lz4).build().await.expect("valid settings");
    let headers = [RecordHeader { key: "a", value: Some(b"1") }, RecordHeader { key: "a", value: None }];
    let kinds = [RecordRef::new().key("skip"), RecordRef::new().value(""), RecordRef::new().key("k").headers(&headers)];
    let records: Vec<_> = (0..30).zip(kinds.iter().cycle()).map(|(number, kind)| kind.timestamp(number)).collect();
    producer.send_all("t", &records).await.expect("the buffer has room").await.expect("all records are stored");
    let consumer = client.consumer().assign_until("t", 0, Position::Offset(Offset::new(5)), Offset::new(11));
    let consumer = consumer.filter(r#"key != "skip""#);
    let (mut consumer, mut offsets) = (consumer.build().await.expect("valid settings"), Vec::new());
    while let Some(batch) = consumer.next_batch().await {
        let records = batch.expect("the batch is readable").records().expect("the batch is valid");
        assert_eq!(records.views().count(), records.clone().count());
        for (view, record) in records.views().zip(records.clone()) {
            let (view, record) = (view.expect("a valid record"), record.expect("a valid record"));
            assert_eq!((view.offset, view.timestamp), (record.offset, record.timestamp_ms));
            assert_eq!((view.key, view.value), (record.key.as_deref(), record.value.as_deref()));
            assert_eq!(view.timestamp.cast_unsigned(), view.offset.get());
            assert!(view.headers.eq(if view.key.is_some() { headers.to_vec() } else { Vec::new() }));
            offsets.push(view.offset.get());
        }
    }
    assert_eq!(offsets, [5, 7, 8, 10]);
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
