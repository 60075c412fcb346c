//! The periods in which the cluster could not deliver the records of a partition. They use up no time to live.
//!
//! Each replica notes them by its own monotonic clock, so a new leader knows the elections that it has seen.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use super::Now;
use crate::queues::record::millis;

/// The periods that are remembered. Beyond this number, the two nearest ones become one of their total length.
const PERIODS_MAX: usize = 16;

/// The time that one partition has lost.
#[derive(Clone, Debug, Default)]
pub(crate) struct LostTime {
    /// The periods that have ended, oldest first.
    periods: Vec<Range<Instant>>,
    /// The start of the current period, if time is being lost now.
    since: Option<Instant>,
}

impl LostTime {
    /// Notes whether time is lost from `now` on.
    pub(crate) fn note(&mut self, is_lost: bool, now: Instant) {
        if is_lost {
            self.since.get_or_insert(now);
        } else if let Some(since) = self.since.take() {
            self.periods.push(since..now);
            if self.periods.len() > PERIODS_MAX {
                self.merge_nearest();
            }
        }
    }

    pub(super) const fn is_ongoing(&self) -> bool {
        self.since.is_some()
    }

    /// Returns when `span` has passed after `from_ms`, without the lost periods that have ended.
    pub(super) fn after(&self, from_ms: i64, span: Duration, now: Now) -> i64 {
        let mut end_ms = from_ms.saturating_add(millis(span));
        for period in &self.periods {
            let start_ms = now.ms_at(period.start).max(from_ms);
            if start_ms < end_ms {
                end_ms = end_ms.saturating_add(now.ms_at(period.end).saturating_sub(start_ms).max(0));
            }
        }
        end_ms
    }

    fn merge_nearest(&mut self) {
        let gap_before = |later: &usize| self.periods[*later].start - self.periods[later - 1].end;
        let Some(later) = (1..self.periods.len()).min_by_key(gap_before) else { return };
        let earlier = self.periods.remove(later - 1);
        self.periods[later - 1].start -= earlier.end - earlier.start;
    }
}
