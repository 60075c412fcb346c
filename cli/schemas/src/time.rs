//! The types of schemas that hold times, and how texts are read as such times.

use jiff::civil::{self, DateTime, Time};
use jiff::{SignedDuration, Timestamp};
use tidelog_proto::text::{Clock, parse_duration, parse_time};

pub(super) const MICROSECOND_NS: i128 = 1000;
pub(super) const MILLISECOND_NS: i128 = 1_000_000;
pub(super) const DAY_NS: i128 = 86_400_000 * MILLISECOND_NS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimeType {
    pub(super) scale: Scale,
    /// What the number in the JSON counts; `None` if the JSON has a text.
    pub(super) unit_ns: Option<i128>,
}

/// What a time measures. Times of one scale compare as nanoseconds since its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scale {
    /// The time since 1970 in UTC.
    Instant,
    /// The time since 1970 on a wall clock of an unknown zone. A date is its midnight.
    WallClock,
    TimeOfDay,
    Duration,
}

impl TimeType {
    /// Returns the nanoseconds of a decoded field.
    pub(super) fn of_field(self, field: &str) -> Option<i128> {
        match self.unit_ns {
            Some(unit_ns) => field.parse::<i128>().ok()?.checked_mul(unit_ns),
            None => self.scale.standard(field),
        }
    }

    /// Returns the number that encodes a time in ISO 8601; `None` if that would round it, or would guess its zone.
    pub(super) fn count(self, text: &str) -> Option<i64> {
        let ns = self.scale.standard(text)?;
        let unit_ns = self.unit_ns.filter(|unit_ns| ns % unit_ns == 0)?;
        i64::try_from(ns / unit_ns).ok()
    }

    /// Returns the nanoseconds of a time in a filter, or why the text is no such time.
    pub(super) fn of_operand(self, text: &str, clock: &Clock) -> Result<i128, String> {
        if let Some(ns) = self.scale.standard(text) {
            return Ok(ns);
        }
        match self.scale {
            Scale::Instant | Scale::WallClock => {
                let ms = match parse_time(text, clock) {
                    Ok(time) => time.ms,
                    Err(error) => return start_of_period(text).ok_or_else(|| error.to_string()),
                };
                let ahead_ms = if self.scale == Scale::WallClock { (clock.offset_ms_at)(ms) } else { 0 };
                Ok((i128::from(ms) + i128::from(ahead_ms)) * MILLISECOND_NS)
            }
            Scale::TimeOfDay => Err(format!("{text:?} is not a time of day such as 06:38 or 06:38:00.5")),
            Scale::Duration => {
                let long = || i128::try_from(parse_duration(text, None).ok()?.as_nanos()).ok();
                let seconds = self.scale.standard(&format!("{text}s"));
                seconds.or_else(long).ok_or_else(|| format!("{text:?} is not a duration such as 1.5s or 1h30m"))
            }
        }
    }

    /// Describes the texts that [`TimeType::count`] reads.
    pub(super) const fn example(self) -> &'static str {
        match (self.scale, self.unit_ns) {
            (Scale::Instant, _) => "a time with its zone, such as 2026-03-01T06:38:00Z",
            (Scale::WallClock, Some(DAY_NS)) => "a date such as 2026-03-01",
            (Scale::WallClock, _) => "a time without a zone, such as 2026-03-01T06:38:00",
            (Scale::TimeOfDay, _) => "a time of day such as 06:38:00",
            (Scale::Duration, _) => "a duration such as 1.5s",
        }
    }
}

impl Scale {
    /// Reads the standard form of this scale, with all its digits.
    fn standard(self, text: &str) -> Option<i128> {
        let with_zone = || text.parse().ok().map(Timestamp::as_nanosecond);
        match self {
            // `Timestamp` ends a day before 9999-12-31, which programs write for "never".
            Self::Instant => text.strip_suffix('Z').and_then(wall_clock_ns).or_else(with_zone),
            Self::WallClock => wall_clock_ns(text).filter(|_| with_zone().is_none()),
            // The parser would drop a date or a zone.
            Self::TimeOfDay if text.contains(['-', '+']) => None,
            Self::TimeOfDay => Some(text.parse::<Time>().ok()?.duration_since(Time::midnight()).as_nanos()),
            Self::Duration => Some(text.parse::<SignedDuration>().ok()?.as_nanos()),
        }
    }
}

fn wall_clock_ns(text: &str) -> Option<i128> {
    Some(text.parse::<DateTime>().ok()?.duration_since(civil::datetime(1970, 1, 1, 0, 0, 0, 0)).as_nanos())
}

/// Returns the start of a year, a month or an hour in UTC, as in `2026`, `2026-03` or `2026-03-01T06`.
fn start_of_period(text: &str) -> Option<i128> {
    let rest = "0000-01-01T00:00".get(text.len()..).filter(|_| matches!(text.len(), 4 | 7 | 13))?;
    wall_clock_ns(&format!("{text}{rest}"))
}
