//! Parsing of times.

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::DateTimeParser;

use super::duration::{DurationError, parse_duration};
use super::timestamp::{EPOCH, Timestamp};

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// The current time and the local time zone, which are needed to parse times such as `-1h` or `06:38`.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The current time in milliseconds since 1970 UTC.
    pub now_ms: i64,
    /// Returns how many milliseconds local time is ahead of UTC at a given instant (milliseconds since 1970 UTC).
    pub offset_ms_at: fn(i64) -> i64,
}

impl Clock {
    /// Returns a clock whose local time is UTC.
    #[must_use]
    pub const fn utc(now_ms: i64) -> Self {
        Self { now_ms, offset_ms_at: |_| 0 }
    }

    /// Converts a local time to UTC. `local_ms` is in milliseconds since 1970 in local time.
    fn to_utc(self, local_ms: i64) -> i64 {
        // The zone offset must be looked up by UTC time, which is not known yet. So estimate that time first (`near`),
        // then look the offset up again. The two lookups differ only around a daylight saving change.
        let near = local_ms - (self.offset_ms_at)(local_ms);
        local_ms - (self.offset_ms_at)(near)
    }
}

/// A parsed time, and whether it depends on the [`Clock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParsedTime {
    /// The time in milliseconds since 1970 UTC.
    pub ms: i64,
    /// Whether the result depends on the local time zone, the current time, or neither.
    pub basis: Basis,
}

/// What the parser had to take from the [`Clock`] because the text did not specify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// Nothing: the text alone determines the time. A date without a time is midnight UTC.
    Text,
    /// The text has no time zone, so the local zone was used.
    LocalZone,
    /// The text is relative to the current date or time, such as `06:38` or `-1h`.
    Now,
}

/// A text is not a time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// The text has none of the supported forms.
    #[error(
        "{text:?} is not a time; write for example -1h30m, yesterday, 06:38, 2026-03-01, \"2026-03-01 06:38\" \
         (local time), 2026-03-01T06:38:00Z (UTC) or 1772347080 (seconds since 1970)"
    )]
    Form {
        /// The invalid text.
        text: String,
    },
    /// The date or the time of day does not exist.
    #[error("{text:?}: there is no such date or time of day")]
    Range {
        /// The invalid text.
        text: String,
    },
    /// The time zone is a name instead of an offset from UTC.
    #[error("{text:?}: {zone:?} is not a time zone; add Z for UTC, or a UTC offset such as +01:00")]
    Zone {
        /// The invalid text.
        text: String,
        /// The invalid zone.
        zone: String,
    },
    /// The text after `-` is not a duration.
    #[error("{text:?} is not a relative time: {error}")]
    Ago {
        /// The invalid text.
        text: String,
        /// Why the duration is invalid.
        error: DurationError,
    },
    /// The number is implausibly small: as milliseconds, it would be a time in the first days of 1970.
    #[error(
        "{ms} is not a time: as milliseconds since 1970 it is {}; write for example -{ms}d, 2026-03-01, or 1772347080 \
         (seconds since 1970)",
        Timestamp(*.ms)
    )]
    Early {
        /// The number, as milliseconds since 1970.
        ms: i64,
    },
    /// A number is too large for milliseconds: most likely it is in microseconds or nanoseconds.
    #[error("{text} has too many digits for milliseconds since 1970{}", meant_time(.ms))]
    Unit {
        /// The invalid text.
        text: String,
        /// The number converted to milliseconds, if it looks like microseconds or nanoseconds.
        ms: Option<i64>,
    },
}

/// Returns a hint for the end of the error message: the time that was probably meant, and how to write it.
fn meant_time(ms: &Option<i64>) -> String {
    ms.map_or_else(String::new, |ms| format!("; for {}, write {ms}", Timestamp(ms)))
}

