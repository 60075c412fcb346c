//! The properties of a message as text, for operators.

use super::json::json;
use crate::wire::properties::Properties;
use crate::wire::table::Value;

/// The names of the properties, in their order on the wire.
const NAMES: [&str; 14] = [
    "content_type",
    "content_encoding",
    "headers",
    "delivery_mode",
    "priority",
    "correlation_id",
    "reply_to",
    "expiration",
    "message_id",
    "timestamp",
    "type",
    "user_id",
    "app_id",
    "cluster_id",
];

/// Returns the name and the text of each property in the header `amqp-properties`; `None` if the header is malformed.
/// The table of headers is a JSON object.
pub fn readable_properties(stored: &[u8]) -> Option<Vec<(&'static str, String)>> {
    let properties = Properties::read(stored).filter(|_| Properties::are_valid(stored))?;
    let mut readable = Vec::new();
    for (name, value) in NAMES.into_iter().zip(properties.values()) {
        let Some(value) = value else { continue };
        let text = match name {
            "headers" => json(Value(b'F', value)),
            "delivery_mode" | "priority" => value.first()?.to_string(),
            "timestamp" => u64::from_be_bytes(value.try_into().ok()?).to_string(),
            _ => String::from_utf8_lossy(value).into_owned(),
        };
        readable.push((name, text));
    }
    Some(readable)
}
