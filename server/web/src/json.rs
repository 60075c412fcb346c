//! Keeps a line of JSON in one piece for every reader.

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
