//! The clock and the time zone of this machine.

use std::io::{self, Write as _};
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{env, fs};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tidelog_proto::text::Clock;

/// The zone of `TZ`, or else that of this machine.
pub static LOCAL_ZONE: LazyLock<TimeZone> = LazyLock::new(|| {
    let Ok(name) = env::var("TZ") else { return machine_zone() };
    // `jiff` leaves out these copies of the zones.
    let unprefixed = name.trim_start_matches(':').trim_start_matches("posix/").trim_start_matches("right/");
    TimeZone::get(unprefixed).or_else(|_| TimeZone::try_system()).unwrap_or_else(|_| {
        drop(writeln!(io::stderr(), "warning: TZ={name:?} names no time zone; using that of this machine"));
        machine_zone()
    })
});

/// Reads `/etc/localtime` itself. `jiff` goes by the name of its link, but a container may mount another zone over that.
fn machine_zone() -> TimeZone {
    let stored = fs::read("/etc/localtime").ok().and_then(|rules| TimeZone::tzif("local", &rules).ok());
    let named = || TimeZone::get(fs::read_to_string("/etc/timezone").ok()?.trim()).ok();
    stored.or_else(named).unwrap_or(TimeZone::UTC)
}

/// Returns the current time in milliseconds since 1970 UTC.
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the clock for parsing times such as `now` and times without a time zone.
pub fn clock() -> Clock {
    let offset_ms_at = |ms| {
        let offset = Timestamp::from_millisecond(ms).map(|time| LOCAL_ZONE.to_offset(time));
        offset.map_or(0, |offset| i64::from(offset.seconds()) * 1000)
    };
    Clock { now_ms: now_ms(), offset_ms_at }
}
