//! Formats bytes, sizes and counts for display.

use std::fmt;

pub use tidelog_proto::text::Counted;
use tidelog_records::clock::now_ms;

/// Escapes control characters, so that text from a record or a client stays on one line and cannot control the
/// terminal.
pub fn printable(text: &str) -> String {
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

/// Returns bytes as text, unless they are not UTF-8 or have control characters other than tabs and line breaks. A
/// number in binary, such as `00 00 00 2d`, is often valid UTF-8.
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains(is_invisible))
}

/// Checks whether a character is a control character other than a tab or a line break.
pub fn is_invisible(character: char) -> bool {
    character.is_control() && !matches!(character, '\t' | '\n' | '\r')
}

/// Formats bytes as `0x` and two hexadecimal digits for each.
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    "0x".chars().chain(digits.filter_map(|digit| char::from_digit(digit.into(), 16))).collect()
}

/// Formats a duration in the largest unit that gives a number of at least 2. For example, 90 seconds are shown in
/// seconds, not in minutes.
pub fn rounded_duration(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Formats how long ago something began.
pub fn age(began_ms: i64) -> String {
    rounded_duration(now_ms().saturating_sub(began_ms).max(0).unsigned_abs())
}

/// Joins texts with commas.
pub fn listed(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Shows a number of bytes in a binary unit, rounded down to one decimal.
#[derive(Clone, Copy, Debug)]
pub struct ByteCount(pub u64);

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
    use super::*;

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
