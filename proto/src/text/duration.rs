//! Parsing and formatting of durations.
//!
//! No library parses them, because each misreads or refuses texts that are in users' configs: jiff refuses `1.5d`, and
//! humantime reads `1 5d` as 15 days.

use std::fmt;
use std::time::Duration;

const SECOND_MS: u64 = 1000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The longest duration. Users of Kafka write it for a retention without an end.
const DURATION_MAX: Duration = Duration::from_millis(i64::MAX.unsigned_abs());

/// The units, each with the lower-case names that it can be written as.
const UNITS: [(&[&str], u64); 6] = [
    (&["ms", "msec", "msecs", "millis", "millisecond", "milliseconds"], 1),
    (&["s", "sec", "secs", "second", "seconds"], SECOND_MS),
    (&["m", "min", "mins", "minute", "minutes"], MINUTE_MS),
    (&["h", "hr", "hrs", "hour", "hours"], HOUR_MS),
    (&["d", "day", "days"], DAY_MS),
    (&["w", "week", "weeks"], 7 * DAY_MS),
];

/// The units that have no fixed length.
const CALENDAR_UNITS: [&str; 7] = ["mo", "month", "months", "y", "yr", "year", "years"];

/// A text is not a duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The text is not a sequence of numbers with units.
    #[error(
        "{text:?} is not a duration; write for example 500ms, 90s, 1h30m or 7d; the units are ms, s, m (minutes), h, d \
         and w"
    )]
    Form {
        /// The invalid text.
        text: String,
    },
    /// A number has no unit, and no default unit applies to it.
    #[error("{text:?} ends with a number that has no unit; add one of ms, s, m, h, d, w")]
    NoUnit {
        /// The invalid text.
        text: String,
    },
    /// The unit has no fixed length.
    #[error("{text:?}: months and years differ in length; write days, as in 30d (m is minutes)")]
    Calendar {
        /// The invalid text.
        text: String,
    },
    /// The duration exceeds `i64::MAX` milliseconds.
    #[error("{text:?} is too long for a duration")]
    TooLong {
        /// The invalid text.
        text: String,
    },
}

/// Parses one or more numbers with units, such as `500ms`, `1h30m`, `7d` or `1.5 hours`.
///
/// `plain_unit` is the default unit, used if the whole text is a bare number: a second for `--duration 5`, a
/// millisecond for `retention_ms=5`. With `None`, such a number is refused.
///
/// # Errors
///
/// [`DurationError`] if the text is invalid.
pub fn parse_duration(text: &str, plain_unit: Option<Duration>) -> Result<Duration, DurationError> {
    let owned = || text.to_owned();
    let mut rest = text.trim();
    let mut total_nanos = 0_u128;
    loop {
        let (number, after) = split_while(rest, |character| character.is_ascii_digit() || character == '.');
        let (unit, after) = split_while(after, char::is_alphabetic);
        let billionths = billionths(number).ok_or_else(|| DurationError::Form { text: owned() })?;
        let unit = match plain_unit {
            _ if !unit.is_empty() || !after.is_empty() => unit_named(unit, text)?,
            // The default unit does not apply to the 30 in `1h30`.
            Some(plain) if number == text.trim() => plain,
            _ => return Err(DurationError::NoUnit { text: owned() }),
        };

        total_nanos += billionths.saturating_mul(unit.as_nanos()) / 1_000_000_000;
        if total_nanos > DURATION_MAX.as_nanos() {
            return Err(DurationError::TooLong { text: owned() });
        }
        if after.is_empty() {
            return Ok(Duration::from_nanos_u128(total_nanos));
        }
        rest = after;
    }
}

/// Splits off the characters at the start that are wanted, and drops the spaces after them.
fn split_while(text: &str, is_wanted: fn(char) -> bool) -> (&str, &str) {
    let (start, rest) = text.split_at(text.find(|character| !is_wanted(character)).unwrap_or(text.len()));
    (start, rest.trim_start())
}

/// Parses a decimal number to nine places, which a float would round.
fn billionths(number: &str) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if whole.is_empty() || fraction.is_empty() || fraction.contains('.') {
        return None;
    }
    format!("{whole}{fraction:0<9.9}").parse().ok()
}

/// Returns the length of a unit. Errors quote `text`.
fn unit_named(name: &str, text: &str) -> Result<Duration, DurationError> {
    let lower = name.to_lowercase();
    // In other tools, `M` means months.
    if name == "M" || CALENDAR_UNITS.contains(&lower.as_str()) {
        return Err(DurationError::Calendar { text: text.to_owned() });
    }
    let unit = UNITS.iter().find(|(names, _)| names.contains(&lower.as_str()));
    unit.map(|(_, ms)| Duration::from_millis(*ms)).ok_or_else(|| DurationError::Form { text: text.to_owned() })
}

