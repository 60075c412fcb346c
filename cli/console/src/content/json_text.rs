//! Makes JSON readable without changing its meaning.

use std::borrow::Cow;

use memchr::memchr;
use serde::de::IgnoredAny;
use tidelog_proto::value::{schema_id, unframed};

/// The escapes that [`unescaped`] replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Escapes {
    /// Those of visible characters that JSON allows in a string, so the result is the same JSON.
    Needless,
    All,
}

/// Checks whether bytes are a JSON object, array or string.
pub(super) fn is_json(bytes: &[u8]) -> bool {
    matches!(bytes.trim_ascii_start(), [b'{' | b'[' | b'"', ..])
        && str::from_utf8(bytes).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

/// Returns the JSON object or array behind the frame of a schema registry. Other JSON does not count: a binary value
/// can look like it.
pub(super) fn framed_json(bytes: &[u8]) -> Option<&[u8]> {
    schema_id(bytes)?;
    let json = unframed(bytes);
    (matches!(json.trim_ascii_start(), [b'{' | b'[', ..]) && is_json(json)).then_some(json)
}

/// Replaces the escapes of JSON by their characters. A malformed escape stays as it is.
pub(super) fn unescaped(json: &[u8], escapes: Escapes) -> Cow<'_, [u8]> {
    let mut text = Vec::new();
    let mut rest = json;
    while let Some(start) = memchr(b'\\', rest) {
        text.extend_from_slice(&rest[..start]);
        rest = &rest[start..];
        let (character, length) = escape(rest).unwrap_or(('\\', 1));
        if escapes == Escapes::All || !needs_escape(character) {
            text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        } else {
            text.extend_from_slice(&rest[..length]);
        }
        rest = &rest[length..];
    }
    if text.is_empty() {
        return Cow::Borrowed(json);
    }
    text.extend_from_slice(rest);
    Cow::Owned(text)
}

/// Returns the character and the length of the escape with which `bytes` start.
fn escape(bytes: &[u8]) -> Option<(char, usize)> {
    let character = match *bytes.get(1)? {
        b'u' => {
            let units = bytes.as_chunks::<6>().0.iter().map_while(|escape| {
                let digits = escape.strip_prefix(b"\\u").filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))?;
                u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
            });
            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        sign @ (b'"' | b'\\' | b'/') => char::from(sign),
        _ => return None,
    };
    Some((character, 2))
}

/// Checks whether a character would end a string, be invisible, or change the direction of the text around it.
fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(character, '"' | '\\' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
}

/// Returns a JSON text with each member on its own line; `None` if the result is longer than `bytes_max`. Does not
/// parse the JSON, because that would round numbers, reorder members and drop duplicate keys.
pub(super) fn indented(text: &str, bytes_max: usize) -> Option<String> {
    let mut lines = String::new();
    let mut depth = 0_usize;
    let mut is_string = false;
    let mut is_escaped = false;
    for character in text.chars() {
        if lines.len() > bytes_max {
            return None;
        }
        if is_string {
            lines.push(character);
            is_string = character != '"' || is_escaped;
            is_escaped = character == '\\' && !is_escaped;
            continue;
        }
        let break_line = |lines: &mut String, depth: usize| {
            lines.push('\n');
            (0..depth).for_each(|_| lines.push_str("  "));
        };
        match character {
            '{' | '[' => {
                depth += 1;
                lines.push(character);
                break_line(&mut lines, depth);
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                if lines.trim_end().ends_with(['{', '[']) {
                    lines.truncate(lines.trim_end().len());
                } else {
                    break_line(&mut lines, depth);
                }
                lines.push(character);
            }
            ',' => {
                lines.push(',');
                break_line(&mut lines, depth);
            }
            ':' => lines.push_str(": "),
            character if character.is_ascii_whitespace() => {}
            character => {
                is_string = character == '"';
                lines.push(character);
            }
        }
    }
    Some(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_needless_escapes_are_replaced_for_display() {
        let shown = |text: &str| String::from_utf8(unescaped(text.as_bytes(), Escapes::Needless).into()).unwrap();
        assert_eq!(shown(r"Gr\u00fc\u00DFe \/ \ud83d\ude00"), "Grüße / 😀");
        for kept in [r"\\u00fc", r#"\" \u0022 \u005c \n \u0000 \u202e"#, r"\ud83d x \ude00", r"\u+0fc \u00", r"a\"] {
            assert_eq!(shown(kept), kept);
        }
    }

    #[test]
    fn indenting_keeps_tokens_and_limits_the_length() {
        let text = r#"{"b":12345678901234567890123,"a":[1, {"x\\":"{,\"}"}],"e":[],"b":{ }}"#;
        let expected = "{\n  \"b\": 12345678901234567890123,\n  \"a\": [\n    1,\n    {\n      \"x\\\\\": \
            \"{,\\\"}\"\n    }\n  ],\n  \"e\": [],\n  \"b\": {}\n}";
        assert_eq!(indented(text, 1000).as_deref(), Some(expected));
        let deep = format!("{}{}1{}", "[".repeat(120), "1,".repeat(30_000), "]".repeat(120));
        assert_eq!(indented(&deep, 100_000), None);
    }
}
