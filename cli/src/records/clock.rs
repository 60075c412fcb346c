//! The clock and the time zone of this machine.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Local, Offset as _};
use tidelog_proto::text::Clock;

/// Returns the current time in milliseconds since 1970 UTC.
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the clock for parsing times such as `now` and times without a time zone.
pub fn clock() -> Clock {
    let offset_ms_at = |ms| {
        let local = DateTime::from_timestamp_millis(ms).map(|utc| utc.with_timezone(&Local));
        local.map_or(0, |local| i64::from(local.offset().fix().local_minus_utc()) * 1000)
    };
    Clock { now_ms: now_ms(), offset_ms_at }
}
