//! The wait between retries.

use std::time::Duration;

/// The current time and a random number, passed to the state machines to keep them deterministic. The time counts from
/// the start of the producer or consumer. The number lies in `0..1` and is used for jitter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) now: Duration,
    pub(crate) spread: f64,
}

impl Moment {
    pub(crate) fn random(now: Duration) -> Self {
        Self { now, spread: fastrand::f64() }
    }
}

/// A wait that doubles with every failure up to a maximum. It is randomised, so that clients that failed together do
/// not retry together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct Backoff {
    /// The wait after the first failure, before randomisation.
    pub initial: Duration,
    /// The longest wait, before randomisation.
    pub max: Duration,
}

impl Backoff {
    /// 100 ms up to 1 s, as in Kafka's clients.
    pub const DEFAULT: Self = Self { initial: Duration::from_millis(100), max: Duration::from_secs(1) };

    /// Returns the wait after `failures` consecutive failures (at least 1). `spread` is a random number in `0..1` that
    /// changes the wait by up to 20 % in either direction.
    #[must_use]
    pub(crate) fn delay(self, failures: u32, spread: f64) -> Duration {
        let doublings = failures.saturating_sub(1).min(DOUBLINGS_MAX);
        let exact = self.initial.saturating_mul(1 << doublings).min(self.max);
        exact.mul_f64(1.0 - SPREAD + 2.0 * SPREAD * spread.clamp(0.0, 1.0))
    }

    /// Returns the wait that a broker requested, capped at `REQUESTED_MAX`. If `requested` is `None`, returns the usual
    /// backoff after `failures` consecutive failures.
    ///
    /// A broker tells all clients to wait equally long. The random number `spread` in `0..1` adds up to 40 % to that
    /// wait, so that the clients do not retry together.
    #[must_use]
    pub(crate) fn delay_as_requested(self, requested: Option<Duration>, failures: u32, spread: f64) -> Duration {
        let spread_out =
            |requested: Duration| requested.min(REQUESTED_MAX).mul_f64(1.0 + 2.0 * SPREAD * spread.clamp(0.0, 1.0));
        requested.map_or_else(|| self.delay(failures, spread), spread_out)
    }

    /// Returns the time of the next try. Uses the wait that a broker requested, if any, and otherwise the backoff after
    /// `failures` consecutive failures.
    pub(crate) fn next_try(self, requested: Option<Duration>, failures: u32, moment: Moment) -> Duration {
        moment.now + self.delay_as_requested(requested, failures, moment.spread)
    }

    /// Returns the wait after this many consecutive failures, randomised.
    #[must_use]
    pub(crate) fn random_delay(self, failures: u32) -> Duration {
        self.delay(failures, fastrand::f64())
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The maximum jitter: a wait is lengthened or shortened by up to this fraction.
const SPREAD: f64 = 0.2;

/// The longest wait that a broker may request. The cap is needed because the broker's estimate may be wrong, or the
/// broker may stop before the wait ends.
const REQUESTED_MAX: Duration = Duration::from_secs(30);

/// Caps how often a wait is doubled, to prevent an overflow. By then, every wait has reached its maximum.
const DOUBLINGS_MAX: u32 = 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_the_maximum() {
        let waits: Vec<u128> = (1..7).map(|failures| Backoff::DEFAULT.delay(failures, 0.5).as_millis()).collect();
        assert_eq!(waits, [100, 200, 400, 800, 1000, 1000]);
        assert_eq!(Backoff::DEFAULT.delay(u32::MAX, 0.5).as_millis(), 1000);
    }

    #[test]
    fn a_broker_can_request_another_wait_up_to_a_limit() {
        let requested =
            |ms, spread| Backoff::DEFAULT.delay_as_requested(Some(Duration::from_millis(ms)), 1, spread).as_millis();
        assert_eq!((requested(7, 0.0), requested(1 << 40, 0.0)), (7, 30_000));
        assert_eq!((requested(100, 0.5), requested(100, 1.0)), (120, 140));
        assert_eq!(Backoff::DEFAULT.delay_as_requested(None, 2, 0.5).as_millis(), 200);
    }

    #[test]
    fn waits_are_randomised_by_a_fifth_in_either_direction() {
        assert_eq!(Backoff::DEFAULT.delay(1, 0.0).as_millis(), 80);
        assert_eq!(Backoff::DEFAULT.delay(1, 1.0).as_millis(), 120);
    }
}
