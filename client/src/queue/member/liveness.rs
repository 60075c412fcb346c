//! Sends probe requests on a queue consumer's stream, to detect whether the stream has silently broken.
//!
//! HTTP/2 pings are not used, because their interval is fixed for the whole connection. The probe interval adapts: it
//! is short after an unanswered request, and long while the consumer is idle. Thousands of idle consumers therefore
//! cost a broker almost nothing.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;

use crate::connection::pool::KEEP_ALIVE_TIMEOUT;

/// An idle stream is probed at the first check after this many keep-alive intervals of silence: by default, after 28 to
/// 30 s. A broker pings a connection after 30 s of silence, so the probe saves the broker that ping.
const IDLE_INTERVALS: u32 = 7;

/// A stream counts as idle after this many consecutive checks have found no traffic.
const CHECKS_UNTIL_IDLE: u32 = 3;

/// Tracks whether a stream has recently sent or received anything. [`Liveness::broken`] periodically reads and clears
/// the flags.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    has_sent: AtomicBool,
    has_received: AtomicBool,
}

impl Liveness {
    pub(super) fn note_request(&self) {
        self.has_sent.store(true, Ordering::Relaxed);
    }

    /// Wraps a response body so that every received frame counts as a sign of life. Waiting for a whole message could
    /// take too long on a slow link.
    pub(super) fn watch(self: &Arc<Self>, body: Body) -> Body {
        Body::new(Watched { body, liveness: Arc::clone(self) })
    }

    /// Waits until the stream is found to be broken. Calls `probe` when the stream has been silent for too long. If no
    /// answer arrives in time, returns how long it waited for the answer. Calls `idle` whenever the stream becomes
    /// idle.
    pub(super) async fn broken(
        &self,
        interval: Duration,
        connect_timeout: Duration,
        probe: impl Fn(),
        idle: impl Fn(),
    ) -> Duration {
        let mut silent_checks = 0;
        let mut timeout = connect_timeout.max(KEEP_ALIVE_TIMEOUT);
        let mut silent_since = Instant::now();
        loop {
            let previous_check = Instant::now();
            sleep(interval / 2).await;
            if self.has_received.swap(false, Ordering::Relaxed) {
                silent_since = previous_check;
            } else {
                silent_checks += 1;
                if silent_checks == CHECKS_UNTIL_IDLE {
                    idle();
                }
                let is_due = silent_since.elapsed() >= interval.saturating_mul(IDLE_INTERVALS);
                if !self.has_sent.swap(false, Ordering::Relaxed) && !is_due {
                    continue;
                }
                probe();
                silent_since = Instant::now();
                sleep(timeout).await;
                if !self.has_received.swap(false, Ordering::Relaxed) {
                    return timeout;
                }
            }
            silent_checks = 0;
            timeout = KEEP_ALIVE_TIMEOUT;
        }
    }
}

struct Watched {
    body: Body,
    liveness: Arc<Liveness>,
}

impl http_body::Body for Watched {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.liveness.has_received.store(true, Ordering::Relaxed);
        Poll::Ready(frame)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use tokio::time::timeout;

    use super::*;
    use crate::connection::pool::KEEP_ALIVE_INTERVAL;

    /// With a longer interval, a broker would ping each idle member and then answer its probe as well.
    #[tokio::test(start_paused = true)]
    async fn an_idle_stream_is_probed_before_the_broker_would_ping() {
        for (has_received, connect_timeout) in [(true, 0), (false, 5), (false, 10)] {
            let (liveness, last) = (Liveness::default(), Cell::new(Instant::now()));
            liveness.note_request();
            liveness.has_received.store(has_received, Ordering::Relaxed);
            let probe = || {
                assert!(last.replace(Instant::now()).elapsed() < Duration::from_secs(30));
                liveness.has_received.store(true, Ordering::Relaxed);
            };
            let broken = liveness.broken(KEEP_ALIVE_INTERVAL, Duration::from_secs(connect_timeout), probe, || ());
            assert!(timeout(Duration::from_secs(100), broken).await.is_err());
            assert!(last.get().elapsed() < Duration::from_secs(30));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_stream_is_probed_rarely_and_an_unanswered_request_soon() {
        let (liveness, probes, answers) = (Liveness::default(), Cell::new(0), Cell::new(true));
        let idle = Cell::new(0);
        let mut broken = pin!(liveness.broken(
            KEEP_ALIVE_INTERVAL,
            Duration::ZERO,
            || {
                probes.set(probes.get() + 1);
                liveness.has_received.store(answers.get(), Ordering::Relaxed);
            },
            || idle.set(idle.get() + 1)
        ));
        assert!(timeout(Duration::from_secs(100), &mut broken).await.is_err());
        assert_eq!((probes.get(), idle.get()), (3, 4));
        answers.set(false);
        liveness.note_request();
        assert_eq!(timeout(Duration::from_secs(7), broken).await, Ok(KEEP_ALIVE_TIMEOUT));
    }
}
