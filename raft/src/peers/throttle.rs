//! Limits the bandwidth for replicas that join a group, so that client traffic takes precedence.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Limits the rate of data sent to replicas that are catching up. All groups of a broker share the limit.
#[derive(Debug)]
pub(crate) struct Pace {
    /// The rate limit; `None` means unlimited.
    bytes_per_second: Option<u64>,
    /// The earliest time at which more data may be sent.
    next: Mutex<Instant>,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: Option<u64>) -> Self {
        Self { bytes_per_second, next: Mutex::new(Instant::now()) }
    }

    /// Waits until the rate limit allows sending. Concurrent callers may all proceed at once and exceed the limit.
    /// Later callers then wait longer to make up for it.
    pub(crate) async fn ready(&self) {
        let next = *self.next.lock();
        if next > Instant::now() {
            sleep_until(next).await;
        }
    }

    /// Charges `bytes` against the rate limit.
    pub(crate) fn note(&self, bytes: usize) {
        let Some(rate) = self.bytes_per_second else { return };
        #[expect(clippy::cast_precision_loss, reason = "a delay needs no more than 53 bits")]
        let taken = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
        let mut next = self.next.lock();
        *next = (*next).max(Instant::now()) + taken;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn throttle_limits_the_rate() {
        let pace = Pace::new(Some(1000));
        let begun = Instant::now();
        for _ in 0..10 {
            pace.ready().await;
            pace.note(500);
        }
        assert_eq!(begun.elapsed().as_millis(), 4500, "the first is sent at once");
        let unlimited = Pace::new(None);
        unlimited.note(usize::MAX);
        unlimited.ready().await;
        assert_eq!(begun.elapsed().as_millis(), 4500);
    }
}
