//! Parsers of the values that both flags and forms take.

use std::time::Duration;

use jiff::{Timestamp, ToSpan as _};
use tidelog_proto::filter::{Filter, FilterError};
use tidelog_proto::text::{DurationError, TimeError, parse_duration, parse_time};
use tidelog_records::clock::{LOCAL_ZONE, clock};

/// The lowest accepted rate, in records per second. It equals one record a day.
const RECORD_RATE_MIN: f64 = 1.0 / 86_400.0;

/// Parses a duration such as `500ms` or `1m30s`; `5` is 5 seconds.
///
/// # Errors
/// The text is not a duration.
pub fn seconds(text: &str) -> Result<Duration, DurationError> {
    parse_duration(text, Some(Duration::from_secs(1)))
}

/// Parses a filter expression. Times without a time zone are read as local time.
///
/// # Errors
/// The text is not a filter.
pub fn filter(text: &str) -> Result<Filter, FilterError> {
    Filter::parse(text, &clock())
}

/// Parses a time to milliseconds since 1970. Also accepts `tomorrow` as the date, and a leading `@` as in `--offsets`.
///
/// # Errors
/// The text is not a time.
pub fn time_ms(text: &str) -> Result<i64, TimeError> {
    let text = text.strip_prefix('@').unwrap_or(text);
    let tomorrow = LOCAL_ZONE.to_datetime(Timestamp::now()).date().saturating_add(1.day());
    let text = match text.strip_prefix("tomorrow") {
        // Add 00:00 to get local midnight, because a date without a time is parsed as midnight UTC.
        Some("") => format!("{tomorrow} 00:00"),
        Some(time) => format!("{tomorrow}{time}"),
        None => text.to_owned(),
    };
    parse_time(&text, &clock()).map(|time| time.ms)
}

/// Parses a header, `NAME:VALUE` or `NAME=VALUE`. The name ends at the first of both signs.
///
/// # Errors
/// The text has no name, or neither sign.
pub fn header(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once([':', '=']).filter(|(name, _)| !name.is_empty());
    let (name, value) = parts.ok_or("a header is NAME:VALUE or NAME=VALUE, such as source:web")?;
    // Users often write a space after the colon, as in HTTP.
    Ok((name.trim_end().to_owned(), value.trim_start().to_owned()))
}

/// Parses a rate such as `50`, `0.5` or `10/min` to records per second.
///
/// # Errors
/// The text is not a rate, or the rate is too low.
pub fn record_rate(text: &str) -> Result<f64, String> {
    let (count, period) = text.split_once('/').unwrap_or((text, "s"));
    let period = parse_duration(period, None).or_else(|_| parse_duration(&format!("1{}", period.trim()), None));
    let rate = count.trim().parse::<f64>().ok().zip(period.ok()).map(|(count, period)| count / period.as_secs_f64());
    let rate = rate.filter(|rate| rate.is_finite() && *rate >= RECORD_RATE_MIN);
    rate.ok_or_else(|| "a rate is a number of records per second, such as 50, 0.5 or 10/min, at least 1/day".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tomorrow_is_within_the_next_two_days() {
        for text in ["tomorrow", "@tomorrow 06:30"] {
            let now_ms = clock().now_ms;
            assert!((0..48 * 3_600_000).contains(&(time_ms(text).unwrap() - now_ms)), "{text}");
        }
    }

    #[test]
    fn rates_are_positive_and_may_have_a_period() {
        for (text, rate) in [("50", 50.0), ("0.5", 0.5), ("50/s", 50.0), ("30 / min", 0.5), ("1/4s", 0.25)] {
            assert_eq!(record_rate(text), Ok(rate), "{text}");
        }
        for text in ["0", "-1", "inf", "NaN", "1e-300", "1,5", "5/", "5/0s", "1MB/s"] {
            assert!(record_rate(text).is_err(), "{text}");
        }
    }

    /// Regression test: `url=http://x` became the header `url=http`.
    #[test]
    fn the_name_of_a_header_ends_at_the_first_colon_or_equals_sign() {
        for (text, value) in [("a=http://x", "http://x"), ("a: b=c", "b=c"), ("a=", "")] {
            assert_eq!(header(text), Ok(("a".to_owned(), value.to_owned())));
        }
        assert!(["a", "=b", ":b"].into_iter().all(|text| header(text).is_err()));
    }
}
