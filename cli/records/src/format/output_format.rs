//! Writes records as JSON or according to a format string.

use serde_json::{Value, json};
use tidelog_client::{ConsumedRecord, Headers};
use tidelog_proto::batch::RecordView;
use tidelog_proto::record_json;
use tidelog_proto::text::Timestamp;

use super::byte_codec::{write_base64, write_hex};
use super::format_parts::{Encoding, Field, FormatParts, Part};
use crate::text::put_bytes;

/// The output format of records.
#[derive(Clone, Debug)]
pub enum OutputRecord {
    /// The fields and the text of a format string.
    Format(FormatParts),
    /// One JSON object per line.
    Json,
    /// A line with partition, offset, timestamp and sizes.
    MetaText,
    /// A JSON object with partition, offset, timestamp and sizes.
    MetaJson,
}

impl OutputRecord {
    /// Returns the default format: the value and a line break.
    pub fn value_line() -> Self {
        Self::Format(FormatParts(vec![Part::Field(Field::Value(Encoding::Raw)), Part::Literal(b"\n".to_vec())]))
    }

    /// Appends a record to `to`.
    pub fn write(&self, record: &ConsumedRecord, to: &mut Vec<u8>) {
        let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map(bytes::Bytes::len);
        match self {
            Self::Format(parts) => {
                for part in &parts.0 {
                    match part {
                        Part::Literal(bytes) if bytes.len() == 1 => to.push(bytes[0]),
                        Part::Literal(bytes) => to.extend_from_slice(bytes),
                        Part::Field(field) => write_field(field, record, to),
                    }
                }
            }
            Self::Json => {
                let (key, value, headers) = (record.key.as_deref(), record.value.as_deref(), record.headers.iter());
                let view = RecordView { offset: record.offset, timestamp: record.timestamp_ms, key, value, headers };
                record_json::write(&record.topic, record.partition.get(), &view, to);
                to.push(b'\n');
            }
            Self::MetaJson => {
                let mut object = place(record);
                object["key_bytes"] = length(&record.key).into();
                object["value_bytes"] = length(&record.value).into();
                object["header_count"] = record.headers.len().into();
                line(&object, to);
            }
            Self::MetaText => {
                let bytes = |bytes| length(bytes).map_or_else(|| "null".to_owned(), |bytes| format!("{bytes} bytes"));
                let text = format!(
                    "{}/{} offset {} {} key {} value {} headers {}\n",
                    record.topic,
                    record.partition,
                    record.offset,
                    Timestamp(record.timestamp_ms),
                    bytes(&record.key),
                    bytes(&record.value),
                    record.headers.len()
                );
                to.extend_from_slice(text.as_bytes());
            }
        }
    }
}

/// Returns a record and its position as a JSON object.
pub fn record_object(record: &ConsumedRecord) -> Value {
    let mut object = place(record);
    put_content(&mut object, record.key.as_deref(), record.value.as_deref(), &record.headers);
    object
}

fn place(record: &ConsumedRecord) -> Value {
    json!({
        "topic": record.topic.as_str(),
        "partition": record.partition.get(),
        "offset": record.offset.get(),
        "timestamp_ms": record.timestamp_ms,
    })
}

/// Sets the members `key`, `value` and `headers` of an object.
pub fn put_content(object: &mut Value, key: Option<&[u8]>, value: Option<&[u8]>, headers: &Headers) {
    put_bytes(object, "key", key);
    put_bytes(object, "value", value);
    let headers = headers.iter().map(|header| {
        let mut object = json!({ "key": header.key });
        put_bytes(&mut object, "value", header.value);
        object
    });
    object["headers"] = headers.collect();
}

fn line(value: &Value, to: &mut Vec<u8>) {
    to.extend_from_slice(value.to_string().as_bytes());
    to.push(b'\n');
}

fn write_field(field: &Field, record: &ConsumedRecord, to: &mut Vec<u8>) {
    match field {
        Field::Key(encoding) => write_bytes(record.key.as_deref(), *encoding, to),
        Field::Value(encoding) => write_bytes(record.value.as_deref(), *encoding, to),
        Field::Topic => to.extend_from_slice(record.topic.as_str().as_bytes()),
        Field::Partition => to.extend_from_slice(record.partition.to_string().as_bytes()),
        Field::Offset => to.extend_from_slice(record.offset.to_string().as_bytes()),
        Field::Timestamp => to.extend_from_slice(record.timestamp_ms.to_string().as_bytes()),
        Field::IsoTimestamp => to.extend_from_slice(Timestamp(record.timestamp_ms).to_string().as_bytes()),
        Field::Header(name) => {
            // If several headers have this name, use the last one.
            let value =
                record.headers.iter().filter(|header| header.key == name).last().and_then(|header| header.value);
            write_bytes(value, Encoding::Raw, to);
        }
    }
}

