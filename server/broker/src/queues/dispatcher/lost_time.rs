//! The periods in which the cluster could not deliver the records of a partition. They use up no time to live.
//!
//! Each replica notes them by its own monotonic clock, so a new leader knows the elections that it has seen.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use super::now::Now;

/// The periods that are remembered. Beyond this number, the two nearest ones become one of their total length.
const PERIODS_MAX: usize = 16;

/// Takeovers by one broker form a series while they are at most this far apart.
const SERIES_GAP_MAX: Duration = Duration::from_secs(15);

/// From this many takeovers in a series, the leadership is unstable.
const UNSTABLE_TAKEOVERS: u32 = 3;

/// The time that one partition has lost.
#[derive(Clone, Debug, Default)]
pub(crate) struct LostTime {
    /// The periods that have ended, oldest first.
    periods: Vec<Range<Instant>>,
    /// The start of the current period, if time is being lost now.
    since: Option<Instant>,
    last_takeover: Option<Instant>,
    /// The length of the series that ends with `last_takeover`.
    takeovers: u32,
    /// Whether a member has asked for records since `last_takeover`.
    has_had_demand: bool,
}

impl LostTime {
    /// Notes whether time is lost from `now` on.
    pub(crate) fn note(&mut self, is_lost: bool, now: Instant) {
        if is_lost {
            self.since.get_or_insert(now);
        } else if let Some(since) = self.since.take() {
            self.insert(since..now);
        }
    }

    /// Adds a period that is noticed only afterwards. It may overlap known ones.
    pub(crate) fn add(&mut self, mut period: Range<Instant>) {
        self.periods.retain(|known| {
            let overlaps = known.start <= period.end && period.start <= known.end;
            if overlaps {
                period = period.start.min(known.start)..period.end.max(known.end);
            }
            !overlaps
        });
        match self.since.filter(|since| *since <= period.end) {
            Some(since) => self.since = Some(since.min(period.start)),
            None => self.insert(period),
        }
    }

    fn insert(&mut self, period: Range<Instant>) {
        self.periods.insert(self.periods.partition_point(|known| known.start <= period.start), period);
        if self.periods.len() > PERIODS_MAX {
            self.merge_nearest();
        }
    }

    /// Notes that this broker succeeds another leader. Returns when it has noticed the outage.
    pub(super) fn note_takeover(&mut self, now: Instant) -> Instant {
        let is_series = self.last_takeover.replace(now).is_some_and(|last| now <= last + SERIES_GAP_MAX);
        self.takeovers = if is_series { self.takeovers.saturating_add(1) } else { 1 };
        *self.since.get_or_insert(now)
    }

    pub(super) const fn note_demand(&mut self, is_wanted: bool) {
        self.has_had_demand |= is_wanted;
    }

    /// Returns whether a member has asked for records since the last call.
    pub(super) fn take_demand(&mut self) -> bool {
        std::mem::take(&mut self.has_had_demand)
    }

    /// Checks whether leaders change so often that their full waits would follow each other without a break.
    pub(super) fn is_unstable(&self, now: Instant) -> bool {
        self.takeovers >= UNSTABLE_TAKEOVERS && self.last_takeover.is_some_and(|last| now <= last + SERIES_GAP_MAX)
    }

    pub(super) const fn is_ongoing(&self) -> bool {
        self.since.is_some()
    }

    /// Returns the periods that have ended after `from_ms`, by the cluster's time.
    pub(super) fn ending_after(&self, from_ms: i64, now: Now) -> impl Iterator<Item = Range<i64>> {
        let periods = self.periods.iter().map(move |period| now.ms_at(period.start)..now.ms_at(period.end));
        periods.filter(move |period| period.end > from_ms)
    }

    fn merge_nearest(&mut self) {
        let gap_before = |later: &usize| self.periods[*later].start - self.periods[later - 1].end;
        let Some(later) = (1..self.periods.len()).min_by_key(gap_before) else { return };
        let earlier = self.periods.remove(later - 1);
        self.periods[later - 1].start -= earlier.end - earlier.start;
    }
}