/// Formats a duration with units, exact to the millisecond: `7 days`, `1 hour 30 minutes`, `250 ms`.
#[derive(Clone, Copy, Debug)]
pub struct DurationText(pub Duration);

impl fmt::Display for DurationText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const PARTS: [(u64, &str, &str); 5] = [
            (DAY_MS, "day", "days"),
            (HOUR_MS, "hour", "hours"),
            (MINUTE_MS, "minute", "minutes"),
            (SECOND_MS, "second", "seconds"),
            (1, "ms", "ms"),
        ];
        let mut rest = u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX);
        let mut parts = Vec::new();
        for (unit_ms, one, more) in PARTS {
            let count = rest / unit_ms;
            rest %= unit_ms;
            if count > 0 {
                parts.push(format!("{count} {}", if count == 1 { one } else { more }));
            }
        }
        f.pad(&if parts.is_empty() { "0 ms".to_owned() } else { parts.join(" ") })
    }
}

/// Formats a number of milliseconds. For one second or more, a readable form is appended: `604800000 (7 days)`.
#[must_use]
pub fn annotated_ms(ms: u64) -> String {
    if ms < SECOND_MS { ms.to_string() } else { format!("{ms} ({})", DurationText(Duration::from_millis(ms))) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ms(text: &str) -> Result<u64, DurationError> {
        parse_duration(text, None).map(|duration| u64::try_from(duration.as_millis()).unwrap())
    }

    #[test]
    fn durations_are_parsed() {
        for (text, expected) in [
            ("500ms", 500),
            ("90s", 90_000),
            ("5min", 300_000),
            ("1h30m", 5_400_000),
            ("1h 30m", 5_400_000),
            ("1.5 hours", 5_400_000),
            ("1m1ms", 60_001),
            ("7d", 604_800_000),
            ("7 days", 604_800_000),
            ("1W", 604_800_000),
            ("1.5d", 129_600_000),
            ("0.333h", 1_198_800),
            ("9223372036854775807ms", i64::MAX.unsigned_abs()),
            ("30m1h", 5_400_000),
            ("5 Milliseconds", 5),
            ("0s", 0),
        ] {
            assert_eq!(ms(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_single_number_has_the_unit_of_the_caller() {
        let second = Some(Duration::from_secs(1));
        assert_eq!(parse_duration("5", second), Ok(Duration::from_secs(5)));
        assert_eq!(parse_duration("0.25", second), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("0.5", Some(Duration::from_millis(1))), Ok(Duration::from_micros(500)));
        assert_eq!(parse_duration("5ms", second), Ok(Duration::from_millis(5)));
        assert_eq!(ms("5"), Err(DurationError::NoUnit { text: "5".into() }));
        assert!(matches!(parse_duration("-5", second), Err(DurationError::Form { .. })));
        // It is ambiguous whether 30 means minutes or seconds.
        assert_eq!(parse_duration("1h30", second), Err(DurationError::NoUnit { text: "1h30".into() }));
    }

    #[test]
    fn errors_name_the_invalid_part_of_a_duration() {
        for (text, expected) in [
            ("", "not a duration"),
            ("-5s", "not a duration"),
            ("1.s", "not a duration"),
            ("1,500ms", "not a duration"),
            ("5s ago", "not a duration"),
            ("1:30:00", "not a duration"),
            ("1 5d", "not a duration"),
            ("1. 5h", "not a duration"),
            ("1.2.3s", "not a duration"),
            ("h", "not a duration"),
            ("1M", "m is minutes"),
            ("0mo", "write days"),
            ("2 Years", "write days"),
            ("1y", "write days"),
            ("99999999999999d", "too long"),
            ("18446744073709551615s 1000ms", "too long"),
            ("999999999999999999999999999s", "too long"),
        ] {
            let message = ms(text).unwrap_err().to_string();
            assert!(message.contains(expected), "{text}: {message}");
        }
    }

    #[test]
    fn durations_are_formatted_with_units() {
        for (ms, expected) in [
            (0, "0 ms"),
            (60_000, "1 minute"),
            (5_400_000, "1 hour 30 minutes"),
            (604_800_000, "7 days"),
            (86_401_001, "1 day 1 second 1 ms"),
        ] {
            assert_eq!(DurationText(Duration::from_millis(ms)).to_string(), expected);
        }
        assert_eq!((annotated_ms(604_800_000), annotated_ms(500)), ("604800000 (7 days)".into(), "500".into()));
    }

    proptest! {
        #[test]
        fn formatted_durations_are_parsed_as_the_same(expected in 0..=i64::MAX.unsigned_abs()) {
            prop_assert_eq!(ms(&DurationText(Duration::from_millis(expected)).to_string()), Ok(expected));
        }

        #[test]
        fn any_text_is_parsed_or_refused(text in ".*") {
            let _ = parse_duration(&text, Some(Duration::from_secs(1)));
        }
    }
}
