//! Numeric config values with units, such as `7d` for milliseconds or `1GB` for bytes.

use std::fmt;
use std::time::Duration;

use tidelog_proto::text::{DurationText, SizeText, annotated_bytes, annotated_ms, parse_duration};

use super::size::parse_size;

/// What a numeric config measures, which decides the unit suffixes that it accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Counted {
    /// A duration. The field says how many milliseconds one unit of the config lasts.
    Time(u64),
    Bytes,
    Things,
}

fn counted(unit: Option<&str>) -> Counted {
    match unit {
        Some("milliseconds") => Counted::Time(1),
        Some("seconds") => Counted::Time(1000),
        Some("minutes") => Counted::Time(60_000),
        Some("bytes" | "bytes a second") => Counted::Bytes,
        _ => Counted::Things,
    }
}

/// Parses a numeric config value. If `unit` is a time or size unit, the text may have a suffix, as in `7d` or `1GB`.
/// Returns `None` if the text is invalid, or does not amount to a whole number of `unit`.
#[must_use]
pub fn parse_quantity(text: &str, unit: Option<&str>) -> Option<u64> {
    let text = text.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().ok();
    }
    match counted(unit) {
        Counted::Time(unit_ms) => {
            let unit = Duration::from_millis(unit_ms);
            let nanos = parse_duration(text, Some(unit)).ok()?.as_nanos();
            u64::try_from(nanos / unit.as_nanos()).ok().filter(|_| nanos.is_multiple_of(unit.as_nanos()))
        }
        Counted::Bytes => parse_size(text.strip_suffix("/s").unwrap_or(text)).ok(),
        Counted::Things => None,
    }
}

/// Formats a number followed by its human-readable form: `604800000 (7 days)`.
#[must_use]
pub fn annotated_quantity(number: u64, unit: Option<&str>) -> String {
    match counted(unit) {
        Counted::Time(1) => annotated_ms(number),
        Counted::Bytes => annotated_bytes(number),
        Counted::Time(_) | Counted::Things => number.to_string(),
    }
}

/// Formats the allowed values of a numeric config. The text completes an error message that ends in "it must be".
#[derive(Clone, Copy, Debug)]
pub struct QuantityRule<'a> {
    /// Unit of the number.
    pub unit: Option<&'a str>,
    /// Minimum and maximum, inclusive.
    pub range: (u64, u64),
    /// The rejected text. If it parses as a number, the message states the allowed range. Otherwise it states the
    /// expected syntax.
    pub text: &'a str,
}

impl fmt::Display for QuantityRule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { unit, range: (min, max), text } = *self;
        let show = |number: u64| match counted(unit) {
            Counted::Time(unit_ms) => DurationText(Duration::from_millis(number.saturating_mul(unit_ms))).to_string(),
            Counted::Bytes => SizeText(number).to_string(),
            Counted::Things => number.to_string(),
        };
        if parse_quantity(text, unit).is_some() {
            // Omit the maximum if it is merely the limit of the integer type.
            return match i64::try_from(max) {
                Ok(i64::MAX) | Err(_) => write!(f, "at least {}", show(min)),
                Ok(_) => write!(f, "from {} to {}", show(min), show(max)),
            };
        }
        match (counted(unit), unit) {
            (Counted::Time(_), Some(unit)) => write!(f, "a whole number of {unit}, or a duration such as 90s or 7d"),
            (Counted::Bytes, Some(unit)) => write!(f, "a whole number of {unit}, or a size such as 64MiB or 1GB"),
            _ => write!(f, "a whole number from {min} to {max}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_parsed_with_and_without_units() {
        for (text, unit, number) in [
            ("7", Some("milliseconds"), Some(7)),
            ("7d", Some("milliseconds"), Some(604_800_000)),
            (" 1h30m ", Some("milliseconds"), Some(5_400_000)),
            ("5m", Some("seconds"), Some(300)),
            ("1500ms", Some("seconds"), None),
            ("500us", Some("milliseconds"), None),
            ("7d", Some("minutes"), Some(10_080)),
            ("1GB", Some("bytes"), Some(1_000_000_000)),
            ("8MiB/s", Some("bytes a second"), Some(8 << 20)),
            ("18446744073709551615", Some("bytes"), Some(u64::MAX)),
            ("3", Some("replicas"), Some(3)),
            ("3d", Some("replicas"), None),
            ("-1", Some("milliseconds"), None),
            ("", None, None),
        ] {
            assert_eq!(parse_quantity(text, unit), number, "{text} {unit:?}");
        }
    }

    #[test]
    fn allowed_range_is_shown_in_readable_units() {
        let rule = |text, unit, range| QuantityRule { unit: Some(unit), range, text }.to_string();
        assert_eq!(rule("1", "milliseconds", (100, 600_000)), "from 100 ms to 10 minutes");
        assert_eq!(
            rule("x", "milliseconds", (0, 5)),
            "a whole number of milliseconds, or a duration such as 90s or 7d"
        );
        assert_eq!(rule("7", "bytes", (512, i64::MAX.unsigned_abs())), "at least 512 bytes");
        assert_eq!(rule("x", "replicas", (1, 5)), "a whole number from 1 to 5");
        assert_eq!(annotated_quantity(604_800_000, Some("milliseconds")), "604800000 (7 days)");
    }
}
