//! Parses the JSON of callers, and keeps a line of JSON in one piece for every reader.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::failure::{Result, invalid};

/// Parses a caller's JSON. If a field has the wrong type, the error names it.
pub(crate) fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| {
        let line = json.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1));
        let address = line.filter(|_| error.is_data()).map(|line| line.as_ptr().addr() + error.column());
        match address.and_then(|address| field_at(json, address, FIELD_DEPTH_MAX)) {
            Some(field) => invalid(error).at(&field),
            None => invalid(error),
        }
    })
}

/// The levels of a ticket's request: its object, the list of grants, and a grant.
const FIELD_DEPTH_MAX: u32 = 3;

/// Returns the name of the innermost field whose value reaches `address`, which points into `json`.
fn field_at(json: &[u8], address: usize, depth: u32) -> Option<String> {
    let depth = depth.checked_sub(1)?;
    let reaches = |value: &RawValue| {
        let bytes = value.get().as_bytes().as_ptr_range();
        (bytes.start.addr()..=bytes.end.addr()).contains(&address)
    };
    if let Ok(items) = serde_json::from_slice::<Vec<&RawValue>>(json) {
        return field_at(items.into_iter().find(|item| reaches(item))?.get().as_bytes(), address, depth);
    }
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(json).ok()?;
    let (name, value) = fields.into_iter().find(|(_, value)| reaches(value))?;
    field_at(value.get().as_bytes(), address, depth).or(Some(name))
}

/// Escapes the line breaks of Unicode that JSON allows in strings. Python's HTTP clients split lines there, so a user's
/// text would become the fields of an event.
pub(crate) fn escape_breaks(json: Vec<u8>) -> String {
    let mut json = String::from_utf8(json).expect("JSON is UTF-8");
    for (line_break, escaped) in [('\u{85}', r"\u0085"), ('\u{2028}', r"\u2028"), ('\u{2029}', r"\u2029")] {
        if !json.is_ascii() && json.contains(line_break) {
            json = json.replace(line_break, escaped);
        }
    }
    json
}

/// Returns JSON lines as the items of an array, without its brackets.
pub(crate) fn items(lines: &str) -> String {
    lines.trim_end().replace('\n', ",")
}
