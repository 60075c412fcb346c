//! Parsing and formatting of sizes in bytes.

use std::fmt;

use super::quantity;

/// The units, each with its lower-case names. `KB` is 1000 bytes and `KiB` 1024, as standardised.
const UNITS: [(&[&str], u64); 9] = [
    (&["", "b", "byte", "bytes"], 1),
    (&["k", "kb"], 1000),
    (&["m", "mb"], 1_000_000),
    (&["g", "gb"], 1_000_000_000),
    (&["t", "tb"], 1_000_000_000_000),
    (&["ki", "kib"], 1 << 10),
    (&["mi", "mib"], 1 << 20),
    (&["gi", "gib"], 1 << 30),
    (&["ti", "tib"], 1 << 40),
];

/// A text is not a size.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SizeError {
    /// The text is not a number with a unit.
    #[error("{text:?} is not a size; write for example 4096, 64KiB, 500KB or 1.5GB")]
    Form {
        /// The invalid text.
        text: String,
    },
    /// The unit does not exist.
    #[error(
        "{text:?}: there is no unit {unit:?}; the units are KB, MB, GB, TB (powers of 1000) and KiB, MiB, GiB, TiB \
         (powers of 1024)"
    )]
    Unit {
        /// The invalid text.
        text: String,
        /// The invalid unit.
        unit: String,
    },
    /// The size exceeds 64 bits.
    #[error("{text:?} is too large: {} bytes are the limit", u64::MAX)]
    TooLarge {
        /// The invalid text.
        text: String,
    },
}

/// Parses a number of bytes: `4096`, `64KiB`, `1GB`, `1.5 MB` or `5M`. Ignores the case of units.
///
/// # Errors
///
/// [`SizeError`] if the text is invalid.
pub fn parse_size(text: &str) -> Result<u64, SizeError> {
    let owned = || text.to_owned();
    let form = || SizeError::Form { text: owned() };
    let (number, unit, rest) = quantity::split(text).ok_or_else(form)?;
    if !rest.trim_end().is_empty() {
        return Err(form());
    }
    let name = unit.to_ascii_lowercase();
    let known = UNITS.iter().find(|(names, _)| names.contains(&name.as_str()));
    let (_, unit_bytes) = known.ok_or_else(|| SizeError::Unit { text: owned(), unit: unit.to_owned() })?;
    number.times(*unit_bytes).ok_or_else(|| SizeError::TooLarge { text: owned() })
}

/// Formats a number of bytes: `1 GiB`, `1.5 MB`, `1234567 bytes`. Uses the largest unit in which the size is exact with
/// at most one decimal place.
#[derive(Clone, Copy, Debug)]
pub struct SizeText(pub u64);

impl fmt::Display for SizeText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [(u64, &str); 8] = [
            (1 << 40, "TiB"),
            (1_000_000_000_000, "TB"),
            (1 << 30, "GiB"),
            (1_000_000_000, "GB"),
            (1 << 20, "MiB"),
            (1_000_000, "MB"),
            (1 << 10, "KiB"),
            (1000, "KB"),
        ];
        let bytes = u128::from(self.0);
        let exact = NAMES.iter().find_map(|(unit, name)| {
            let unit = u128::from(*unit);
            let is_exact = bytes >= unit && (bytes * 10).is_multiple_of(unit);
            is_exact.then(|| match bytes * 10 / unit {
                tenths if tenths.is_multiple_of(10) => format!("{} {name}", tenths / 10),
                tenths => format!("{}.{} {name}", tenths / 10, tenths % 10),
            })
        });
        f.pad(&match (exact, self.0) {
            (Some(exact), _) => exact,
            (None, 1) => "1 byte".to_owned(),
            (None, bytes) => format!("{bytes} bytes"),
        })
    }
}

/// Formats a number of bytes. If a larger unit expresses the size exactly, that form is appended: `1073741824 (1 GiB)`.
#[must_use]
pub fn annotated_bytes(bytes: u64) -> String {
    let text = SizeText(bytes).to_string();
    if text.ends_with("bytes") || text.ends_with("byte") { bytes.to_string() } else { format!("{bytes} ({text})") }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn sizes_are_parsed() {
        for (text, expected) in [
            ("0", 0),
            ("4096", 4096),
            ("7B", 7),
            ("1KB", 1000),
            ("500kb", 500_000),
            ("1k", 1000),
            ("5M", 5_000_000),
            ("1.5MB", 1_500_000),
            (" 1.5 MB ", 1_500_000),
            ("64KiB", 65_536),
            ("0.5 Mi", 524_288),
            ("1GB", 1_000_000_000),
            ("2TiB", 2 << 40),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(parse_size(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn errors_name_the_invalid_part_of_a_size() {
        for (text, expected) in [
            ("", "not a size"),
            ("MB", "not a size"),
            ("-5MB", "not a size"),
            ("1 MB 2", "not a size"),
            ("1,5MB", "not a size"),
            ("5 potatoes", "no unit \"potatoes\""),
            ("18446744073709551616", "too large"),
            ("99999999999GB", "too large"),
        ] {
            let message = parse_size(text).unwrap_err().to_string();
            assert!(message.contains(expected), "{text}: {message}");
        }
    }

    #[test]
    fn sizes_are_formatted_in_the_shortest_unit() {
        for (bytes, expected) in [
            (0, "0"),
            (1000, "1000 (1 KB)"),
            (1024, "1024 (1 KiB)"),
            (1_500_000, "1500000 (1.5 MB)"),
            (1 << 30, "1073741824 (1 GiB)"),
            (1_000_000_000, "1000000000 (1 GB)"),
            (1_234_567, "1234567"),
        ] {
            assert_eq!(annotated_bytes(bytes), expected);
        }
    }

    proptest! {
        #[test]
        fn formatted_sizes_are_parsed_as_the_same(count in 0..10_000_u64, power in 0..5_u32) {
            for bytes in [count << (10 * power), count * 1000_u64.pow(power), count * 100] {
                prop_assert_eq!(parse_size(&SizeText(bytes).to_string()), Ok(bytes));
            }
        }

        #[test]
        fn any_text_is_parsed_or_refused(text in ".*") {
            let _ = parse_size(&text);
        }
    }
}
