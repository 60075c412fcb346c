//! The grammar of offsets and ranges in `-o`, `--from` and `--to`.

use std::str::FromStr;

use tidelog_proto::filter::time_literal;
use tidelog_proto::text::{ParsedTime, TimeError, parse_time};
use tidelog_records::clock::clock;

/// The largest valid offset.
const OFFSET_MAX: u64 = i64::MAX.unsigned_abs();

/// A place in a partition, resolved to an offset when a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The log start offset.
    Start,
    /// The offset after the last record.
    End,
    /// This offset.
    Offset(u64),
    /// The position this many offsets after the log start.
    AfterStart(u64),
    /// The position this many offsets before the log end.
    BeforeEnd(u64),
    /// The first record with this timestamp or a later one.
    Time(ParsedTime),
}

/// A range of offsets: `from` inclusive, `to` exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetRange {
    /// The start of the range.
    pub from: Place,
    /// `None` for a range without an end.
    pub to: Option<Place>,
}

/// An invalid offset or range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OffsetsError {
    /// The text is empty.
    #[error("the offset is empty; allowed are start, end, N, +N, -N and @TIME")]
    Empty,
    /// The text matches none of the accepted forms of an offset or range.
    #[error("{0:?} is not an offset; allowed are start, end, N, N:M, +N, -N, @TIME, @TIME:TIME, @TIME:end and :end")]
    Form(String),
    /// The text is not a start or an end of a replay.
    #[error("{0:?} is not an offset; allowed are start, end, N, +N, -N, @TIME, group:NAME and 0=N,1=M")]
    Bound(String),
    /// An entry of a list of offsets is invalid.
    #[error("{0:?} is not the offset of a partition; write PARTITION=OFFSET, as in 0=120,1=97")]
    PartitionOffset(String),
    /// A list of offsets names a partition twice.
    #[error("partition {0} has two offsets")]
    PartitionTwice(u32),
    /// The text is a time without its `@`.
    #[error("{0:?} is not an offset; a time starts with @, as in {marked:?}", marked = format!("@{}", .0))]
    Unmarked(String),
    /// The number is too large.
    #[error("{0:?} is not an offset; allowed are whole numbers from 0 to {max}", max = OFFSET_MAX)]
    Number(String),
    /// The time is invalid.
    #[error("{0}")]
    Time(TimeError),
    /// The end of the range is invalid.
    #[error("a range cannot end at {0:?}; allowed are end, an offset, -N and a time")]
    RangeEnd(String),
    /// The start of the range is behind its end.
    #[error("the range ends at {1} before it starts at {0}")]
    Backwards(String, String),
    /// More than one colon of the text separates two valid times.
    #[error("{0:?} can be split into two times in several ways; put @ before the end too, as in @06:15:@07:08:30")]
    Ambiguous(String),
}

impl FromStr for Place {
    type Err = OffsetsError;

    fn from_str(text: &str) -> Result<Self, OffsetsError> {
        match text {
            "" => Err(OffsetsError::Empty),
            // The synonyms are those of Kafka's tools and kcat.
            "start" | "earliest" | "beginning" => Ok(Self::Start),
            "end" | "latest" => Ok(Self::End),
            _ => match text.split_at(first_length(text)) {
                ("@", time) => parse_time(time, &clock()).map(Self::Time).map_err(OffsetsError::Time),
                ("+", count) => number(count, text).map(Self::AfterStart),
                ("-", count) => number(count, text).map(Self::BeforeEnd),
                (first, _) if first.bytes().all(|byte| byte.is_ascii_digit()) => number(text, text).map(Self::Offset),
                _ => Err(unknown_form(text)),
            },
        }
    }
}

impl FromStr for OffsetRange {
    type Err = OffsetsError;

    fn from_str(text: &str) -> Result<Self, OffsetsError> {
        if let Some(times) = text.strip_prefix('@') {
            return times_range(times);
        }
        let Some((from, to)) = text.split_once(':') else {
            return Ok(Self { from: text.parse()?, to: None });
        };
        if !from.is_empty() && from.parse::<Place>().is_err() && times_range(text).is_ok() {
            return Err(OffsetsError::Unmarked(text.to_owned()));
        }
        let from_place = if from.is_empty() { Place::Start } else { from.parse()? };
        let to_place = match to.parse() {
            Ok(place @ (Place::End | Place::Offset(_) | Place::BeforeEnd(_) | Place::Time(_))) => place,
            Err(error @ (OffsetsError::Number(_) | OffsetsError::Time(_) | OffsetsError::Unmarked(_))) => {
                return Err(error);
            }
            Ok(Place::Start | Place::AfterStart(_)) | Err(_) => {
                return Err(OffsetsError::RangeEnd(to.to_owned()));
            }
        };
        if from_place.is_behind(to_place) {
            return Err(OffsetsError::Backwards(from.to_owned(), to.to_owned()));
        }
        Ok(Self { from: from_place, to: Some(to_place) })
    }
}

