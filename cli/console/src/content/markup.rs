//! Renders keys, values and headers: as one line, and in full.

use maud::{Html, html};
use tidelog_client::ConsumedRecord;
use tidelog_command::views::text::{as_text, is_invisible};
use tidelog_proto::value::schema_id;

use super::json_text::{Escapes, framed_json, indented, is_json, unescaped};
use super::readable::{Part, Readable, amqp_properties};
use crate::components::time::{moment, zone};

/// How many characters of a key or value its line has. The style sheet cuts the line to the width of its cell.
const LINE_CHARACTERS: usize = 240;

/// How many bytes of a key or value are shown in full.
const SHOWN_BYTES: usize = 64 * 1024;

/// How many headers of a record are shown, and how many bytes of each.
const HEADERS_MAX: usize = 100;
const HEADER_BYTES: usize = 2048;

/// How to display keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Decoded if possible, and in hexadecimal unless that gives text.
    Automatic,
    Text,
    Hex,
}

/// Bytes, prepared for display.
#[derive(Debug, Default)]
struct Prepared {
    /// What the text stands for, such as `hex`; empty for plain text.
    label: String,
    text: String,
    is_json: bool,
    /// The number of bytes that do not fit.
    omitted_bytes: usize,
    problem: Option<String>,
}

impl Shape {
    /// Parses the URL parameter `as`.
    pub(crate) fn named(name: &str) -> Self {
        match name {
            "text" => Self::Text,
            "hex" => Self::Hex,
            _ => Self::Automatic,
        }
    }
}

/// Renders the key of a record as one line.
pub(crate) fn key_line(readable: &Readable, shape: Shape) -> Html {
    html! { div.line.key { (Prepared::of(readable.record.key.as_deref(), &readable.key, shape).line()) } }
}

/// Renders the value of a record as one line, which opens to the whole record and to `more`.
pub(crate) fn unfolding(readable: &Readable, shape: Shape, is_shown: fn(&str) -> bool, more: &Html) -> Html {
    html! { details.record { (unfolded(readable, shape, is_shown, more)) } }
}

/// Renders the content of the `details` element of [`unfolding`].
pub(crate) fn unfolded(readable: &Readable, shape: Shape, is_shown: fn(&str) -> bool, more: &Html) -> Html {
    let record = &readable.record;
    let value = Prepared::of(record.value.as_deref(), &readable.value, shape);
    html! {
        summary.line { (value.line()) }
        (value.whole())
        dl.facts {
            @if let Some(key) = &record.key {
                dt { "Key" } dd { (Prepared::of(Some(key), &readable.key, shape).inline()) }
            }
            (headers(record, is_shown))
        }
        (more)
    }
}

/// Renders a record as a list of its parts. Includes a header only if `is_shown` accepts its name.
pub(crate) fn facts(readable: &Readable, is_shown: fn(&str) -> bool) -> Html {
    let record = &readable.record;
    html! {
        dl.facts {
            dt { "Time" } dd { (moment(record.timestamp_ms)) " " (zone()) }
            dt { "Key" } dd { (Prepared::of(record.key.as_deref(), &readable.key, Shape::Automatic).inline()) }
            dt { "Value" } dd { (whole(record.value.as_deref(), &readable.value)) }
            (headers(record, is_shown))
        }
    }
}

/// Renders a value in full.
pub(crate) fn whole(bytes: Option<&[u8]>, part: &Part) -> Html {
    Prepared::of(bytes, part, Shape::Automatic).whole()
}

/// Renders the entries of a list for the headers and the AMQP properties.
fn headers(record: &ConsumedRecord, is_shown: fn(&str) -> bool) -> Html {
    let mut lines = Vec::new();
    let mut properties = Vec::new();
    let mut headers = record.headers.iter().filter(|header| is_shown(header.key));
    for header in headers.by_ref().take(HEADERS_MAX) {
        match amqp_properties(&header) {
            Some(read) => properties.extend(read.iter().map(|(name, text)| named(name, Some(text.as_bytes())))),
            None => lines.push(named(header.key, header.value)),
        }
    }
    let omitted_count = headers.count();
    html! {
        @if !properties.is_empty() { dt { "AMQP" } dd { @for property in &properties { (property) } } }
        @if !lines.is_empty() {
            dt { "Headers" }
            dd {
                @for line in &lines { (line) }
                @if omitted_count > 0 { div.hint { "and " (omitted_count) " more" } }
            }
        }
    }
}

