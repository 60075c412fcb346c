//! The local wall clock, for certificates, logins and logs. Times that are stored with data, or that decide when data is
//! deleted, come from [`tidelog_raft::ClusterClock`].

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the wall clock time in milliseconds since the Unix epoch.
pub fn now_ms() -> i64 {
    // A clock that is set to before 1970 reads as 0.
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the time that lies `duration` after `from_ms`.
pub fn after(from_ms: i64, duration: Duration) -> i64 {
    from_ms.saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX))
}
