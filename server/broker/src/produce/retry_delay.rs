//! Delays the error that asks an unknown producer to retry.
//!
//! The partition assumes that the retry is the producer's oldest batch. But librdkafka has a thread for each broker,
//! and the thread of the former leader may still hold an older batch. The delay gives that thread time to queue its
//! batch again.

use std::time::Duration;

use tokio::time::Instant;

const DELAY: Duration = Duration::from_millis(500);

/// A stream delays at most one error in this interval. Otherwise a producer that many partitions have forgotten would
/// wait once for each of them.
const INTERVAL: Duration = Duration::from_secs(5);

/// The delays of one stream.
#[derive(Debug, Default)]
pub(super) struct RetryDelay {
    last_start: Option<Instant>,
}

impl RetryDelay {
    /// Starts a delay and returns its end; `None` if the stream has just had one. A delay takes at most half of the
    /// time until the batch's deadline.
    pub(super) fn start(&mut self, now: Instant, deadline: Instant) -> Option<Instant> {
        if self.last_start.is_some_and(|last| now < last + INTERVAL) {
            return None;
        }
        self.last_start = Some(now);
        Some(now + DELAY.min(deadline.saturating_duration_since(now) / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_waits_once_per_interval_and_within_the_deadline() {
        let mut delay = RetryDelay::default();
        let now = Instant::now();
        let later = now + INTERVAL;
        assert_eq!(delay.start(now, later), Some(now + DELAY));
        assert_eq!(delay.start(now + DELAY, later), None);
        assert_eq!(delay.start(later, later + DELAY), Some(later + DELAY / 2));
    }
}
