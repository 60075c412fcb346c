//! Tracks recent sync latencies, so that the broker can react to a slow disk. The metrics histogram cannot be used for
//! this, because its values cannot be read back.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of buckets (steps) per doubling of the duration. With 8, a reported time is at most an eighth too low.
const STEPS: usize = 8;

/// Number of doublings that the buckets cover: from 8 µs to more than an hour.
const DOUBLINGS: usize = 30;

/// Counts syncs by their duration. Clones share their counts.
#[derive(Clone)]
pub struct SyncTimes {
    /// The number of syncs in each duration bucket. `take_99th_percentile` resets the counts.
    counts: Arc<[AtomicU64; STEPS * DOUBLINGS]>,
}

impl SyncTimes {
    pub(super) fn new() -> Self {
        Self { counts: Arc::new([const { AtomicU64::new(0) }; STEPS * DOUBLINGS]) }
    }

    pub(super) fn note(&self, took: Duration) {
        self.counts[step(took)].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the 99th percentile duration of the syncs since the last call; `None` if there were none.
    #[must_use]
    pub fn take_99th_percentile(&self) -> Option<Duration> {
        let counts: Vec<u64> = self.counts.iter().map(|count| count.swap(0, Ordering::Relaxed)).collect();
        let slowest = counts.iter().sum::<u64>() / 100;
        let mut longer = 0;
        let found = counts.iter().enumerate().rev().find(|(_, count)| {
            longer += **count;
            longer > slowest
        });
        found.map(|(step, _)| shortest(step))
    }
}

/// Returns the number of the bucket that counts a duration.
fn step(took: Duration) -> usize {
    let first = STEPS as u64;
    let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(first);
    let doublings = (micros / first).ilog2() as usize;
    // The leading bits of the duration, a number in `STEPS..2 * STEPS`, select the bucket within this doubling.
    let leading = usize::try_from(micros >> doublings).unwrap_or(STEPS);
    (doublings * STEPS + leading - STEPS).min(STEPS * DOUBLINGS - 1)
}

/// Returns the shortest duration that falls into bucket number `step`.
fn shortest(step: usize) -> Duration {
    Duration::from_micros(((STEPS + step % STEPS) as u64) << (step / STEPS))
}

impl fmt::Debug for SyncTimes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SyncTimes").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_time_is_at_most_an_eighth_too_short() {
        for micros in (8..5000).chain([100_000, 500_000, 3_600_000_000]) {
            let took = Duration::from_micros(micros);
            let reported = shortest(step(took));
            assert!(
                reported <= took && took < reported + reported / 8 + Duration::from_micros(1),
                "{took:?}: {reported:?}"
            );
        }
        assert_eq!(step(Duration::ZERO), 0);
        assert_eq!(step(Duration::MAX), STEPS * DOUBLINGS - 1);
    }

    #[test]
    fn percentile_ignores_one_slow_sync_in_a_hundred_and_resets_with_each_call() {
        let times = SyncTimes::new();
        assert_eq!(times.take_99th_percentile(), None);
        let note = |count, millis| (0..count).for_each(|_| times.note(Duration::from_millis(millis)));
        note(99, 1);
        note(1, 1000);
        let reported = times.take_99th_percentile().unwrap();
        assert!(reported < Duration::from_millis(2), "{reported:?}");
        note(98, 1);
        note(2, 1000);
        let reported = times.take_99th_percentile().unwrap();
        assert!(reported > Duration::from_millis(800), "{reported:?}");
        assert_eq!(times.take_99th_percentile(), None);
    }
}
