//! Detects a Unix time that was given where an offset is expected.
//!
//! Other tools take a time as a plain number. Tidelog would read it as an offset, and lower it to the log end: a seek
//! to half an hour ago would skip the whole backlog.

use std::fmt;

use tidelog_client::Offset;
use tidelog_proto::text::Timestamp;
use tidelog_records::clock::now_ms;

const YEAR_MS: i64 = 365 * 24 * 3600 * 1000;

/// The times that a user may mean. The bounds leave out the numbers that scripts use for "very large", such as
/// 1000000000, 9999999999 and, until 2037, 2147483647.
const PAST_MAX_MS: i64 = 20 * YEAR_MS;
const FUTURE_MAX_MS: i64 = YEAR_MS;

/// A number that no log has reached, and that is a plausible time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeAsOffset {
    pub number: u64,
    time_ms: i64,
    /// The highest end of the logs.
    log_end: Offset,
}

/// Checks a number that a user has given as an offset in the logs with these ends.
///
/// # Errors
/// The number is beyond every end, and is a plausible time in seconds or milliseconds since 1970.
pub fn check_not_time(number: u64, log_ends: impl IntoIterator<Item = Offset>) -> Result<(), TimeAsOffset> {
    let Some(time_ms) = plausible_time_ms(number, now_ms()) else { return Ok(()) };
    match log_ends.into_iter().max() {
        Some(log_end) if log_end.get() < number => Err(TimeAsOffset { number, time_ms, log_end }),
        _ => Ok(()),
    }
}

fn plausible_time_ms(number: u64, now_ms: i64) -> Option<i64> {
    let number = i64::try_from(number).ok()?;
    let plausible = now_ms - PAST_MAX_MS..=now_ms + FUTURE_MAX_MS;
    [number, number.saturating_mul(1000)].into_iter().find(|time_ms| plausible.contains(time_ms))
}

impl fmt::Display for TimeAsOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, time_ms, log_end } = self;
        write!(f, "offset {number} is beyond the log end ({log_end}), and looks like the time {}", Timestamp(*time_ms))
    }
}

impl std::error::Error for TimeAsOffset {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_times_near_the_present_are_plausible() {
        let now_ms = 1_800_000_000_000;
        for (number, expected) in [
            (1_799_069_265, Some(1_799_069_265_000)),
            (1_799_069_265_123, Some(1_799_069_265_123)),
            (1_300_000_000, Some(1_300_000_000_000)),
            (0, None),
            (1_000_000_000, None),
            (2_147_483_647, None),
            (9_999_999_999, None),
            (u64::MAX, None),
        ] {
            assert_eq!(plausible_time_ms(number, now_ms), expected, "{number}");
        }
    }

    #[test]
    fn a_number_that_one_log_has_reached_is_an_offset() {
        let number = now_ms().unsigned_abs() / 1000;
        assert_eq!(check_not_time(number, [Offset::ZERO, Offset::new(number)]), Ok(()));
        assert!(check_not_time(number, [Offset::ZERO, Offset::new(number - 1)]).is_err());
    }
}