/// Parses a time:
///
/// | Text | Meaning |
/// |---|---|
/// | `now`, `-1h30m`, `now-5min`, `5 minutes ago` | relative to the clock |
/// | `today`, `yesterday`, `06:38`, `yesterday 06:38` | local time, unless a zone follows |
/// | `2026-03-01`, `20260301` | midnight UTC |
/// | `2026-03-01 06:38`, `2026-03-01T06:38:00.5`, `20260301063800` | local time |
/// | `2026-03-01T06:38Z`, `2026-03-01 06:38:00 +0100` | with its zone |
/// | `1772347080`, `1772347080.5` | seconds since 1970: numbers of 9 to 11 digits |
/// | `1772347080000` | milliseconds since 1970 |
///
/// # Errors
///
/// [`TimeError`] if the text is invalid. If it is a number that fits none of these forms, the error suggests the time
/// that may have been meant.
pub fn parse_time(text: &str, clock: &Clock) -> Result<ParsedTime, TimeError> {
    let trimmed = text.trim();
    if is_digits(trimmed) && trimmed.len() == 14 {
        let [date, hour, minute, second] = [0..8, 8..10, 10..12, 12..14].map(|part| &trimmed[part]);
        return day_and_time(&format!("{date}T{hour}:{minute}:{second}"), clock)
            .map_err(|_| TimeError::Unit { text: text.to_owned(), ms: None });
    }
    if is_digits(trimmed) {
        return number(trimmed).map(|ms| ParsedTime { ms, basis: Basis::Text });
    }
    if let Some(ms) = fractional_seconds(trimmed) {
        return Ok(ParsedTime { ms, basis: Basis::Text });
    }
    if let Some(ago) = ago(trimmed) {
        let ago = if ago.is_empty() { Ok(std::time::Duration::ZERO) } else { parse_duration(ago, None) };
        let ago = ago.map_err(|error| TimeError::Ago { text: text.to_owned(), error })?;
        let ago_ms = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
        return Ok(ParsedTime { ms: clock.now_ms.saturating_sub(ago_ms), basis: Basis::Now });
    }
    day_and_time(text, clock)
}

/// The day that a time expression names: a date, or a number of days before today.
#[derive(Clone, Copy)]
enum Day {
    Date(Date),
    DaysAgo(i64),
}

/// Parses a day, a time of day or both, with an optional zone.
fn day_and_time(text: &str, clock: &Clock) -> Result<ParsedTime, TimeError> {
    let invalid = |error: jiff::Error| {
        let text = text.to_owned();
        if error.is_range() { TimeError::Range { text } } else { TimeError::Form { text } }
    };
    let (day, time) = split_day(text.trim()).map_err(invalid)?;
    let (time, zone_ms) = split_zone(time, text)?;
    // The parser also takes `06` and `0638`. In a range such as `today 06:15:07:00`, the first colon would then end the start.
    if !time.is_empty() && !time.contains(':') {
        return Err(TimeError::Form { text: text.to_owned() });
    }
    let is_date_alone = time.is_empty() && matches!(day, Day::Date(_));
    let time_ms = ms_since_1970(EPOCH.date().to_datetime(time_of_day(time).map_err(invalid)?));

    let (day_ms, basis) = match day {
        Day::Date(date) if zone_ms.is_none() && !is_date_alone => (ms_since_1970(date.into()), Basis::LocalZone),
        Day::Date(date) => (ms_since_1970(date.into()), Basis::Text),
        Day::DaysAgo(days) => {
            let here_ms = clock.now_ms.saturating_add(zone_ms.unwrap_or_else(|| (clock.offset_ms_at)(clock.now_ms)));
            ((here_ms.div_euclid(DAY_MS) - days) * DAY_MS, Basis::Now)
        }
    };
    let local_ms = day_ms + time_ms;
    let ms = match zone_ms {
        Some(zone_ms) => local_ms - zone_ms,
        None if is_date_alone => local_ms,
        None => clock.to_utc(local_ms),
    };
    Ok(ParsedTime { ms, basis })
}

