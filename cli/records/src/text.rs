//! Shows the bytes of keys and values as text.

use std::fmt;

use serde_json::Value;

/// Shows bytes in quotes. Control characters and invalid UTF-8 are escaped. `None` is shown as `null`.
#[derive(Clone, Copy, Debug)]
pub struct Quoted<'a>(pub Option<&'a [u8]>);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(bytes) = self.0 else { return f.write_str("null") };
        f.write_str("\"")?;
        for chunk in bytes.utf8_chunks() {
            for character in chunk.valid().chars() {
                match character {
                    '"' | '\\' => write!(f, "\\{character}")?,
                    _ if character.is_control() => write!(f, "{}", character.escape_default())?,
                    _ => write!(f, "{character}")?,
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        f.write_str("\"")
    }
}

/// Stores `bytes` in the JSON member `name`, as a string or null. If they are not valid UTF-8, the string has
/// replacement characters, and the member `{name}_hex` holds the exact bytes.
pub fn put_bytes(object: &mut Value, name: &str, bytes: Option<&[u8]>) {
    object[name] = bytes.map(String::from_utf8_lossy).into();
    if let Some(bytes) = bytes.filter(|bytes| std::str::from_utf8(bytes).is_err()) {
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        object[format!("{name}_hex")] = hex.into();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn control_characters_and_invalid_utf8_are_escaped() {
        assert_eq!(Quoted(None).to_string(), "null");
        assert_eq!(Quoted(Some(b"")).to_string(), "\"\"");
        assert_eq!(Quoted(Some("Grüße \"a\\b\"\n\x1b[31m".as_bytes())).to_string(), r#""Grüße \"a\\b\"\n\u{1b}[31m""#);
        assert_eq!(Quoted(Some(b"a\xff\xfeb")).to_string(), r#""a\xff\xfeb""#);
    }

    #[test]
    fn json_members_keep_the_exact_bytes() {
        let mut object = json!({});
        put_bytes(&mut object, "key", None);
        put_bytes(&mut object, "value", Some(b"text"));
        put_bytes(&mut object, "other", Some(b"a\xff"));
        let expected = json!({ "key": null, "value": "text", "other": "a\u{fffd}", "other_hex": "61ff" });
        assert_eq!(object, expected);
    }
}
