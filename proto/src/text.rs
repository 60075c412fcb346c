//! Parses and formats human-readable times, durations and sizes, for flags, configs, filters, files and the console.
//! Does no I/O: the current time and the time zone are passed as a [`Clock`].
//!
//! - [`parse_time`]: `now`, `-1h30m`, `today`, `06:38`, `2026-03-01`, `2026-03-01 06:38`, `2026-03-01T06:38:00+01:00`,
//!   Unix seconds and milliseconds
//! - [`parse_duration`]: `500ms`, `1h30m`, `7d`, `1.5 hours`; also a bare number, if the caller gives a default unit
//! - [`decode_file`]: the bytes of a file in UTF-8 or UTF-16
//!
//! [`Timestamp`], [`DurationText`] and [`SizeText`] format times, durations and sizes. Their output can be parsed
//! again. The parser of sizes is in `tidelog-state`, because clients do not need it.
//!
//! ```
//! use std::time::Duration;
//! use tidelog_proto::text::{Clock, DurationText, Timestamp, parse_duration, parse_time};
//!
//! let clock = Clock::utc(1_772_347_080_000);
//! assert_eq!(parse_time("-1h", &clock)?.ms, 1_772_343_480_000);
//! assert_eq!(Timestamp(parse_time("1772347080", &clock)?.ms).to_string(), "2026-03-01T06:38:00.000Z");
//!
//! let retention = parse_duration("7d", None)?;
//! assert_eq!(retention, Duration::from_secs(604_800));
//! assert_eq!(DurationText(retention).to_string(), "7 days");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod counted;
mod duration;
mod encoding;
mod size;
mod time;
mod timestamp;

pub use counted::Counted;
pub use duration::{DurationError, DurationText, annotated_ms, parse_duration};
pub use encoding::{decode_file, without_bom};
pub use size::{SizeText, annotated_bytes};
pub use time::{Basis, Clock, ParsedTime, TimeError, parse_time};
pub use timestamp::Timestamp;