/// Parses a time that is written as a bare number. The digit count shows whether it means seconds, milliseconds or a
/// date. This is unambiguous for times between the years 1973 and 2286.
fn number(text: &str) -> Result<i64, TimeError> {
    let unit = |ms| TimeError::Unit { text: text.to_owned(), ms };
    let number: i64 = text.parse().map_err(|_| unit(None))?;
    let date = || text.parse::<Date>().ok().filter(|date| (1970..=2200).contains(&date.year()));
    match text.len() {
        _ if number == 0 => Ok(0),
        ..=8 => date().map(|date| ms_since_1970(date.into())).ok_or(TimeError::Early { ms: number }),
        9..=11 => Ok(number * 1000),
        12..=13 => Ok(number),
        14..=17 => Err(unit(Some(number / 1000))),
        _ => Err(unit(Some(number / 1_000_000))),
    }
}

/// Parses seconds since 1970 with a fraction, as written by `date +%s.%N`.
fn fractional_seconds(text: &str) -> Option<i64> {
    text.split_once('.')
        .filter(|(whole, fraction)| is_digits(whole) && is_digits(fraction) && (9..=11).contains(&whole.len()))?;
    format!("{text}s").parse::<SignedDuration>().ok()?.as_millis().try_into().ok()
}

/// Extracts the duration from a relative time: `1h` from `-1h`, `now-1h` or `1h ago`, and an empty text from `now`.
fn ago(text: &str) -> Option<&str> {
    let behind_now = text.strip_prefix("now").unwrap_or(text).trim_start();
    if behind_now.is_empty() && !text.is_empty() {
        return Some("");
    }
    behind_now.strip_prefix('-').filter(|ago| !ago.is_empty()).or_else(|| text.strip_suffix(" ago"))
}

/// Splits a text into its day and the rest. The rest is either empty, or a time of day with an optional zone.
fn split_day(text: &str) -> Result<(Day, &str), jiff::Error> {
    match text.split_once(' ').unwrap_or((text, "")) {
        ("today", time) => return Ok((Day::DaysAgo(0), time.trim_start())),
        ("yesterday", time) => return Ok((Day::DaysAgo(1), time.trim_start())),
        _ => {}
    }
    let (date, time) = text.split_once(['T', 't', ' ']).filter(|(_, time)| !time.is_empty()).unwrap_or((text, ""));
    if date.contains(':') { Ok((Day::DaysAgo(0), text)) } else { Ok((Day::Date(date.parse()?), time)) }
}

/// Splits off the zone `Z`, `UTC`, `+hh`, `+hhmm` or `+hh:mm`, and returns its offset from UTC in milliseconds.
fn split_zone<'a>(time: &'a str, text: &str) -> Result<(&'a str, Option<i64>), TimeError> {
    let end = time.find(|character: char| !(character.is_ascii_digit() || matches!(character, ':' | '.' | ',')));
    let Some(end) = end else { return Ok((time, None)) };
    let (time, zone) = (&time[..end], time[end..].trim_start());
    if matches!(zone, "Z" | "z" | "UTC" | "GMT") {
        return Ok((time, Some(0)));
    }
    // The parser also takes names, but their meaning would depend on the machine.
    let offset = zone.starts_with(['+', '-']).then(|| DateTimeParser::new().parse_time_zone(zone)?.to_fixed_offset());
    let offset = offset.and_then(Result::ok).filter(|offset| i64::from(offset.seconds()).abs() * 1000 < DAY_MS);
    let offset = offset.ok_or_else(|| TimeError::Zone { text: text.to_owned(), zone: zone.to_owned() })?;
    Ok((time, Some(i64::from(offset.seconds()) * 1000)))
}

/// Parses a time of day of ISO 8601, whose hour may have one digit. An empty text is midnight.
fn time_of_day(text: &str) -> Result<Time, jiff::Error> {
    match text.as_bytes() {
        [] => Ok(Time::midnight()),
        [_, b':', ..] => format!("0{text}").parse(),
        _ => text.parse(),
    }
}

/// Counts from the start of 1970 in the same zone, and drops a fraction of a millisecond.
fn ms_since_1970(time: DateTime) -> i64 {
    let since = time.duration_since(EPOCH);
    since.as_secs() * 1000 + i64::from(since.subsec_millis())
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
#[path = "time_tests.rs"]
mod tests;