fn named(name: &str, value: Option<&[u8]>) -> Html {
    let name: String = name.chars().take(LINE_CHARACTERS).collect();
    html! { div { (visible(&name)) ": " (Prepared::stored(value, Shape::Automatic, HEADER_BYTES).inline()) } }
}

impl Prepared {
    fn of(bytes: Option<&[u8]>, part: &Part, shape: Shape) -> Self {
        let stored = |bytes| Self::stored(bytes, shape, SHOWN_BYTES);
        match part {
            _ if shape != Shape::Automatic => stored(bytes),
            Part::Decoded(decoded) => {
                let id = decoded.schema_id.map_or_default(|id| format!(", schema {id}"));
                Self { label: format!("{}{id}", decoded.format()), ..stored(part.json()) }
            }
            Part::Unreadable(cause) => Self { problem: Some(cause.clone()), ..stored(bytes) },
            Part::Stored => match bytes.and_then(|bytes| schema_id(bytes).zip(framed_json(bytes))) {
                Some((id, json)) => Self { label: format!("schema {id}"), ..stored(Some(json)) },
                None => stored(bytes),
            },
        }
    }

    fn stored(bytes: Option<&[u8]>, shape: Shape, bytes_max: usize) -> Self {
        let bytes = match bytes {
            None => return Self { label: "null".to_owned(), ..Self::default() },
            Some([]) => return Self { label: "empty".to_owned(), ..Self::default() },
            Some(bytes) => bytes,
        };
        let shown = &bytes[..bytes.len().min(bytes_max)];
        let is_json = shape != Shape::Hex && is_json(bytes);
        let is_binary = shape == Shape::Automatic && !is_json && !is_text(shown, bytes);
        let text = if is_binary || shape == Shape::Hex {
            shown.iter().map(|byte| format!("{byte:02x} ")).collect()
        } else if is_json && shape == Shape::Automatic {
            visible(&String::from_utf8_lossy(&unescaped(shown, Escapes::Needless)))
        } else {
            visible(&String::from_utf8_lossy(shown))
        };
        let label = if is_binary { "hex" } else { "" }.to_owned();
        Self { label, text, is_json, omitted_bytes: bytes.len() - shown.len(), problem: None }
    }

    fn label(&self) -> Html {
        html! { @if !self.label.is_empty() { span.hint { (self.label) " " } } }
    }

    fn line(&self) -> Html {
        let start: String = self.text.chars().take(LINE_CHARACTERS).collect();
        html! {
            @if self.problem.is_some() { span.problem { "not decoded " } }
            (self.label())
            code { (start) @if start.len() < self.text.len() { "…" } }
        }
    }

    fn inline(&self) -> Html {
        html! { (self.label()) code { (self.text) } (self.remarks()) }
    }

    fn whole(&self) -> Html {
        let indented = if self.is_json { indented(&self.text, 2 * SHOWN_BYTES) } else { None };
        html! {
            span.format { (self.label()) }
            @if !self.text.is_empty() { pre { (indented.as_ref().unwrap_or(&self.text)) } }
            (self.remarks())
        }
    }

    fn remarks(&self) -> Html {
        html! {
            @if self.omitted_bytes > 0 { div.hint { "The last " (self.omitted_bytes) " bytes are not shown." } }
            @if let Some(problem) = &self.problem { div.problem { "Not decoded: " (problem) "." } }
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn line(bytes: &[u8], shape: &str) -> String {
        Prepared::of(Some(bytes), &Part::Stored, Shape::named(shape)).line().into_string()
    }

    #[test]
    fn json_behind_the_frame_of_a_registry_is_shown_as_json() {
        let framed = b"\0\0\0\x01\x02[1]";
        assert_eq!(line(framed, ""), "<span class=\"hint\">schema 258 </span><code>[1]</code>");
        assert_eq!(line(framed, "hex"), "<code>00 00 00 01 02 5b 31 5d </code>");
        assert!(line(format!("\0\0\0\0\x07[{}1]", "1,".repeat(SHOWN_BYTES)).as_bytes(), "").contains("schema 7"));
        assert!(line(b"\0\0\0\0\x07 \n{}", "").contains("schema 7"));
        for binary in [&b"\0\0\0\0\x07123"[..], b"\0\0\0\0\x07[1", b"\0\0\0\0\x07"] {
            assert!(line(binary, "").contains("hex </span><code>00 00 00 00 07 "));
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
            let shown = line(bytes, shape);
            assert!(shown.ends_with(expected), "{shown:?}");
        }
        assert!(!line(format!("a{}", "ü".repeat(SHOWN_BYTES)).as_bytes(), "").contains("hex"));
    }
}
