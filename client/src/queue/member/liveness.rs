//! Detects a silently broken stream by probes on the stream itself.
//!
//! HTTP/2 pings have one interval for a whole connection. Probes follow soon after a request, but are rare while the
//! member is idle, so that thousands of idle members cost a broker almost nothing.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use tokio::time::sleep;
use tonic::Status;
use tonic::body::Body;

use crate::connection::pool::KEEP_ALIVE_TIMEOUT;

/// The number of silent checks after which an idle stream is probed: about 30 s by default.
const IDLE_CHECKS: u32 = 14;

/// The traffic of a stream. Each flag is set by the side that sees the traffic, and cleared by [`Liveness::broken`].
#[derive(Debug, Default)]
pub(super) struct Liveness {
    has_sent: AtomicBool,
    has_received: AtomicBool,
}

impl Liveness {
    pub(super) fn note_request(&self) {
        self.has_sent.store(true, Ordering::Relaxed);
    }

    /// Watches the frames of a response, because a whole message can take long on a slow link.
    pub(super) fn watch(self: &Arc<Self>, body: Body) -> Body {
        Body::new(Watched { body, liveness: Arc::clone(self) })
    }

    /// Calls `probe` while the stream is silent. Resolves with the timeout of the first probe without an answer.
    pub(super) async fn broken(&self, interval: Duration, connect_timeout: Duration, probe: impl Fn()) -> Duration {
        let (mut silent_checks, mut timeout) = (0, connect_timeout.max(KEEP_ALIVE_TIMEOUT));
        loop {
            sleep(interval / 2).await;
            if !self.has_received.swap(false, Ordering::Relaxed) {
                silent_checks += 1;
                if !self.has_sent.swap(false, Ordering::Relaxed) && silent_checks < IDLE_CHECKS {
                    continue;
                }
                probe();
                sleep(timeout).await;
                if !self.has_received.swap(false, Ordering::Relaxed) {
                    return timeout;
                }
            }
            (silent_checks, timeout) = (0, KEEP_ALIVE_TIMEOUT);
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

    #[tokio::test(start_paused = true)]
    async fn an_idle_stream_is_probed_rarely_and_an_unanswered_request_soon() {
        let (liveness, probes, answers) = (Liveness::default(), Cell::new(0), Cell::new(true));
        let mut broken = pin!(liveness.broken(KEEP_ALIVE_INTERVAL, Duration::ZERO, || {
            probes.set(probes.get() + 1);
            liveness.has_received.store(answers.get(), Ordering::Relaxed);
        }));
        assert!(timeout(Duration::from_secs(100), &mut broken).await.is_err());
        assert_eq!(probes.get(), 3);
        answers.set(false);
        liveness.note_request();
        assert_eq!(timeout(Duration::from_secs(7), broken).await, Ok(KEEP_ALIVE_TIMEOUT));
    }
}
