//! Limits the rates of each user on this broker, by token buckets that hold one second.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use parking_lot::Mutex;
use tidelog_proto::security::{Name, Quota};
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::body::Body;

/// How much unused quota a user can save up.
const BURST: Duration = Duration::from_secs(1);

/// With this many buckets, the full ones are removed.
const BUCKETS_MAX: usize = 30_000;

/// A rate of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Rate {
    ProduceBytes,
    FetchBytes,
    Requests,
}

/// The bucket of each user and rate, as the time until which its quota is spent.
#[derive(Debug, Default)]
pub(crate) struct Buckets(Mutex<HashMap<(Name, Rate), Instant>>);

/// A body whose bytes pass no faster than a quota allows. While it waits, HTTP/2 flow control slows down the sender.
pub(crate) struct Throttled<F> {
    body: Body,
    /// Takes some of this many bytes from the quota. Returns how many, and how long they must wait.
    take: F,
    /// What is left of the current frame.
    rest: Bytes,
    waiting: Option<(Bytes, Pin<Box<Sleep>>)>,
}

impl Rate {
    pub(crate) const fn of(self, quota: Quota) -> Option<NonZeroU64> {
        match self {
            Self::ProduceBytes => quota.produce_bytes,
            Self::FetchBytes => quota.fetch_bytes,
            Self::Requests => quota.requests,
        }
    }
}

impl Buckets {
    /// Takes `amount` from a bucket, and returns how long the caller must wait. A request that would have to wait is
    /// refused instead, so it takes nothing.
    pub(crate) fn take(&self, user: &Name, rate: Rate, per_second: NonZeroU64, amount: u64) -> Duration {
        let (now, mut buckets) = (Instant::now(), self.0.lock());
        // Times lie `BURST` later than they are meant, because the clock may not reach that far back.
        if buckets.len() >= BUCKETS_MAX {
            buckets.retain(|_, spent_until| *spent_until > now);
        }
        let spent_until = buckets.entry((user.clone(), rate)).or_insert(now);
        let next = now.max(*spent_until) + Duration::from_nanos(amount.saturating_mul(1_000_000_000) / per_second);
        let wait = next.saturating_duration_since(now + BURST);
        if rate != Rate::Requests || wait.is_zero() {
            *spent_until = next;
        }
        wait
    }
}

impl<F> Throttled<F> {
    pub(crate) const fn new(body: Body, take: F) -> Self {
        Self { body, take, rest: Bytes::new(), waiting: None }
    }
}

impl<F: FnMut(usize) -> (usize, Duration) + Unpin> http_body::Body for Throttled<F> {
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
            if wait.is_zero() {
                return Poll::Ready(Some(Ok(Frame::data(piece))));
            }
            this.waiting = Some((piece, Box::pin(sleep(wait))));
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
    use http_body_util::{BodyExt, Full};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_body_passes_unchanged_at_the_rate_of_its_quota_after_one_second_of_burst() {
        let (buckets, ana, start) = (Buckets::default(), Name::new("ana").unwrap(), Instant::now());
        let sent: Bytes = (0..=255).cycle().take(5000).collect();
        let take = |bytes: usize| {
            let bytes = bytes.min(100);
            (bytes, buckets.take(&ana, Rate::FetchBytes, NonZeroU64::new(1000).unwrap(), bytes as u64))
        };
        let received = Throttled::new(Body::new(Full::new(sent.clone())), take).collect().await.unwrap();
        assert_eq!((received.to_bytes(), start.elapsed().as_secs()), (sent, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_request_costs_nothing_and_users_do_not_share_a_bucket() {
        let buckets = Buckets::default();
        let wait =
            |user| buckets.take(&Name::new(user).unwrap(), Rate::Requests, NonZeroU64::new(2).unwrap(), 1).as_millis();
        assert_eq!(["ana", "ana", "ana", "ana", "bob"].map(wait), [0, 0, 500, 500, 0]);
    }
}
