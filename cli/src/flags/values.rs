//! Parsers of durations, sizes, paths and other flag values. Each parser has a default unit for plain numbers.

use std::path::PathBuf;
use std::time::Duration;

use chrono::{Days, Local};
use clap::builder::{PathBufValueParser, TypedValueParser};
use tidelog_proto::filter::{Filter, FilterError};
use tidelog_proto::text::{DurationError, TimeError, parse_duration, parse_size, parse_time};
use tidelog_server::config::expanded_path;

use crate::ranges::timestamp::clock;

/// The lowest accepted rate, in records per second. It equals one record a day.
const RECORD_RATE_MIN: f64 = 1.0 / 86_400.0;

/// Parses a duration such as `500ms` or `1m30s`; `5` is 5 seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, DurationError> {
    parse_duration(text, Some(Duration::from_secs(1)))
}

/// Parses a duration such as `5ms` or `1s`; `5` is 5 milliseconds.
pub(crate) fn milliseconds(text: &str) -> Result<Duration, DurationError> {
    parse_duration(text, Some(Duration::from_millis(1)))
}

/// Parses a path and expands a leading `~`. Shells do not expand it in `--data-dir=~/data` or `file:~/copy`, so the
/// command would create a directory named `~`. Removing that with `rm -r ~` would delete the user's home directory.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(expanded)
}

/// Expands `~` or a variable at the start of a path.
pub(crate) fn expanded(path: PathBuf) -> Result<PathBuf, String> {
    // Only paths in UTF-8 are expanded.
    match path.to_str() {
        Some(text) => expanded_path(text).map_err(|problem| problem.to_string()),
        None => Ok(path),
    }
}

/// Parses a size such as `4096` or `256KiB`, below 4 GiB.
pub(crate) fn bytes(text: &str) -> Result<u32, String> {
    let bytes = parse_size(text).map_err(|error| error.to_string())?;
    u32::try_from(bytes).map_err(|_| format!("{text:?} is too large: the limit is {} bytes", u32::MAX))
}

/// Parses a broker id. Spaces around it are allowed, for lists such as `4, 2, 3`.
pub(crate) fn broker(text: &str) -> Result<u32, String> {
    text.trim().parse().map_err(|_| "a broker id is a number, as in 4,2,3".to_owned())
}

/// Parses a header, `NAME:VALUE`.
pub(crate) fn header(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once(':').filter(|(name, _)| !name.is_empty());
    let (name, value) = parts.ok_or("a header is NAME:VALUE, such as source:web")?;
    // Users often write a space after the colon, as in HTTP.
    Ok((name.trim_end().to_owned(), value.trim_start().to_owned()))
}

/// Parses a filter expression. Times without a time zone are read as local time.
pub(crate) fn filter(text: &str) -> Result<Filter, FilterError> {
    Filter::parse(text, &clock())
}

/// Parses a time to milliseconds since 1970. Also accepts `tomorrow` as the date, and a leading `@` as in `--offsets`.
pub(crate) fn time_ms(text: &str) -> Result<i64, TimeError> {
    let (text, tomorrow) = (text.strip_prefix('@').unwrap_or(text), Local::now().date_naive() + Days::new(1));
    let text = match text.strip_prefix("tomorrow") {
        // Add 00:00 to get local midnight, because a date without a time is parsed as midnight UTC.
        Some("") => format!("{tomorrow} 00:00"),
        Some(time) => format!("{tomorrow}{time}"),
        None => text.to_owned(),
    };
    parse_time(&text, &clock()).map(|time| time.ms)
}

/// Parses a rate such as `50`, `0.5` or `10/min` to records per second.
pub(crate) fn record_rate(text: &str) -> Result<f64, String> {
    let (count, period) = text.split_once('/').unwrap_or((text, "s"));
    let period = parse_duration(period, None).or_else(|_| parse_duration(&format!("1{}", period.trim()), None));
    let rate = count.trim().parse::<f64>().ok().zip(period.ok()).map(|(count, period)| count / period.as_secs_f64());
    let rate = rate.filter(|rate| rate.is_finite() && *rate >= RECORD_RATE_MIN);
    rate.ok_or_else(|| "a rate is a number of records per second, such as 50, 0.5 or 10/min, at least 1/day".to_owned())
}

#[cfg(test)]
mod tests {
    use std::env;

    use super::*;

    #[test]
    fn a_tilde_at_the_start_of_a_path_is_expanded() {
        let home = PathBuf::from(env::var_os("HOME").unwrap());
        for (text, expected) in [("~/not-there", home.join("not-there")), ("not-there/~", "not-there/~".into())] {
            assert_eq!(expanded(text.into()).unwrap(), expected);
        }
        assert!(expanded("$NOT_SET_ANYWHERE/x".into()).is_err());
    }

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

    #[test]
    fn lists_of_brokers_may_contain_spaces() {
        assert_eq!("4, 2 ,3".split(',').map(broker).collect::<Result<Vec<_>, _>>(), Ok(vec![4, 2, 3]));
        assert!(broker("a").is_err());
    }
}
