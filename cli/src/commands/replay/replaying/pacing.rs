//! Computes when each record of a replay is due, from its timestamp and size. It does not read the clock.

use std::str::FromStr;
use std::time::Duration;

use tidelog_proto::text::{SizeError, parse_size};

/// The speed of a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Speed {
    /// A multiple of the original speed.
    Times(u32),
    /// As fast as possible, without waiting between records.
    Max,
}

/// A rate limit in bytes per second. It is never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate(u64);

/// An invalid speed or rate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PacingError {
    #[error("{text:?} is not a speed; allowed are 1x, 10x and other whole multiples, and max")]
    Speed { text: String },
    #[error("{0}")]
    Rate(SizeError),
    #[error("the rate is 0; allowed is one byte per second or more")]
    NoRate,
}

/// Computes the due time of each record in turn.
#[derive(Debug)]
pub(crate) struct Pacer {
    speed: Speed,
    rate: Option<Rate>,
    /// The value of `--max-wait`. It caps waits caused by gaps between timestamps, but not waits caused by the byte
    /// rate.
    wait_max: Option<Duration>,
    first_timestamp_ms: Option<i64>,
    /// When the last record was due, and the total time by which `wait_max` has shortened the waits.
    last_due: Duration,
    left_out: Duration,
    /// Size of all records so far.
    bytes: u64,
}

impl Pacer {
    /// Creates a pacer for the values of `--speed`, `--rate` and `--max-wait`.
    pub(crate) const fn new(speed: Speed, rate: Option<Rate>, wait_max: Option<Duration>) -> Self {
        let (last_due, left_out) = (Duration::ZERO, Duration::ZERO);
        Self { speed, rate, wait_max, first_timestamp_ms: None, last_due, left_out, bytes: 0 }
    }

    /// Accounts for the next record, and returns its due time relative to the start of the replay. A timestamp older
    /// than the first record's timestamp causes no wait.
    pub(crate) fn due(&mut self, timestamp_ms: i64, record_bytes: u64) -> Duration {
        let first_ms = *self.first_timestamp_ms.get_or_insert(timestamp_ms);
        let by_time = match self.speed {
            Speed::Max => Duration::ZERO,
            Speed::Times(times) => {
                let since_ms = timestamp_ms.saturating_sub(first_ms);
                Duration::from_millis(u64::try_from(since_ms).unwrap_or(0)) / times
            }
        };
        let mut by_time = by_time.saturating_sub(self.left_out);
        if let Some(wait_max) = self.wait_max {
            let latest = self.last_due.saturating_add(wait_max);
            self.left_out = self.left_out.saturating_add(by_time.saturating_sub(latest));
            by_time = by_time.min(latest);
        }
        let by_rate = self.rate.map_or(Duration::ZERO, |Rate(rate)| {
            let micros = u128::from(self.bytes) * 1_000_000 / u128::from(rate);
            Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
        });
        self.bytes = self.bytes.saturating_add(record_bytes);
        self.last_due = self.last_due.max(by_time.max(by_rate));
        by_time.max(by_rate)
    }
}

impl FromStr for Speed {
    type Err = PacingError;

    fn from_str(text: &str) -> Result<Self, PacingError> {
        if text == "max" {
            return Ok(Self::Max);
        }
        let times = Some(text.strip_suffix('x').unwrap_or(text))
            .filter(|times| times.bytes().all(|byte| byte.is_ascii_digit()));
        let times = times.and_then(|times| times.parse().ok()).filter(|times| (1..=1_000_000).contains(times));
        times.map(Self::Times).ok_or_else(|| PacingError::Speed { text: text.to_owned() })
    }
}

impl FromStr for Rate {
    type Err = PacingError;

    fn from_str(text: &str) -> Result<Self, PacingError> {
        let bytes = parse_size(text.strip_suffix("/s").unwrap_or(text)).map_err(PacingError::Rate)?;
        if bytes == 0 { Err(PacingError::NoRate) } else { Ok(Self(bytes)) }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep_until};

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
            ("5MB", 5_000_000),
            ("500KB", 500_000),
            ("64KiB", 65_536),
            ("7", 7),
            ("1.5M", 1_500_000),
            ("1GB/s", 1_000_000_000),
        ] {
            assert_eq!(text.parse(), Ok(Rate(rate)));
        }
        for text in ["", "0", "MB", "-5MB", "99999999999GB"] {
            assert!(text.parse::<Rate>().is_err(), "{text}");
        }
    }

    #[test]
    fn records_keep_their_distance_in_time() {
        let mut pacer = Pacer::new(Speed::Times(10), None, None);
        let due: Vec<u128> = [5000, 5100, 4000, 15_000].map(|ms| pacer.due(ms, 1).as_millis()).into();
        assert_eq!(due, [0, 10, 0, 1000]);
        let mut pacer = Pacer::new(Speed::Max, None, None);
        assert_eq!([0, i64::MAX, i64::MIN].map(|ms| pacer.due(ms, 1)), [Duration::ZERO; 3]);
        let mut pacer = Pacer::new(Speed::Times(1), None, None);
        assert_eq!([i64::MIN, 0].map(|ms| pacer.due(ms, 1).is_zero()), [true, false]);
    }

    #[test]
    fn the_slower_of_speed_and_rate_counts() {
        let mut pacer = Pacer::new(Speed::Times(1), Some(Rate(1000)), None);
        let due: Vec<u128> =
            [(0, 500), (100, 500), (2000, 1), (2000, 1)].map(|(ms, bytes)| pacer.due(ms, bytes).as_millis()).into();
        assert_eq!(due, [0, 500, 2000, 2000]);
    }

    #[test]
    fn shortened_wait_does_not_change_later_waits() {
        let mut pacer = Pacer::new(Speed::Times(1), None, Some(Duration::from_secs(2)));
        let due: Vec<u128> =
            [0, 1000, 1_000_000_000, 1_000_000_500, 2_000_000_000].map(|ms| pacer.due(ms, 1).as_millis()).into();
        assert_eq!(due, [0, 1000, 3000, 3500, 5500]);
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limited_replay_takes_as_long_as_its_bytes() {
        let (start, mut pacer) = (Instant::now(), Pacer::new(Speed::Max, Some(Rate(1_000_000)), None));
        for _ in 0..101 {
            sleep_until(start + pacer.due(0, 100_000)).await;
        }
        assert_eq!(start.elapsed().as_secs(), 10);
    }
}
