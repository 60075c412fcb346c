//! The clock and the time zone of this machine.

use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tidelog_proto::text::Clock;

/// Returns the current time in milliseconds since 1970 UTC.
pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the clock for parsing times such as `now` and times without a time zone.
pub(crate) fn clock() -> Clock {
    let offset_ms_at = |ms| {
        let offset = Timestamp::from_millisecond(ms).map(|time| TimeZone::system().to_offset(time));
        offset.map_or(0, |offset| i64::from(offset.seconds()) * 1000)
    };
    Clock { now_ms: now_ms(), offset_ms_at }
}
