//! Reads the offsets and times that users type into forms.
//!
//! A field accepts what `--from` accepts. The `@` before a time is optional here, because a field holds one place and
//! never a range, so `13:30` cannot mean the offsets 13 to 30.

use std::fmt;
use std::str::FromStr;

use tidelog_command::views::offsets::{OffsetsError, Place};
use tidelog_proto::text::{Basis, Clock, ParsedTime, TimeError, Timestamp, parse_time};
use tidelog_records::clock::clock;

use super::request::{FieldError, Parameters, optional};

const MINUTE_MS: i64 = 60_000;

/// Reads the places of one form.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlaceParser {
    /// The zone of times that name none. Without it, they are local times of the broker.
    zone: Option<Zone>,
    clock: Clock,
}

/// A time zone, as a fixed offset from UTC. Pages show all their times with one offset, so a time that is copied from a
/// page means the same in a form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Zone {
    offset_ms: i64,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PlaceError {
    #[error("{0:?} is not an offset or a time; write for example 120, start, 13:30, -1h or 2026-03-01 13:30")]
    Form(String),
    #[error("{0:?} is not a time zone; write UTC, or an offset from it such as +01:00")]
    Zone(String),
    #[error(transparent)]
    Offset(OffsetsError),
    #[error(transparent)]
    Time(TimeError),
}

impl PlaceParser {
    /// Creates a parser for the time zone in the field `zone`.
    pub(super) fn of(fields: &Parameters) -> Result<Self, FieldError> {
        Ok(Self { zone: optional(fields, "zone", str::parse)?, clock: clock() })
    }

    pub(super) fn parse(&self, text: &str) -> Result<Place, PlaceError> {
        if let Some(time) = text.strip_prefix('@') {
            return self.time(time).map(Place::Time).map_err(PlaceError::Time);
        }
        match text.parse() {
            Ok(place) => Ok(place),
            Err(error @ OffsetsError::Number(_)) => Err(PlaceError::Offset(error)),
            Err(_) => match self.time(text) {
                Ok(time) => Ok(Place::Time(time)),
                Err(TimeError::Form { .. }) => Err(PlaceError::Form(text.to_owned())),
                Err(error) => Err(PlaceError::Time(error)),
            },
        }
    }

    /// Returns the date and time that a place such as `-1h` means now; `None` if it always means the same.
    pub(super) fn pinned(&self, place: Place) -> Option<String> {
        let Place::Time(ParsedTime { ms, basis: Basis::Now }) = place else { return None };
        let ms = ms.max(0);
        Some(match self.zone {
            Some(zone) => Timestamp(ms + zone.offset_ms).to_string().replace('T', " ").replace('Z', ""),
            None => Timestamp(ms).to_string(),
        })
    }

    fn time(&self, text: &str) -> Result<ParsedTime, TimeError> {
        let Some(zone) = self.zone else { return parse_time(text, &self.clock) };
        let utc = Clock::utc(self.clock.now_ms);
        let time = parse_time(text, &utc)?;

        // A `Clock` cannot hold a zone that is chosen at run time, so the zone is appended to the text. That fails for
        // the times that need none, and for the compact form `20260301133000`.
        Ok(match parse_time(&format!("{text} {zone}"), &utc) {
            Ok(zoned) => zoned,
            Err(_) if time.basis == Basis::LocalZone => ParsedTime { ms: time.ms - zone.offset_ms, ..time },
            Err(_) => time,
        })
    }
}

impl Zone {
    /// Returns the name that pages show, such as `UTC+01:00`.
    pub(super) fn name(self) -> String {
        if self.offset_ms == 0 { "UTC".to_owned() } else { format!("UTC{self}").replace('-', "−") }
    }
}

impl FromStr for Zone {
    type Err = PlaceError;

    fn from_str(text: &str) -> Result<Self, PlaceError> {
        let midnight = parse_time(&format!("1970-01-01 00:00 {text}"), &Clock::utc(0));
        midnight.map(|time| Self { offset_ms: -time.ms }).map_err(|_| PlaceError::Zone(text.to_owned()))
    }
}

/// Formats the offset as `+01:00`.
impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.offset_ms < 0 { '-' } else { '+' };
        let minutes = self.offset_ms.abs() / MINUTE_MS;
        write!(f, "{sign}{:02}:{:02}", minutes / 60, minutes % 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a parser at 2026-03-02T23:30:00Z, when it is already March 3 in India.
    fn parser(zone: &str) -> PlaceParser {
        PlaceParser { zone: Some(zone.parse().unwrap()), clock: Clock::utc(1_772_494_200_000) }
    }

    fn utc(parser: PlaceParser, text: &str) -> String {
        let Ok(Place::Time(time)) = parser.parse(text) else { panic!("{text} is a time") };
        Timestamp(time.ms).to_string()
    }

    #[test]
    fn times_without_a_zone_are_in_that_of_the_form() {
        for (zone, text, expected) in [
            ("UTC", "13:30", "2026-03-02T13:30:00.000Z"),
            ("-08:00", "13:30", "2026-03-02T21:30:00.000Z"),
            ("+05:30", "13:30", "2026-03-03T08:00:00.000Z"),
            ("+05:30", "@13:30", "2026-03-03T08:00:00.000Z"),
            ("+05:30", "today", "2026-03-02T18:30:00.000Z"),
            ("+05:30", "2026-03-01", "2026-02-28T18:30:00.000Z"),
            ("+05:30", "2026-03-01 13:30:05.250", "2026-03-01T08:00:05.250Z"),
            ("+05:30", "@20260301133000", "2026-03-01T08:00:00.000Z"),
            ("+05:30", "13:30Z", "2026-03-02T13:30:00.000Z"),
            ("+05:30", "2026-03-01 13:30+02", "2026-03-01T11:30:00.000Z"),
            ("+05:30", "-1h", "2026-03-02T22:30:00.000Z"),
            ("+05:30", "@1772494200", "2026-03-02T23:30:00.000Z"),
        ] {
            assert_eq!(utc(parser(zone), text), expected, "{text} in {zone}");
        }
    }

    #[test]
    fn numbers_are_offsets() {
        let places = ["1330", "-20", "start"].map(|text| parser("UTC").parse(text));
        assert_eq!(places, [Ok(Place::Offset(1330)), Ok(Place::BeforeEnd(20)), Ok(Place::Start)]);
    }

    #[test]
    fn a_pinned_time_means_the_same_later() {
        let now = parser("-03:30");
        let later = PlaceParser { clock: Clock::utc(now.clock.now_ms + 100_000_000), ..now };
        for text in ["-1h", "13:30", "yesterday"] {
            let pinned = now.pinned(now.parse(text).unwrap()).unwrap();
            assert_eq!(utc(later, &pinned), utc(now, text), "{pinned}");
        }
    }
}
