//! Records as JSON objects, for the command line and the HTTP API.

mod read;
mod write;

use bytes::Bytes;
pub use read::{member, read, read_hex, record_timestamp};
pub use write::{write, write_bytes};

/// A record that was read from JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JsonRecord {
    /// `None` for a null key.
    pub key: Option<Bytes>,
    /// `None` for a null value.
    pub value: Option<Bytes>,
    /// `None` lets the producer choose.
    pub partition: Option<u32>,
    /// `None` stands for the time of sending.
    pub timestamp_ms: Option<i64>,
    /// The headers, in order.
    pub headers: Vec<(String, Option<Bytes>)>,
}

/// A text is not the JSON of a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum JsonError {
    #[error("the {field} is not {expected}")]
    Field { field: &'static str, expected: &'static str },
    #[error("the text is not valid JSON: {cause}")]
    NotJson { cause: String },
    #[error("the text is an array, not one object in each line; convert it with jq -c '.[]' FILE")]
    Array,
    #[error("the object is not closed")]
    Unfinished,
    #[error("the object has no field value; to store objects as values, convert them with jq -c '{{value: .}}' FILE")]
    NoValue,
    #[error(
        "the field \"{:.40}\" is not a part of a record; allowed are key, value, headers, timestamp and partition",
        .names.first().map_or("", String::as_str)
    )]
    UnknownFields { names: Vec<String> },
    #[error("the object has both {first:?} and {second:?}, and one of them would be lost; remove one")]
    FieldTwice { first: &'static str, second: &'static str },
}
