//! Limits the rates of each user on this broker, by token buckets that hold one second.
//!
//! A debt belongs to the rate under which it arose. When that rate changes, the debt and all waits for it end.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::Frame;
use parking_lot::Mutex;
use tidelog_proto::security::{Name, Quota};
use tidelog_raft::metadata::security::Security;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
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

/// The bucket of each user and rate.
#[derive(Debug, Default)]
pub(crate) struct Buckets(Mutex<HashMap<(Name, Rate), Bucket>>);

#[derive(Clone, Copy, Debug)]
struct Bucket {
    per_second: NonZeroU64,
    spent_until: Instant,
}

/// The time that a user must wait under one rate of its quota.
pub(crate) struct Wait {
    pub(crate) duration: Duration,
    pub(crate) user: Name,
    pub(crate) rate: Rate,
    pub(crate) per_second: NonZeroU64,
    pub(crate) security: watch::Receiver<Arc<Security>>,
}

/// A body whose bytes pass no faster than a quota allows. While it waits, HTTP/2 flow control slows down the sender.
pub(crate) struct Throttled<F> {
    body: Body,
    /// Takes some of this many bytes from the quota. Returns how many, and their wait, if any.
    take: F,
    /// What is left of the current frame.
    rest: Bytes,
    waiting: Option<(Bytes, BoxFuture<'static, ()>)>,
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
            buckets.retain(|_, bucket| bucket.spent_until > now);
        }
        let full = Bucket { per_second, spent_until: now };
        let bucket = buckets.entry((user.clone(), rate)).or_insert(full);
        if bucket.per_second != per_second {
            *bucket = full;
        }
        let next =
            now.max(bucket.spent_until) + Duration::from_nanos(amount.saturating_mul(1_000_000_000) / per_second);
        let wait = next.saturating_duration_since(now + BURST);
        if rate != Rate::Requests || wait.is_zero() {
            bucket.spent_until = next;
        }
        wait
    }

    /// Removes the buckets whose rate has changed, so that a debt does not return with an earlier quota.
    pub(crate) fn follow(&self, security: &Security) {
        self.0.lock().retain(|(user, rate), bucket| rate.of(security.quota(user)) == Some(bucket.per_second));
    }
}

impl Wait {
    /// Waits until the time has passed, or the rate has changed.
    pub(crate) async fn pass(self) {
        let Self { duration, user, rate, per_second, mut security } = self;
        let is_changed = |security: &Arc<Security>| rate.of(security.quota(&user)) != Some(per_second);
        tokio::select! {
            () = sleep(duration) => {}
            true = async { security.wait_for(is_changed).await.is_ok() } => {}
        }
    }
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
    use http_body_util::{BodyExt, Full};

    use super::*;

    fn limited_to(per_second: u64) -> Arc<Security> {
        let mut security = Security::default();
        security.default_quota = Some(Quota { fetch_bytes: NonZeroU64::new(per_second), ..Quota::default() });
        Arc::new(security)
    }

    fn take(buckets: &Buckets, security: &watch::Receiver<Arc<Security>>, bytes: usize) -> Wait {
        let (user, rate) = (Name::new("ana").unwrap(), Rate::FetchBytes);
        let per_second = rate.of(security.borrow().quota(&user)).unwrap();
        let duration = buckets.take(&user, rate, per_second, bytes as u64);
        Wait { duration, user, rate, per_second, security: security.clone() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_passes_unchanged_at_the_rate_of_its_quota_after_one_second_of_burst() {
        let (buckets, (_, security), start) = (Buckets::default(), watch::channel(limited_to(1000)), Instant::now());
        let sent: Bytes = (0..=255).cycle().take(5000).collect();
        let take = |bytes: usize| (bytes.min(100), Some(take(&buckets, &security, bytes.min(100))));
        let received = Throttled::new(Body::new(Full::new(sent.clone())), take).collect().await.unwrap();
        assert_eq!((received.to_bytes(), start.elapsed().as_secs()), (sent, 4));
    }

    /// A debt outlasted its quota, so an operator could not release a user.
    #[tokio::test(start_paused = true)]
    async fn only_a_change_of_the_rate_ends_its_debt_and_its_waits() {
        let (buckets, (settings, security)) = (Buckets::default(), watch::channel(limited_to(1000)));
        let start = Instant::now();
        let change = async {
            for per_second in [1000, 2000] {
                sleep(Duration::from_secs(5)).await;
                settings.send_replace(limited_to(per_second));
            }
        };
        tokio::join!(take(&buckets, &security, 900_000).pass(), change);
        assert_eq!(start.elapsed().as_secs(), 10);
        assert_eq!(take(&buckets, &security, 8000).duration.as_secs(), 3);
        for (per_second, debt) in [(2000, 3), (0, 0)] {
            buckets.follow(&limited_to(per_second));
            assert_eq!(take(&buckets, &security, 0).duration.as_secs(), debt);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_request_costs_nothing_and_users_do_not_share_a_bucket() {
        let buckets = Buckets::default();
        let wait =
            |user| buckets.take(&Name::new(user).unwrap(), Rate::Requests, NonZeroU64::new(2).unwrap(), 1).as_millis();
        assert_eq!(["ana", "ana", "ana", "ana", "bob"].map(wait), [0, 0, 500, 500, 0]);
    }
}
