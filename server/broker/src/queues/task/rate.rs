//! The rate limit of a queue: a token bucket.

use std::time::Duration;

use tokio::time::Instant;

/// The bucket's capacity is one token plus the tokens that accrue in this time. The extra tokens keep the rate up when
/// timers fire late.
const BURST: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct RateLimit {
    /// Deliveries per second; `None`: no limit.
    rate: Option<f64>,
    tokens: f64,
    filled: Instant,
}

impl RateLimit {
    pub(super) fn new(now: Instant) -> Self {
        Self { rate: None, tokens: 1.0, filled: now }
    }

    /// Adds the tokens that have accrued since the last call.
    pub(super) fn fill(&mut self, rate: Option<f64>, now: Instant) {
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.filled, now));
        self.tokens =
            rate.map_or(1.0, |rate| (self.tokens + rate * elapsed.as_secs_f64()).min(1.0 + rate * BURST.as_secs_f64()));
        self.rate = rate;
    }

    pub(super) fn allows(&self) -> bool {
        self.rate.is_none() || self.tokens >= 1.0
    }

    pub(super) fn take(&mut self) {
        self.tokens -= 1.0;
    }

    /// Returns when the next delivery is allowed, if that is in the future.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let wait = Duration::try_from_secs_f64((1.0 - self.tokens) / self.rate.filter(|_| !self.allows())?).ok()?;
        self.filled.checked_add(wait.max(Duration::from_millis(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deliveries_keep_to_the_rate_even_after_an_idle_hour() {
        for rate in [0.5, 50.0, 20_000.0] {
            let mut limit = RateLimit::new(Instant::now());
            let start = Instant::now() + Duration::from_secs(3600);
            let mut now = start;
            let mut count = 0.0_f64;
            while now < start + Duration::from_secs(10) {
                limit.fill(Some(rate), now);
                while limit.allows() {
                    limit.take();
                    count += 1.0;
                }
                now = limit.next_due().unwrap();
            }
            assert!((count - 10.0 * rate).abs() <= 1.0 + rate / 40.0, "{count} at {rate}");
        }
    }
}
