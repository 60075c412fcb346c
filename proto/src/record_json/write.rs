//! Writes records as JSON objects. The output has no line break, whatever the record holds.

use std::borrow::Cow;

use serde::Serialize;

use crate::batch::RecordView;
use crate::ids::TopicName;

/// Appends a record with its place in the log. The members are sorted by name.
pub fn write(topic: &TopicName, partition: u32, record: &RecordView<'_>, to: &mut Vec<u8>) {
    to.extend_from_slice(br#"{"headers":["#);
    for (place, header) in record.headers.clone().enumerate() {
        put(if place == 0 { r#"{"key":"# } else { r#",{"key":"# }, header.key, to);
        write_bytes("value", header.value, to);
        to.push(b'}');
    }
    to.push(b']');
    write_bytes("key", record.key, to);
    put(r#","offset":"#, &record.offset.get(), to);
    put(r#","partition":"#, &u64::from(partition), to);
    put(r#","timestamp_ms":"#, &record.timestamp, to);
    put(r#","topic":"#, topic.as_str(), to);
    write_bytes("value", record.value, to);
    to.push(b'}');
}

/// Appends a comma and the member `name`, as a string or null. If the bytes are not UTF-8, the string has replacement
/// characters, and the member `{name}_hex` holds the exact bytes.
pub fn write_bytes(name: &str, bytes: Option<&[u8]>, to: &mut Vec<u8>) {
    put(",", name, to);
    let Some(bytes) = bytes else { return to.extend_from_slice(b":null") };
    let text = str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed);
    put(":", &*text, to);
    if let Cow::Owned(_) = text {
        to.extend_from_slice(format!(r#","{name}_hex":""#).as_bytes());
        to.extend(bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(|it| b"0123456789abcdef"[usize::from(it)]));
        to.push(b'"');
    }
}

fn put(before: &str, value: &(impl Serialize + ?Sized), to: &mut Vec<u8>) {
    to.extend_from_slice(before.as_bytes());
    serde_json::to_writer(to, value).expect("a vector takes every string and number");
}
