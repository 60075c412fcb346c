//! Formats bytes, sizes and counts for display.

use std::fmt;

use serde_json::Value;
pub(crate) use tidelog_proto::text::Counted;

/// Shows bytes in quotes. Control characters and invalid UTF-8 are escaped. `None` is shown as `null`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quoted<'a>(pub(crate) Option<&'a [u8]>);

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
pub(crate) fn put_bytes(object: &mut Value, name: &str, bytes: Option<&[u8]>) {
    object[name] = bytes.map(String::from_utf8_lossy).into();
    if let Some(bytes) = bytes.filter(|bytes| std::str::from_utf8(bytes).is_err()) {
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        object[format!("{name}_hex")] = hex.into();
    }
}

/// Escapes control characters, so that text from a record or a client stays on one line and cannot control the
/// terminal.
pub(crate) fn printable(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

/// Formats a duration in the largest unit that gives a number of at least 2. For example, 90 seconds are shown in
/// seconds, not in minutes.
pub(crate) fn rounded_duration(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Joins texts with commas.
pub(crate) fn listed(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Shows a number of bytes in a binary unit, rounded down to one decimal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ByteCount(pub(crate) u64);

impl fmt::Display for ByteCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
        if self.0 < 1024 {
            return Counted(self.0, "byte", "bytes").fmt(f);
        }
        let power = (self.0.ilog2() / 10) as usize;
        let tenths = u128::from(self.0) * 10 / (1_u128 << (10 * power));
        write!(f, "{}.{} {}", tenths / 10, tenths % 10, UNITS[power - 1])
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

    #[test]
    fn only_a_count_of_one_is_singular() {
        assert_eq!(Counted(1, "batch", "batches").to_string(), "1 batch");
        assert_eq!(Counted(0, "batch", "batches").to_string(), "0 batches");
    }

    #[test]
    fn byte_counts_have_units() {
        for (bytes, expected) in [
            (0, "0 bytes"),
            (1, "1 byte"),
            (1023, "1023 bytes"),
            (1024, "1.0 KiB"),
            (5 * 1024 * 1024 + 500 * 1024, "5.4 MiB"),
            (u64::MAX, "15.9 EiB"),
        ] {
            assert_eq!(ByteCount(bytes).to_string(), expected);
        }
    }
}
