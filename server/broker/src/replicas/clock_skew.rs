//! Detects a wrong wall clock by comparing it with the clocks of other brokers and with the monotonic clock.

use std::time::Duration;

use tokio::time::Instant;

use crate::replicas::Node;

/// Tolerated difference between clocks. Heartbeats take milliseconds, and clocks without NTP drift by seconds a day.
pub(crate) const DEVIATION_MAX_MS: u64 = 60_000;

/// If this broker's wall clock suddenly jumps forward, retention ignores the jump for this long.
const DOUBT: Duration = Duration::from_secs(10 * 60);

/// Returns how many milliseconds this broker's clock is ahead of the majority of brokers; negative if it is behind.
/// `None` if the difference is tolerable, or if too few brokers are reachable.
pub fn deviation_ms(node: &Node) -> Option<i64> {
    let brokers = node.metadata.state().borrow().brokers().len();
    deviation_of(&node.peers().clocks_ahead_ms().into_values().collect::<Vec<_>>(), brokers)
}

/// Computes [`deviation_ms`]. `others_ahead_ms` says how far each other clock is ahead; `brokers` is the cluster size.
fn deviation_of(others_ahead_ms: &[i64], brokers: usize) -> Option<i64> {
    let is_far = |ahead_ms: &&i64| ahead_ms.unsigned_abs() > DEVIATION_MAX_MS;
    let (mut ahead, mut behind): (Vec<i64>, Vec<i64>) =
        others_ahead_ms.iter().filter(is_far).partition(|ahead_ms| **ahead_ms > 0);
    let side = if ahead.len() > behind.len() { &mut ahead } else { &mut behind };
    side.sort_unstable();
    (2 * side.len() > brokers).then(|| -side[side.len() / 2])
}

/// The clock that retention uses, protected so that a wrong wall clock does not delete data early. If the wall clock
/// deviates from most brokers' clocks, the deviation is corrected. If it jumps ahead, the jump is ignored for ten
/// minutes.
#[derive(Debug, Default)]
pub(crate) struct DeletionClock {
    /// The last trusted clock reading: the wall clock time in milliseconds since the Unix epoch, and the monotonic
    /// time.
    believed: Option<(i64, Instant)>,
    /// When a forward jump of the wall clock was first seen; `None` while the wall clock agrees with the monotonic
    /// clock.
    ahead_since: Option<Instant>,
}

impl DeletionClock {
    /// Returns the time in milliseconds since the Unix epoch. `wall_ms` is the wall clock at `now`, and `deviation_ms`
    /// its deviation from most brokers' clocks, if any.
    pub(crate) fn read(&mut self, wall_ms: i64, deviation_ms: Option<i64>, now: Instant) -> i64 {
        let expected_ms = self.believed.map_or(wall_ms, |(believed_ms, at)| {
            believed_ms.saturating_add(i64::try_from((now - at).as_millis()).unwrap_or(i64::MAX))
        });
        let corrected_ms = wall_ms.saturating_sub(deviation_ms.unwrap_or(0));
        let jump_ms = u64::try_from(corrected_ms.saturating_sub(expected_ms)).unwrap_or(0);
        if jump_ms <= DEVIATION_MAX_MS {
            self.ahead_since = None;
        } else if now - *self.ahead_since.get_or_insert(now) < DOUBT {
            return expected_ms;
        }
        self.believed = Some((corrected_ms, now));
        corrected_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn clock_deviates_only_from_a_majority_that_agrees() {
        assert_eq!(deviation_of(&[HOUR_MS, HOUR_MS + 5], 3), Some(-HOUR_MS - 5), "this clock is behind");
        assert_eq!(deviation_of(&[-HOUR_MS, -HOUR_MS, 0], 4), None, "two of four");
        assert_eq!(deviation_of(&[-HOUR_MS, -HOUR_MS, -HOUR_MS, 0], 5), Some(HOUR_MS));
        assert_eq!(deviation_of(&[HOUR_MS, 3], 3), None, "the other clock is wrong");
        assert_eq!(deviation_of(&[HOUR_MS, -HOUR_MS], 3), None);
        assert_eq!(deviation_of(&[HOUR_MS], 2), None, "one against one");
        assert_eq!(deviation_of(&[HOUR_MS], 3), None, "one broker is down");
        assert_eq!(deviation_of(&[59_000, 60_000], 3), None);
        assert_eq!(deviation_of(&[], 1), None);
    }

    #[test]
    fn clock_that_jumps_ahead_is_distrusted_for_ten_minutes() {
        let (mut clock, begun) = (DeletionClock::default(), Instant::now());
        let mut read = |wall_ms, seconds| clock.read(wall_ms, None, begun + Duration::from_secs(seconds));
        assert_eq!(read(0, 0), 0);
        assert_eq!(read(30_500, 30), 30_500, "small drift is accepted");
        assert_eq!(read(HOUR_MS, 60), 60_500);
        assert_eq!(read(90_000, 90), 90_000, "the clock is correct again");
        assert_eq!(read(HOUR_MS, 120), 120_000);
        assert_eq!(read(HOUR_MS + 599_000, 719), 719_000);
        assert_eq!(read(HOUR_MS + 600_000, 720), HOUR_MS + 600_000, "ahead for ten minutes");
        assert_eq!(read(5, 721), 5, "a clock that moves back deletes nothing");
    }

    #[test]
    fn deviating_clock_is_corrected() {
        let (mut clock, begun) = (DeletionClock::default(), Instant::now());
        assert_eq!(clock.read(HOUR_MS, Some(HOUR_MS), begun), 0);
        assert_eq!(clock.read(HOUR_MS + 1_000, Some(HOUR_MS), begun + Duration::from_secs(1)), 1_000);
        assert_eq!(clock.read(2_000, None, begun + Duration::from_secs(2)), 2_000);
    }
}