fn write_bytes(bytes: Option<&[u8]>, encoding: Encoding, to: &mut Vec<u8>) {
    match (encoding, bytes) {
        (Encoding::Json, None) => to.extend_from_slice(b"null"),
        (_, None) => {}
        (Encoding::Raw, Some(bytes)) => to.extend_from_slice(bytes),
        (Encoding::Hex, Some(bytes)) => write_hex(bytes, to),
        (Encoding::Base64, Some(bytes)) => write_base64(bytes, to),
        (Encoding::Json, Some(bytes)) => {
            to.extend_from_slice(Value::from(String::from_utf8_lossy(bytes)).to_string().as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use tidelog_client::{Compression, DecodeLimits, Offset, PartitionId, TimestampType, TopicName};
    use tidelog_proto::batch::{BatchBuilder, NewRecord, RecordHeader};

    use super::*;

    /// Builds `Headers` by encoding them in a batch, because there is no other way to construct them.
    fn headers(headers: &[RecordHeader<'_>]) -> Headers {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&NewRecord { headers, ..NewRecord::default() }).unwrap();
        let batch = builder.finish().unwrap();
        let record = batch.records(DecodeLimits::DEFAULT).unwrap().next().unwrap();
        record.unwrap().headers
    }

    fn record(key: Option<&'static [u8]>, value: Option<&'static [u8]>) -> ConsumedRecord {
        ConsumedRecord {
            topic: Arc::new(TopicName::new("orders").unwrap()),
            partition: PartitionId::new(3),
            offset: Offset::new(42),
            leader_epoch: None,
            timestamp_ms: 1_700_000_000_123,
            timestamp_type: TimestampType::CreateTime,
            key: key.map(Bytes::from_static),
            value: value.map(Bytes::from_static),
            headers: headers(&[
                RecordHeader { key: "a", value: Some(b"1") },
                RecordHeader { key: "a", value: Some(b"2") },
                RecordHeader { key: "none", value: None },
            ]),
        }
    }

    fn written(format: &OutputRecord, record: &ConsumedRecord) -> Vec<u8> {
        let mut text = Vec::new();
        format.write(record, &mut text);
        text
    }

    #[test]
    fn format_strings_write_all_fields() {
        let full = record(Some(b"k1"), Some(b"a\"\xff"));
        let nothing = record(None, None);
        for (format, of, expected) in [
            ("%t/%p/%o %T", &full, &b"orders/3/42 1700000000123"[..]),
            ("%T{iso}", &full, b"2023-11-14T22:13:20.123Z"),
            ("%k=%v\\n", &full, b"k1=a\"\xff\n"),
            ("%v{hex} %v{base64} %v{json}", &full, "6122ff YSL/ \"a\\\"\u{fffd}\"".as_bytes()),
            ("%k{hex}%h{missing}|%h{a}|%h{none}", &full, b"6b31|2|"),
            ("[%k][%v][%v{hex}][%v{json}]", &nothing, b"[][][][null]"),
        ] {
            assert_eq!(written(&OutputRecord::Format(format.parse().unwrap()), of), expected, "{format}");
        }
        assert_eq!(written(&OutputRecord::value_line(), &record(None, Some(b"x"))), b"x\n");
    }

    #[test]
    fn json_and_metadata_are_written_as_lines() {
        let read = |format, record| -> Value { serde_json::from_slice(&written(format, record)).unwrap() };
        let full = record(Some(b"k"), Some(b"\xff"));
        let place = json!({ "topic": "orders", "partition": 3, "offset": 42, "timestamp_ms": 1_700_000_000_123_i64 });
        let with = |more: Value| {
            let mut object = place.clone();
            object.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            object
        };
        let headers =
            json!([{ "key": "a", "value": "1" }, { "key": "a", "value": "2" }, { "key": "none", "value": null }]);
        let expected = with(json!({ "key": "k", "value": "\u{fffd}", "value_hex": "ff", "headers": headers }));
        assert_eq!(read(&OutputRecord::Json, &full), expected);
        let expected = with(json!({ "key_bytes": 1, "value_bytes": 1, "header_count": 3 }));
        assert_eq!(read(&OutputRecord::MetaJson, &full), expected);
        let text = String::from_utf8(written(&OutputRecord::MetaText, &record(None, Some(b"abc")))).unwrap();
        assert_eq!(text, "orders/3 offset 42 2023-11-14T22:13:20.123Z key null value 3 bytes headers 3\n");
    }
}