/// Parses a range that starts with `@TIME`, given the text after the `@`. Times contain colons too, so each colon is
/// tried in turn. Exactly one must split the text into a start and an end that is not before it.
fn times_range(text: &str) -> Result<OffsetRange, OffsetsError> {
    let clock = clock();
    let whole = match parse_time(text, &clock) {
        Ok(time) => return Ok(OffsetRange { from: Place::Time(time), to: None }),
        Err(error) => OffsetsError::Time(error),
    };
    let mut backwards = None;
    let mut refused = whole;
    let mut ranges = Vec::new();
    for (at, _) in text.match_indices(':') {
        let start = &text[..at];
        let end = &text[at + 1..];
        let Ok(from) = parse_time(start, &clock).map(Place::Time) else { continue };
        let to = match end {
            "end" | "latest" => Ok(Place::End),
            _ => parse_time(end.strip_prefix('@').unwrap_or(end), &clock).map(Place::Time),
        };
        match to {
            Ok(to) if from.is_behind(to) => {
                backwards.get_or_insert_with(|| OffsetsError::Backwards(start.to_owned(), end.to_owned()));
            }
            Ok(to) => ranges.push(OffsetRange { from, to: Some(to) }),
            Err(_) => refused = OffsetsError::RangeEnd(end.to_owned()),
        }
    }

    match ranges[..] {
        [] => Err(backwards.unwrap_or(refused)),
        [range] => Ok(range),
        _ => Err(OffsetsError::Ambiguous(text.to_owned())),
    }
}

fn first_length(text: &str) -> usize {
    text.chars().next().map_or(0, char::len_utf8)
}

fn number(digits: &str, text: &str) -> Result<u64, OffsetsError> {
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(unknown_form(text));
    }
    digits.parse().ok().filter(|number| *number <= OFFSET_MAX).ok_or_else(|| OffsetsError::Number(text.to_owned()))
}

fn unknown_form(text: &str) -> OffsetsError {
    let error = if parse_time(text, &clock()).is_ok() { OffsetsError::Unmarked } else { OffsetsError::Form };
    error(text.to_owned())
}

impl OffsetRange {
    /// Returns a timestamp filter if the range has an end and is bounded by times; `None` otherwise. Offsets alone
    /// cannot select such a range, because timestamps may be out of order.
    pub fn time_filter(self) -> Option<String> {
        let to = self.to?;
        let from = if let Place::Time(time) = self.from {
            Some(format!("timestamp >= {}", time_literal(time.ms)))
        } else {
            None
        };
        let to = if let Place::Time(time) = to { Some(format!("timestamp < {}", time_literal(time.ms))) } else { None };
        let bounds: Vec<String> = from.into_iter().chain(to).collect();
        (!bounds.is_empty()).then(|| bounds.join(" && "))
    }
}

