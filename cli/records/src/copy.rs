//! Builds records whose key, value and headers may be null, and copies consumed records to another topic.

use bytes::Bytes;
use tidelog_client::{ConsumedRecord, Record};

/// Returns a record with a key, a value and headers, each of which may be null.
pub fn new_record(
    topic: &str,
    key: Option<Bytes>,
    value: Option<Bytes>,
    headers: impl IntoIterator<Item = (String, Option<Bytes>)>,
) -> Record {
    let mut record = Record::to(topic);
    if let Some(key) = key {
        record = record.key(key);
    }
    if let Some(value) = value {
        record = record.value(value);
    }
    for (name, value) in headers {
        record = match value {
            Some(value) => record.header(name, value),
            None => record.null_header(name),
        };
    }
    record
}

/// Returns a record with the same key, value and headers.
pub fn same_content(record: &ConsumedRecord, topic: &str) -> Record {
    let headers = record.headers.iter().map(|it| (it.key.to_owned(), it.value.map(Bytes::copy_from_slice)));
    new_record(topic, record.key.clone(), record.value.clone(), headers)
}

/// Returns a record with the same key, value, headers and timestamp, and the same partition if `keeps_partition`.
pub fn copy(record: &ConsumedRecord, topic: &str, keeps_partition: bool) -> Record {
    let copy = same_content(record, topic).timestamp(record.timestamp_ms);
    if keeps_partition { copy.partition(record.partition.get()) } else { copy }
}
