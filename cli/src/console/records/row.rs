//! Renders a record as a table row, or as a list of its parts.

use maud::{Markup, html};
use serde_json::Value;
use tidelog_client::ConsumedRecord;
use tidelog_proto::value::{schema_id, unframed};

use super::json_text::indented;
use crate::console::components::number::number;
use crate::console::components::time::{moment, zone};
use crate::views::text::{as_text, hex, is_invisible};

/// How many characters of a value are shown while it is collapsed.
const SHORT_CHARACTERS: usize = 240;

/// How many bytes of a value are shown when it is expanded.
const SHOWN_BYTES: usize = 64 * 1024;

/// The maximum number of headers shown for a record, and the maximum number of characters shown per header.
const HEADERS_SHOWN: (usize, usize) = (20, 200);

/// Returns the table cells for a record. With `may_write`, they include a link to produce a copy of the record.
pub(super) fn row(record: &ConsumedRecord, shape: &str, may_write: bool) -> Vec<Markup> {
    let (topic, partition, offset) = (&record.topic, record.partition, record.offset);
    vec![
        moment(record.timestamp_ms),
        html! { (partition) },
        number(offset.get()),
        html! { div.key { (content(record.key.as_deref(), shape)) } },
        content(record.value.as_deref(), shape),
        headers(record, |_| true),
        html! {
            a.copy href={ "/topics/" (topic) "/records/" (partition) "/" (offset) } title="The record as JSON" {
                "Copy"
            }
            @if may_write { " " a href={ "?again=" (partition) ":" (offset) "#write" } { "Write again" } }
        },
    ]
}

/// Renders a record as a list of its parts. Includes a header only if `is_shown` accepts its name.
pub(crate) fn facts(record: &ConsumedRecord, is_shown: fn(&str) -> bool) -> Markup {
    let headers = headers(record, is_shown);
    html! {
        dl.facts {
            dt { "Time" } dd { (moment(record.timestamp_ms)) " " (zone()) }
            dt { "Key" } dd { (content(record.key.as_deref(), "")) }
            dt { "Value" } dd { (content(record.value.as_deref(), "")) }
            @if !headers.0.is_empty() { dt { "Headers" } dd { (headers) } }
        }
    }
}

fn headers(record: &ConsumedRecord, is_shown: fn(&str) -> bool) -> Markup {
    let (headers_max, characters_max) = HEADERS_SHOWN;
    let headers = record.headers.into_iter().filter(|header| is_shown(header.key)).take(headers_max).map(|header| {
        let value = header.value.unwrap_or(b"null");
        let start = &value[..value.len().min(4 * characters_max)];
        let value = if is_text(start, value) { String::from_utf8_lossy(start).into_owned() } else { hex(start) };
        visible(&format!("{}: {value}", header.key)).chars().take(characters_max).collect()
    });
    let headers: Vec<String> = headers.collect();
    html! { @for header in &headers { div { (header) } } }
}

/// Checks whether the `start` of some `bytes` is text. If it is cut, it may end within a character.
fn is_text(start: &[u8], bytes: &[u8]) -> bool {
    let cut = str::from_utf8(start).err().filter(|error| error.error_len().is_none() && start.len() < bytes.len());
    as_text(&start[..cut.map_or(start.len(), |error| error.valid_up_to())]).is_some()
}

/// Escapes the characters that a browser would hide.
fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_invisible(character) {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Shows the start of a key or value; a click expands it. JSON is indented, also behind the frame of a schema registry.
/// Bytes that are not text are shown in hexadecimal, unless `shape` selects a format.
pub(crate) fn content(bytes: Option<&[u8]>, shape: &str) -> Markup {
    let Some(bytes) = bytes else { return html! { span.hint { "null" } } };
    if bytes.is_empty() {
        return html! { span.hint { "empty" } };
    }
    let schema = json_schema_id(bytes).filter(|_| !["text", "hex"].contains(&shape));
    let bytes = if schema.is_some() { unframed(bytes) } else { bytes };
    let shown = &bytes[..bytes.len().min(SHOWN_BYTES)];
    let is_binary = !["text", "hex"].contains(&shape) && !is_text(shown, bytes);
    let text = match shape != "hex" && !is_binary {
        true => visible(&String::from_utf8_lossy(shown)),
        false => shown.iter().map(|byte| format!("{byte:02x} ")).collect(),
    };
    let is_json = text.starts_with(['{', '[']) && serde_json::from_str::<Value>(&text).is_ok();
    let whole = if is_json { indented(&text, 2 * SHOWN_BYTES) } else { None }.unwrap_or_else(|| text.clone());
    let short: String = text.chars().take(SHORT_CHARACTERS).collect();
    html! {
        @if let Some(id) = schema { span.hint { "schema " (id) " " } }
        @if is_binary { span.hint { "hex " } }
        @if whole == short {
            code { (short) }
        } @else {
            details {
                summary { code { (short) @if short.len() < text.len() { "…" } } }
                pre { (whole) }
                @if shown.len() < bytes.len() {
                    p.hint { "Only the first " (SHOWN_BYTES) " of " (bytes.len()) " bytes are shown." }
                }
            }
        }
    }
}

/// Returns the schema ID before a JSON object or array. Other JSON does not count: a binary number can look like it.
fn json_schema_id(bytes: &[u8]) -> Option<u32> {
    let (id, json) = (schema_id(bytes)?, unframed(bytes));
    let shown = &json[..json.len().min(SHOWN_BYTES)];
    let is_valid =
        serde_json::from_slice::<Value>(shown).err().is_none_or(|it| it.is_eof() && shown.len() < json.len());
    (is_valid && matches!(json.trim_ascii_start(), [b'{' | b'[', ..])).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_behind_the_frame_of_a_registry_is_shown_as_json() {
        let shown = |bytes: &[u8], shape| content(Some(bytes), shape).into_string();
        let framed = b"\0\0\0\x01\x02[1]";
        assert_eq!(shown(framed, ""), format!("<span class=\"hint\">schema 258 </span>{}", shown(b"[1]", "")));
        assert_eq!(shown(framed, "hex"), "<code>00 00 00 01 02 5b 31 5d </code>");
        assert!(shown(format!("\0\0\0\0\x07[{}1]", "1,".repeat(SHOWN_BYTES)).as_bytes(), "").contains("schema 7"));
        assert!(shown(b"\0\0\0\0\x07 \n{}", "").contains("schema 7"));
        for binary in [&b"\0\0\0\0\x07123"[..], b"\0\0\0\0\x07[1", b"\0\0\0\0\x07"] {
            assert!(shown(binary, "").contains("hex </span><code>00 00 00 00 07 "));
        }
    }

    #[test]
    fn only_text_without_control_characters_is_shown_as_text() {
        for (bytes, shape, expected) in [
            (&b"\0\0\0-"[..], "", "hex </span><code>00 00 00 2d </code>"),
            (b"a\xc3", "", "hex </span><code>61 c3 </code>"),
            (b"\0-", "text", "<code>\\u{0}-</code>"),
            ("ü\t\r\n".as_bytes(), "", "<code>ü\t\r\n</code>"),
        ] {
            let shown = content(Some(bytes), shape).into_string();
            assert!(shown.ends_with(expected), "{shown:?}");
        }
        assert!(!content(Some(format!("a{}", "ü".repeat(SHOWN_BYTES)).as_bytes()), "").0.contains("hex"));
    }
}
