//! The values of a table as JSON.

use crate::wire::table::Value;

/// Returns the JSON of a valid value. Bytes that are not UTF-8 are replaced.
pub(crate) fn json(value: Value<'_>) -> String {
    let string = |bytes| serde_json::Value::from(String::from_utf8_lossy(bytes)).to_string();
    match (value.0, value.1) {
        (b'S' | b'x', bytes) => string(bytes),
        (b't', bytes) => (bytes != [0]).to_string(),
        (b'f' | b'd' | b'D', _) => serde_json::Value::from(value.real()).to_string(),
        (b'A', _) => format!("[{}]", value.items().map(json).collect::<Vec<_>>().join(",")),
        (b'F', _) => {
            let entries = value.entries().map(|(key, value)| format!("{}:{}", string(key), json(value)));
            format!("{{{}}}", entries.collect::<Vec<_>>().join(","))
        }
        _ => value.integer().map_or_else(|| "null".to_owned(), |number| number.to_string()),
    }
}
