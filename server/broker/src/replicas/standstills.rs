//! Notices the periods in which the whole broker did not run, as when its process or its virtual machine was paused.
//! The monotonic clock runs on meanwhile, so timers alone take such a period for ordinary waiting.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A longer gap between two signs of life is a standstill. The comparison of clocks gives four signs a second.
const GAP_MAX: Duration = Duration::from_secs(1);

/// The standstills that are remembered for tasks that wake up rarely.
const PERIODS_MAX: usize = 16;

/// The latest standstills of this broker.
#[derive(Debug, Default)]
pub(crate) struct Standstills(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    last_running: Option<Instant>,
    /// Oldest first.
    periods: VecDeque<Range<Instant>>,
}

impl Standstills {
    /// Notes that the broker runs at `now`. The first task to run after a standstill ends it.
    pub(crate) fn note_running(&self, now: Instant) {
        let mut known = self.0.lock();
        if let Some(last) = known.last_running.filter(|last| now > *last + GAP_MAX) {
            if known.periods.len() == PERIODS_MAX {
                known.periods.pop_front();
            }
            known.periods.push_back(last..now);
        }
        known.last_running = known.last_running.max(Some(now));
    }

    /// Returns the standstills that have ended after `seen`, oldest first.
    pub(crate) fn after(&self, seen: Instant) -> Vec<Range<Instant>> {
        self.0.lock().periods.iter().filter(|period| period.end > seen).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_gap_is_a_standstill() {
        let standstills = Standstills::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for ms in [0, 1000, 500, 2000, 9000, 9250] {
            standstills.note_running(at(ms));
        }
        assert_eq!(standstills.after(start), [Range { start: at(2000), end: at(9000) }]);
        assert_eq!(standstills.after(at(9000)), []);
    }
}
