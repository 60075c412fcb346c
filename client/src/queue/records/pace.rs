//! Limits how many records are processed per second.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::queue::error::QueueError;

/// The longest allowed interval between two records. Slower rates are rejected as invalid.
const INTERVAL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// How much lost time the rate limiter makes up for. Timers fire up to 2 ms late, so high rates could not be reached
/// without catching up.
const CATCH_UP_MAX: Duration = Duration::from_millis(10);

/// Determines the chunk size: each call to a broker changes as many records as the rate allows in this period.
const STEP: Duration = Duration::from_millis(50);

/// The limits for a bulk operation on records. By default there are none.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct Pace {
    /// The maximum number of records per second.
    pub rate: Option<f64>,
    /// If set, the operation only counts the selected records and changes nothing.
    pub dry_run: bool,
    /// The maximum number of records.
    pub limit: Option<u64>,
}

/// A rate limiter that spaces records evenly over time. It does not save up idle time for a later burst.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// The time between two records; zero if the rate is unlimited.
    interval: Duration,
    next: Instant,
}

impl RateLimiter {
    pub(crate) fn new(rate: Option<f64>) -> Result<Self, QueueError> {
        let interval = Duration::try_from_secs_f64(rate.map_or(0.0, f64::recip)).ok();
        let interval = interval.filter(|interval| *interval <= INTERVAL_MAX).ok_or(QueueError::InvalidRate)?;
        Ok(Self { interval, next: Instant::now() })
    }

    /// Returns how many records to process in one call: as many as the rate allows in `STEP`, and at least one.
    pub(crate) fn step_records(&self) -> usize {
        usize::try_from(STEP.as_nanos() / self.interval.as_nanos().max(1)).unwrap_or(usize::MAX).max(1)
    }

    /// Waits until more records may pass. Cancel-safe.
    pub(crate) async fn ready(&self) {
        if !self.interval.is_zero() && Instant::now() < self.next {
            sleep_until(self.next).await;
        }
    }

    /// Charges `records` against the rate limit, which postpones the time at which `ready` returns.
    pub(crate) fn count(&mut self, records: usize) {
        if !self.interval.is_zero() {
            let idle = self.next.elapsed().saturating_sub(CATCH_UP_MAX);
            self.next += idle + self.interval * u32::try_from(records).unwrap_or(u32::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_rate_holds_after_an_idle_period_and_above_the_timer_resolution() {
        for rate in [2_u32, 10_000] {
            let mut limiter = RateLimiter::new(Some(rate.into())).unwrap();
            tokio::time::advance(Duration::from_secs(60)).await;
            let started = Instant::now();
            for _ in 0..=rate {
                limiter.ready().await;
                limiter.count(1);
            }
            assert!((990..=1001).contains(&started.elapsed().as_millis()), "{rate}: {:?}", started.elapsed());
        }
    }

    #[test]
    fn invalid_rates_are_refused() {
        for rate in [0.0, -1.0, f64::NAN, 1e-300] {
            assert_eq!(RateLimiter::new(Some(rate)).unwrap_err(), QueueError::InvalidRate, "{rate}");
        }
    }
}
