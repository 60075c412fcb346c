//! The clocks by which a dispatcher decides.

use std::time::Duration;

use tidelog_raft::ConfirmedTime;
use tokio::time::Instant;

use crate::queues::record::millis;

/// The current time. Locks use the monotonic clock; schedules use the wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    pub(crate) instant: Instant,
    /// The cluster's time, in milliseconds since the Unix epoch.
    pub(crate) ms: i64,
    /// The only time by which anything expires. `None` while no majority confirms it.
    pub(crate) confirmed: Option<ConfirmedTime>,
}

impl Now {
    /// Converts a wall clock time to a monotonic `Instant`. Returns the current instant for a time in the past.
    pub(crate) fn at(self, ms: i64) -> Instant {
        self.instant + Duration::from_millis(u64::try_from(ms.saturating_sub(self.ms)).unwrap_or(0))
    }

    /// Returns the end of a backoff.
    pub(super) fn due_after(self, delay: Duration) -> i64 {
        self.ms.saturating_add(millis(delay))
    }

    /// Like [`Now::at`], but at most a minute ahead, because the wall clock may jump forward.
    pub(super) fn wake_at(self, ms: i64) -> Instant {
        self.at(ms.min(self.ms + 60_000))
    }

    /// Converts a past instant to a wall clock time.
    pub(crate) fn ms_at(self, instant: Instant) -> i64 {
        self.ms.saturating_sub(millis(self.instant.saturating_duration_since(instant)))
    }

    /// Returns the milliseconds elapsed since the wall clock time `ms`, or 0 if `ms` is in the future.
    pub(crate) fn ms_since(self, ms: i64) -> u64 {
        u64::try_from(self.ms.saturating_sub(ms)).unwrap_or(0)
    }
}
