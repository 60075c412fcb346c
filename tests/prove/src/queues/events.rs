//! Writes the events of queues.

use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tidelog_client::ConsumedRecord;

use crate::Recorder;
use crate::clients::name;

/// Runs an operation that transfers the leadership of these partitions. Records when the operation starts and ends.
///
/// # Errors
/// Returns the error of the operation.
pub async fn planned_transfer<T, E>(
    recorder: &Recorder,
    partitions: Range<u32>,
    transfer: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let action = |partition| (recorder.next(), event("transfer", json!({ "partition": name(partition) })));
    let actions: Vec<(u64, Value)> = partitions.map(action).collect();
    for (process, action) in &actions {
        recorder.invoke(*process, action);
    }
    let outcome = transfer.await;
    for (process, action) in &actions {
        recorder.write(*process, if outcome.is_ok() { "ok" } else { "info" }, action);
    }
    outcome
}

/// Adds the two fields that mark a JSON object as the queue event `name` in the history.
pub(super) fn event(name: &str, mut fields: Value) -> Value {
    fields["action"] = "queue".into();
    fields["event"] = name.into();
    fields
}

/// Returns all fields of a record.
pub(super) fn content(record: &ConsumedRecord) -> Value {
    let headers: Vec<_> = record.headers.iter().map(|header| (header.key, header.value.map(text))).collect();
    let [key, value] = [&record.key, &record.value].map(|field| field.as_deref().map(text));
    json!({ "key": key, "value": value, "timestamp_ms": record.timestamp_ms, "headers": headers })
}

/// Converts bytes to ASCII text, with a reversible escape for each unprintable byte.
pub(super) fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

/// Reads the wall clock, which the brokers share: they run on this machine, or in this simulation.
pub(super) fn clock_ms() -> i64 {
    i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(i64::MAX)
}
