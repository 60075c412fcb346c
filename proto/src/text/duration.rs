//! Parsing and formatting of durations.

use std::fmt;
use std::time::Duration;

const SECOND_MS: u64 = 1000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The longest duration. Users of Kafka write it for a retention without an end.
const DURATION_MAX: Duration = Duration::from_millis(i64::MAX.unsigned_abs());

/// The units that have no fixed length. The parser would take their averages.
const CALENDAR_UNITS: [&str; 8] = ["mo", "month", "months", "y", "yr", "yrs", "year", "years"];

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
    /// The duration exceeds `i64::MAX` milliseconds, or has a fraction that the parser cannot keep exactly.
    #[error("{text:?} is too long for a duration, or has too many decimal places")]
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
    let trimmed = text.trim();
    let is_digit = |character: char| character.is_ascii_digit();
    if !trimmed.starts_with(is_digit) {
        return Err(DurationError::Form { text: text.to_owned() });
    }
    if !trimmed.ends_with(is_digit) {
        return with_units(trimmed, text);
    }

    let is_number = trimmed.chars().all(|character| is_digit(character) || character == '.');
    let unit = plain_unit.filter(|_| is_number).ok_or_else(|| DurationError::NoUnit { text: text.to_owned() })?;
    // As seconds, the number keeps nine decimal places, which a float would round.
    let billionths = with_units(&format!("{trimmed}s"), text)?.as_nanos();
    let nanos = billionths.checked_mul(unit.as_nanos()).map(|billionths| billionths / 1_000_000_000);
    let nanos = nanos.filter(|nanos| *nanos <= DURATION_MAX.as_nanos());
    nanos.map(Duration::from_nanos_u128).ok_or_else(|| DurationError::TooLong { text: text.to_owned() })
}

/// Parses a duration whose numbers all have units. Errors quote `text`.
fn with_units(duration: &str, text: &str) -> Result<Duration, DurationError> {
    let text = || text.to_owned();
    let mut total = Duration::ZERO;
    // Each number is parsed alone with its unit, because the parser can panic when their sum overflows.
    for part in duration.as_bytes().chunk_by(|last, next| !last.is_ascii_alphabetic() || next.is_ascii_alphabetic()) {
        let part = String::from_utf8_lossy(part);
        let lower = part.to_lowercase();
        let unit = lower.trim_start_matches(|character: char| !character.is_alphabetic());
        // In other tools, `M` means months.
        if CALENDAR_UNITS.contains(&unit) || unit == "m" && part.ends_with('M') {
            return Err(DurationError::Calendar { text: text() });
        }
        total = total.saturating_add(match humantime::parse_duration(&lower.replace("milliseconds", "ms")) {
            Ok(duration) => duration,
            Err(humantime::DurationError::NumberOverflow) => Duration::MAX,
            Err(_) => return Err(DurationError::Form { text: text() }),
        });
    }
    if total <= DURATION_MAX { Ok(total) } else { Err(DurationError::TooLong { text: text() }) }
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
            ("1:30:00", "has no unit"),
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
