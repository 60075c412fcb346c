//! Indents JSON without changing its tokens.

/// Returns a JSON text with each member on its own line; `None` if the result is longer than `bytes_max`. Does not
/// parse the JSON, because that would round numbers, reorder members and drop duplicate keys.
pub(super) fn indented(text: &str, bytes_max: usize) -> Option<String> {
    let (mut lines, mut depth, mut is_string, mut is_escaped) = (String::new(), 0_usize, false, false);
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
    fn indenting_keeps_tokens_and_limits_the_length() {
        let text = r#"{"b":12345678901234567890123,"a":[1, {"x\\":"{,\"}"}],"e":[],"b":{ }}"#;
        let expected = "{\n  \"b\": 12345678901234567890123,\n  \"a\": [\n    1,\n    {\n      \"x\\\\\": \
            \"{,\\\"}\"\n    }\n  ],\n  \"e\": [],\n  \"b\": {}\n}";
        assert_eq!(indented(text, 1000).as_deref(), Some(expected));
        let deep = format!("{}{}1{}", "[".repeat(120), "1,".repeat(30_000), "]".repeat(120));
        assert_eq!(indented(&deep, 100_000), None);
    }
}
