//! Sends records with keys, delays, expiry, priorities and message IDs.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tidelog_client::{Partitioning, Record};
use tidelog_proto::queue::{DELIVER_AT, EXPIRES_AT, MESSAGE_ID, ONLY_FOR_QUEUE, PRIORITY};
use tokio::time::sleep;

use super::events::{clock_ms, event, text};
use super::workload::{DAY_MS, FILTER, QUEUES, Workload};
use crate::clients::{Clients, TOPIC, name};

/// The producer's delivery timeout. It outlasts any fault, so the producer never abandons a record. An abandoned record
/// might still be stored after the final read.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// The longest delivery delay or time to expiry of a record. A few records are exempt: they are deliberately scheduled
/// for after the run.
const SCHEDULE_MS_MAX: i64 = 1_000;

/// Sends a few records at a time to a partition until the run is over.
pub(super) async fn send(clients: Clients, workload: Arc<Workload>, partition: u32) {
    let producer = clients.client.producer().partitioning(Partitioning::Manual).delivery_timeout(DELIVERY_TIMEOUT);
    let producer = producer.build().await.expect("valid settings");
    let (mut process, mut numbers) = (clients.recorder.next(), 0..);
    while !clients.is_over() {
        let values = numbers.by_ref().take(fastrand::usize(1..=6));
        let records = values.map(|value| (value, submit(&clients, &workload, partition, value))).collect();
        if !clients.send_together(process, &producer, partition, records).await {
            process = clients.recorder.next();
        }
        sleep(clients.pause).await;
    }
}

/// Builds a record whose value is its number within the partition, and writes all its fields to the history.
fn submit(clients: &Clients, workload: &Workload, partition: u32, value: u64) -> Record {
    let now_ms = clock_ms();
    // Keys change over time, so that a blocked key holds back only a few records.
    let key = match workload.is_compacted {
        true => Some(format!("key-{value}")),
        false => (fastrand::u8(..8) > 0).then(|| format!("key-{}", value / 3 + fastrand::u64(..3))),
    };
    let mut headers: Vec<_> =
        headers(value, now_ms).into_iter().map(|(key, it)| (key, Some(it.into_bytes()))).collect();
    // Add headers with a repeated key and with null, empty or binary values, to check that dead letters preserve them.
    for _ in 0..fastrand::u8(..3) {
        headers.push(("bytes", fastrand::bool().then(|| (0..fastrand::u8(..4)).map(|_| fastrand::u8(..)).collect())));
    }
    let escaped: Vec<_> = headers.iter().map(|(key, value)| (key, value.as_deref().map(text))).collect();
    let content = json!({ "key": key, "value": value.to_string(), "timestamp_ms": now_ms, "headers": escaped });
    let submitted = json!({ "partition": name(partition), "value": value, "content": content });
    clients.recorder.note(0, &event("submit", submitted));

    let record = Record::to(TOPIC).partition(partition).timestamp(now_ms).value(value.to_string());
    headers.into_iter().fold(key.into_iter().fold(record, Record::key), |record, (key, value)| match value {
        Some(value) => record.header(key, value),
        None => record.null_header(key),
    })
}

/// Chooses the headers that control the delivery.
fn headers(value: u64, now_ms: i64) -> Vec<(&'static str, String)> {
    let soon = || (now_ms + fastrand::i64(-100..SCHEDULE_MS_MAX)).max(0).to_string();
    let message_id = || (MESSAGE_ID, format!("id-{}", value / 16 + fastrand::u64(..3)));
    let mut headers = match fastrand::u8(..100) {
        0..10 => vec![(DELIVER_AT, soon())],
        10..18 => vec![(EXPIRES_AT, soon())],
        18..22 => vec![(DELIVER_AT, soon()), (EXPIRES_AT, soon())],
        22..34 => vec![message_id()],
        34..37 => vec![message_id(), (DELIVER_AT, soon())],
        37..39 => vec![(ONLY_FOR_QUEUE, QUEUES[fastrand::usize(..QUEUES.len())].to_owned())],
        // A record that is delayed by a day stays in the queue's state, so the replicas have some state to compare at
        // the end.
        39..41 => vec![(DELIVER_AT, (now_ms + DAY_MS).to_string())],
        41 => vec![(DELIVER_AT, "soon".to_owned())],
        _ => Vec::new(),
    };
    headers.push((FILTER.0, if fastrand::u8(..4) > 0 { FILTER.1 } else { "blue" }.to_owned()));
    headers.extend(fastrand::bool().then(|| (PRIORITY, fastrand::u8(..=9).to_string())));
    headers
}
