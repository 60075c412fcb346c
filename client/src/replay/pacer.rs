//! Computes when each record of a replay is due.

use std::time::Duration;

use tokio::time::Instant;

use super::error::ReplayError;

/// How far a rate limit lets the replay catch up. Without a bound, a replay that has waited for a leader would then
/// exceed the limit for as long as it takes to make up the time.
const CATCH_UP_MAX_SECONDS: f64 = 1.0;

/// A record that is due sooner than this is returned at once, because timers are not more precise.
const WAIT_MIN_SECONDS: f64 = 0.001;

/// Longer waits are cut to this, because adding them to an instant could overflow.
const WAIT_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The limits on the speed of a replay. `None` is no limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PaceSettings {
    pub(super) speed: Option<f64>,
    /// Caps the waits that `speed` causes, but not those that the rates cause.
    pub(super) wait_max: Option<Duration>,
    pub(super) records_per_second: Option<f64>,
    pub(super) bytes_per_second: Option<u64>,
}

/// Computes the due time of each record in turn. Times are in seconds since the first record.
#[derive(Debug)]
pub(super) struct Pacer {
    settings: PaceSettings,
    first: Option<First>,
    /// When the last record was due.
    last_due: f64,
    /// The total time by which `wait_max` has shortened the waits.
    shortened_by: f64,
    /// When the rates allow the next record.
    allowed_at: f64,
}

#[derive(Clone, Copy, Debug)]
struct First {
    at: Instant,
    timestamp_ms: i64,
}

impl Pacer {
    pub(super) fn new(settings: PaceSettings) -> Result<Self, ReplayError> {
        for (name, value) in [
            ("speed", settings.speed),
            ("records_per_second", settings.records_per_second),
            ("bytes_per_second", settings.bytes_per_second.map(|bytes| bytes as f64)),
        ] {
            if value.is_some_and(|value| value.is_nan() || value <= 0.0) {
                return Err(ReplayError::Pace { name });
            }
        }
        Ok(Self { settings, first: None, last_due: 0.0, shortened_by: 0.0, allowed_at: 0.0 })
    }

    /// Counts the next record, and returns when it is due; `None` if it is due now.
    pub(super) fn due(&mut self, timestamp_ms: i64, bytes: u64) -> Option<Instant> {
        let PaceSettings { speed, records_per_second, bytes_per_second, .. } = self.settings;
        if speed.is_none() && records_per_second.is_none() && bytes_per_second.is_none() {
            return None;
        }
        let now = Instant::now();
        let first = *self.first.get_or_insert(First { at: now, timestamp_ms });
        let elapsed = (now - first.at).as_secs_f64();

        let due = self.by_timestamp(timestamp_ms.saturating_sub(first.timestamp_ms)).max(self.allowed_at);
        self.last_due = self.last_due.max(due);
        let for_record = records_per_second.map_or(0.0, |rate| 1.0 / rate);
        let for_bytes = bytes_per_second.map_or(0.0, |rate| bytes as f64 / rate as f64);
        self.allowed_at = self.allowed_at.max(due.max(elapsed) - CATCH_UP_MAX_SECONDS) + for_record.max(for_bytes);

        let since_first = Duration::try_from_secs_f64(due).map_or(WAIT_MAX, |due| due.min(WAIT_MAX));
        (due - elapsed >= WAIT_MIN_SECONDS).then(|| first.at + since_first)
    }

    /// Returns when `speed` allows a record. A timestamp before that of the first record causes no wait.
    fn by_timestamp(&mut self, since_first_ms: i64) -> f64 {
        let Some(speed) = self.settings.speed else { return 0.0 };
        let due = since_first_ms as f64 / 1000.0 / speed - self.shortened_by;
        let latest = self.settings.wait_max.map_or(due, |wait_max| self.last_due + wait_max.as_secs_f64());
        self.shortened_by += (due - latest).max(0.0);
        due.min(latest)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep_until};

    use super::*;

    /// Returns when each record is due, in milliseconds. The records are timestamps with sizes.
    fn due_ms(settings: PaceSettings, records: &[(i64, u64)]) -> Vec<u128> {
        let start = Instant::now();
        let mut pacer = Pacer::new(settings).unwrap();
        let due = records.iter().map(|(timestamp_ms, bytes)| pacer.due(*timestamp_ms, *bytes).unwrap_or(start));
        due.map(|due| ((due - start).as_micros() + 500) / 1000).collect()
    }

    fn speed(factor: f64) -> PaceSettings {
        PaceSettings { speed: Some(factor), ..PaceSettings::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn records_keep_their_distance_in_time() {
        assert_eq!(due_ms(speed(10.0), &[(5000, 1), (5100, 1), (4000, 1), (15_000, 1)]), [0, 10, 0, 1000]);
        assert_eq!(due_ms(speed(0.5), &[(0, 1), (100, 1)]), [0, 200]);
        assert_eq!(due_ms(PaceSettings::default(), &[(0, 1), (i64::MAX, 1), (i64::MIN, 1)]), [0; 3]);
        assert_eq!(due_ms(speed(1e-300), &[(i64::MIN, 1), (i64::MAX, 1)]), [0, WAIT_MAX.as_millis()]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_slowest_limit_counts() {
        let settings = PaceSettings { bytes_per_second: Some(1000), records_per_second: Some(10.0), ..speed(1.0) };
        assert_eq!(due_ms(settings, &[(0, 500), (100, 1), (100, 1), (900, 1)]), [0, 500, 600, 900]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_shortened_wait_does_not_change_later_waits() {
        let settings = PaceSettings { wait_max: Some(Duration::from_secs(2)), ..speed(1.0) };
        let records = [0, 1000, 1_000_000_000, 1_000_000_500, 2_000_000_000].map(|timestamp_ms| (timestamp_ms, 1));
        assert_eq!(due_ms(settings, &records), [0, 1000, 3000, 3500, 5500]);
    }

    #[tokio::test(start_paused = true)]
    async fn after_an_outage_a_rate_is_exceeded_by_at_most_one_second_of_records() {
        let settings = PaceSettings { records_per_second: Some(100.0), ..PaceSettings::default() };
        let mut pacer = Pacer::new(settings).unwrap();
        pacer.due(0, 1);
        advance(Duration::from_secs(60)).await;
        let start = Instant::now();
        for _ in 0..1150 {
            if let Some(due) = pacer.due(0, 1) {
                sleep_until(due).await;
            }
        }
        assert_eq!(start.elapsed().as_secs(), 10);
    }

    #[test]
    fn a_pace_that_never_advances_is_refused() {
        for factor in [0.0, -1.0, f64::NAN] {
            assert_eq!(Pacer::new(speed(factor)).unwrap_err(), ReplayError::Pace { name: "speed" });
        }
        assert!(Pacer::new(PaceSettings { bytes_per_second: Some(0), ..PaceSettings::default() }).is_err());
    }
}
