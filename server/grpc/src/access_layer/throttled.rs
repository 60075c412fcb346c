//! Slows down the body of a call to the rate of a quota.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::Frame;
use tidelog_broker::access::quota::Wait;
use tonic::Status;
use tonic::body::Body;

/// A body whose bytes pass no faster than a quota allows. While it waits, HTTP/2 flow control slows down the sender.
pub(crate) struct Throttled<F> {
    body: Body,
    /// Takes some of this many bytes from the quota. Returns how many, and their wait, if any.
    take: F,
    /// What is left of the current frame.
    rest: Bytes,
    waiting: Option<(Bytes, BoxFuture<'static, ()>)>,
}

impl<F> Throttled<F> {
    pub(crate) const fn new(body: Body, take: F) -> Self {
        Self { body, take, rest: Bytes::new(), waiting: None }
    }
}

impl<F: FnMut(usize) -> (usize, Option<Wait>) + Unpin> http_body::Body for Throttled<F> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.waiting.is_none() {
            if this.rest.is_empty() {
                match ready!(Pin::new(&mut this.body).poll_frame(context)).map(|frame| frame.map(Frame::into_data)) {
                    Some(Ok(Ok(bytes))) => this.rest = bytes,
                    Some(Ok(Err(trailers))) => return Poll::Ready(Some(Ok(trailers))),
                    Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                    None => return Poll::Ready(None),
                }
            }
            let (count, wait) = (this.take)(this.rest.len());
            let piece =
                if count == this.rest.len() { std::mem::take(&mut this.rest) } else { this.rest.split_to(count) };
            let Some(wait) = wait else { return Poll::Ready(Some(Ok(Frame::data(piece)))) };
            this.waiting = Some((piece, Box::pin(wait.pass())));
        }
        if let Some((_, wait)) = &mut this.waiting {
            ready!(wait.as_mut().poll(context));
        }
        Poll::Ready(this.waiting.take().map(|(piece, _)| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.waiting.is_none() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;
    use std::sync::Arc;

    use http_body_util::{BodyExt, Full};
    use tidelog_broker::access::quota::{Buckets, Rate};
    use tidelog_proto::security::{Name, Quota};
    use tidelog_raft::metadata::security::Security;
    use tokio::sync::watch;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_body_passes_unchanged_at_the_rate_of_its_quota_after_one_second_of_burst() {
        let mut limited = Security::default();
        limited.default_quota = Some(Quota { fetch_bytes: NonZeroU64::new(1000), ..Quota::default() });
        let (buckets, (_, security), start) = (Buckets::default(), watch::channel(Arc::new(limited)), Instant::now());
        let (user, rate, per_second) = (Name::new("ana").unwrap(), Rate::FetchBytes, NonZeroU64::new(1000).unwrap());
        let sent: Bytes = (0..=255).cycle().take(5000).collect();
        let take = |bytes: usize| {
            let duration = buckets.take(&user, rate, per_second, bytes.min(100) as u64);
            (bytes.min(100), Some(Wait { duration, user: user.clone(), rate, per_second, security: security.clone() }))
        };
        let received = Throttled::new(Body::new(Full::new(sent.clone())), take).collect().await.unwrap();
        assert_eq!((received.to_bytes(), start.elapsed().as_secs()), (sent, 4));
    }
}
