//! The values of `--speed` and `--rate`.

use std::str::FromStr;

use tidelog_command::flags::values;
use tidelog_raft::metadata::{SizeError, parse_size};

/// The speed of a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Speed {
    /// A multiple of the original speed.
    Times(u32),
    /// As fast as possible, without waiting between records.
    Max,
}

/// A limit for each second. It is never 0.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Rate {
    Bytes(u64),
    /// Bytes too, but the text does not say so. Other commands take such a rate for records.
    WithoutUnit(u64),
    Records(f64),
}

/// An invalid speed or rate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PaceError {
    #[error("{text:?} is not a speed; allowed are 1x, 10x and other whole multiples, and max")]
    Speed { text: String },
    #[error("{0}; to limit the number of records, write for example 100records")]
    Bytes(SizeError),
    #[error("a rate of records is written as 100records (per second) or 10records/min, and is at least 1records/day")]
    Records,
    #[error("the rate is 0; allowed is one byte per second or more")]
    NoRate,
}

impl FromStr for Speed {
    type Err = PaceError;

    fn from_str(text: &str) -> Result<Self, PaceError> {
        if text == "max" {
            return Ok(Self::Max);
        }
        let times = Some(text.strip_suffix('x').unwrap_or(text))
            .filter(|times| times.bytes().all(|byte| byte.is_ascii_digit()));
        let times = times.and_then(|times| times.parse().ok()).filter(|times| (1..=1_000_000).contains(times));
        times.map(Self::Times).ok_or_else(|| PaceError::Speed { text: text.to_owned() })
    }
}

impl FromStr for Rate {
    type Err = PaceError;

    fn from_str(text: &str) -> Result<Self, PaceError> {
        if let Some((count, period)) = text.split_once("records").or_else(|| text.split_once("record")) {
            let is_period = period.is_empty() || period.starts_with('/');
            let rate = values::record_rate(&format!("{count}{period}")).ok().filter(|_| is_period);
            return rate.map(Self::Records).ok_or(PaceError::Records);
        }
        match parse_size(text.strip_suffix("/s").unwrap_or(text)).map_err(PaceError::Bytes)? {
            0 => Err(PaceError::NoRate),
            bytes if text.contains(['b', 'B']) => Ok(Self::Bytes(bytes)),
            bytes => Ok(Self::WithoutUnit(bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speeds_and_rates_are_parsed() {
        assert_eq!(
            ("1x".parse(), "10".parse(), "max".parse()),
            (Ok(Speed::Times(1)), Ok(Speed::Times(10)), Ok(Speed::Max))
        );
        for text in ["", "x", "0x", "-1x", "1.5x", "fast", "1000001x"] {
            assert!(text.parse::<Speed>().is_err(), "{text}");
        }
        for (text, rate) in [
            ("5MB", Rate::Bytes(5_000_000)),
            ("64KiB", Rate::Bytes(65_536)),
            ("1GB/s", Rate::Bytes(1_000_000_000)),
            ("7", Rate::WithoutUnit(7)),
            ("7/s", Rate::WithoutUnit(7)),
            ("1.5M", Rate::WithoutUnit(1_500_000)),
            ("100records", Rate::Records(100.0)),
            ("1 record/s", Rate::Records(1.0)),
            ("30records/min", Rate::Records(0.5)),
        ] {
            assert_eq!(text.parse(), Ok(rate), "{text}");
        }
        for text in ["", "0", "MB", "-5MB", "99999999999GB", "0records", "records", "1records0"] {
            assert!(text.parse::<Rate>().is_err(), "{text}");
        }
    }
}
