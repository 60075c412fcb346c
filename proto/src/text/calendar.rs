//! Units of time, and dates as days since 1970.

use jiff::civil::{Date, date};

pub(super) const EPOCH: Date = date(1970, 1, 1);

pub(super) const SECOND_MS: i64 = 1000;
pub(super) const MINUTE_MS: i64 = 60 * SECOND_MS;
pub(super) const HOUR_MS: i64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: i64 = 24 * HOUR_MS;

/// Returns the number of days from 1970-01-01 to a date; `None` for an invalid date.
pub(super) fn days_to(year: i64, month: i64, day: i64) -> Option<i64> {
    let date = Date::new(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?).ok()?;
    Some(date.duration_since(EPOCH).as_hours() / 24)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leap_years_have_a_leap_day() {
        assert_eq!(days_to(2023, 2, 29), None);
        assert_eq!(days_to(2000, 2, 29), Some(11_016));
    }
}
