//! Limits the rate of records.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::queue::error::QueueError;

/// The longest interval between two records.
const INTERVAL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The delay that a limiter catches up on. Timers fire up to 2 ms late, which would otherwise cap the rate.
const CATCH_UP_MAX: Duration = Duration::from_millis(10);

/// The time whose records are changed in one call.
const STEP: Duration = Duration::from_millis(50);

/// Limits an operation on many records. The default has no limits.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Pace {
    /// The maximum number of records per second.
    pub rate: Option<f64>,
    /// Whether the records are only counted.
    pub dry_run: bool,
    /// The maximum number of records.
    pub limit: Option<u64>,
}

/// Spreads records evenly over time. An idle period allows no burst.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// Zero without a limit.
    interval: Duration,
    next: Instant,
}

impl RateLimiter {
    pub(crate) fn new(rate: Option<f64>) -> Result<Self, QueueError> {
        let interval = Duration::try_from_secs_f64(rate.map_or(0.0, f64::recip)).ok();
        let interval = interval.filter(|interval| *interval <= INTERVAL_MAX).ok_or(QueueError::InvalidRate)?;
        Ok(Self { interval, next: Instant::now() })
    }

    /// Returns how many records may pass together.
    pub(crate) fn step_records(&self) -> usize {
        usize::try_from(STEP.as_nanos() / self.interval.as_nanos().max(1)).unwrap_or(usize::MAX).max(1)
    }

    /// Waits until more records may pass. Cancel-safe.
    pub(crate) async fn ready(&self) {
        if !self.interval.is_zero() && Instant::now() < self.next {
            sleep_until(self.next).await;
        }
    }

    /// Counts records that have passed.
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