impl Place {
    /// Checks whether this position is known to be after `other` without consulting the log. Only positions of the same
    /// kind, such as two offsets or two times, can be compared.
    pub const fn is_behind(self, other: Self) -> bool {
        match (self, other) {
            (Self::Offset(high), Self::Offset(low)) | (Self::BeforeEnd(low), Self::BeforeEnd(high)) => high > low,
            (Self::Time(high), Self::Time(low)) => high.ms > low.ms,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::text::Basis;

    use super::*;

    fn range(from: Place, to: Option<Place>) -> OffsetRange {
        OffsetRange { from, to }
    }

    #[test]
    fn every_form_is_parsed() {
        let at = |ms| Place::Time(ParsedTime { ms, basis: Basis::Text });
        for (text, expected) in [
            ("start", range(Place::Start, None)),
            ("end", range(Place::End, None)),
            ("0", range(Place::Offset(0), None)),
            ("42", range(Place::Offset(42), None)),
            ("9223372036854775807", range(Place::Offset(OFFSET_MAX), None)),
            ("5:10", range(Place::Offset(5), Some(Place::Offset(10)))),
            ("5:5", range(Place::Offset(5), Some(Place::Offset(5)))),
            ("5:end", range(Place::Offset(5), Some(Place::End))),
            ("start:10", range(Place::Start, Some(Place::Offset(10)))),
            (":10", range(Place::Start, Some(Place::Offset(10)))),
            (":end", range(Place::Start, Some(Place::End))),
            ("+3", range(Place::AfterStart(3), None)),
            ("-3", range(Place::BeforeEnd(3), None)),
            ("-3:end", range(Place::BeforeEnd(3), Some(Place::End))),
            ("-5:-3", range(Place::BeforeEnd(5), Some(Place::BeforeEnd(3)))),
            ("earliest", range(Place::Start, None)),
            ("beginning:latest", range(Place::Start, Some(Place::End))),
            ("+3:@1000000000", range(Place::AfterStart(3), Some(at(1_000_000_000_000)))),
            ("@1000000000000", range(at(1_000_000_000_000), None)),
            ("@1970-01-01", range(at(0), None)),
            ("@1970-01-01T00:00:01Z", range(at(1000), None)),
            ("@0:end", range(at(0), Some(Place::End))),
            ("@1000000000:1000000001", range(at(1_000_000_000_000), Some(at(1_000_000_001_000)))),
            ("@1970-01-01T00:00:01Z:1970-01-01T00:00:02+00:00", range(at(1000), Some(at(2000)))),
            ("@1970-01-01T00:00:01Z:end", range(at(1000), Some(Place::End))),
            ("@1970-01-01T00:00:01+00:00:1970-01-02", range(at(1000), Some(at(86_400_000)))),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn ranges_of_relative_times_have_the_right_length() {
        for (text, length_ms) in [
            ("@-48h:-24h", 86_400_000),
            ("@-48h:@-24h", 86_400_000),
            ("@06:38:06:39", 60_000),
            ("@2026-03-01 06:38:00:2026-03-01 06:38:07", 7000),
            ("@-1h:now", 3_600_000),
            ("@today 06:15:07:00", 45 * 60_000),
            ("@today 05:00:06:00", 3_600_000),
            ("@2026-03-01 06:15:2026-03-01 07:00", 45 * 60_000),
            ("@06:15:@07:08:30", 53 * 60_000 + 30_000),
            ("@2026-03-01T06:00+01:00:2026-03-01T07:00+01:00", 3_600_000),
        ] {
            let Ok(OffsetRange { from: Place::Time(from), to: Some(Place::Time(to)) }) = text.parse() else {
                panic!("{text} is a range of times")
            };
            assert_eq!(to.ms - from.ms, length_ms, "{text}");
        }
        let time = "@06:38".parse().unwrap();
        assert!(matches!(time, OffsetRange { from: Place::Time(_), to: None }), "a time of day has a colon");
    }

    #[test]
    fn invalid_ranges_are_rejected_with_the_valid_forms() {
        for (text, expected) in [
            ("", "the offset is empty; allowed are start"),
            ("begin", "\"begin\" is not an offset; allowed are start, end"),
            ("START", "\"START\" is not an offset; allowed are"),
            ("1x", "\"1x\" is not an offset; allowed are start"),
            ("1.5", "\"1.5\" is not an offset; allowed are start"),
            ("+", "\"+\" is not an offset; allowed are start"),
            ("-", "\"-\" is not an offset; allowed are start"),
            ("+-3", "\"+-3\" is not an offset; allowed are start"),
            ("-1h", "a time starts with @, as in \"@-1h\""),
            ("2026-03-01 06:38", "as in \"@2026-03-01 06:38\""),
            ("-2h:-1h", "as in \"@-2h:-1h\""),
            ("5:yesterday", "as in \"@yesterday\""),
            ("9223372036854775808", "is not an offset; allowed are whole numbers from 0 to 9223372036854775807"),
            ("99999999999999999999999", "is not an offset; allowed are whole numbers"),
            ("é", "\"é\" is not an offset; allowed are"),
            ("10:5", "the range ends at 5 before it starts at 10"),
            ("-3:-5", "the range ends at -5 before it starts at -3"),
            ("5:", "a range cannot end at \"\""),
            (":", "a range cannot end at \"\""),
            ("1:2:3", "\"2:3\""),
            ("5:start", "a range cannot end at \"start\""),
            ("5:+3", "a range cannot end at \"+3\""),
            ("5:x", "a range cannot end at \"x\""),
            ("x:5", "\"x\" is not an offset"),
            ("@", "\"\" is not a time"),
            ("@soon", "\"soon\" is not a time"),
            ("@-5", "has no unit"),
            ("@7", "as milliseconds since 1970 it is 1970-01-01"),
            ("@2026-13-01", "there is no such date"),
            ("@-1h:", "a range cannot end at \"\""),
            ("@-1h:5x", "a range cannot end at \"5x\""),
            ("@-1h:start", "a range cannot end at \"start\""),
            ("@-24h:-48h", "the range ends at -48h before it starts at -24h"),
            ("@2026-01-02:2026-01-01", "the range ends at 2026-01-01 before it starts at 2026-01-02"),
            ("@06:15:07:08:30", "put @ before the end too"),
            ("@07:15:06:00", "the range ends at 06:00 before it starts at 07:15"),
            ("5:@x", "\"x\" is not a time"),
        ] {
            let error = text.parse::<OffsetRange>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }

    #[test]
    fn a_place_is_not_a_range() {
        assert!(matches!("@-1h".parse(), Ok(Place::Time(_))));
        for text in ["1:2", "@-2h:-1h", ":end", ""] {
            assert!(text.parse::<Place>().is_err(), "{text}");
        }
    }
}
