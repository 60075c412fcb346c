//! Limits the rates of each user on this broker, by token buckets that hold one second.
//!
//! A debt belongs to the rate under which it arose. When that rate changes, the debt and all waits for it end.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_proto::security::{Name, Quota};
use tidelog_raft::metadata::security::Security;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::gate::Gate;
use crate::metrics::{Label, OTHER_TOPICS};

/// How much unused quota a user can save up.
const BURST: Duration = Duration::from_secs(1);

/// With this many buckets, the full ones are removed.
const BUCKETS_MAX: usize = 30_000;

/// How a call uses the broker, which decides about its quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The call counts towards the quota of requests.
    Request,
    /// The call is never throttled, because clients need it to keep their sessions alive.
    Essential,
    /// Like `Essential`, for a stream.
    Stream,
    /// The requests count towards the quota of produced bytes.
    Produce,
    /// The responses count towards the quota of fetched bytes.
    Fetch,
}

/// A rate of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rate {
    ProduceBytes,
    FetchBytes,
    Requests,
}

/// The bucket of each user and rate.
#[derive(Debug, Default)]
pub struct Buckets(Mutex<HashMap<(Name, Rate), Bucket>>);

#[derive(Clone, Copy, Debug)]
struct Bucket {
    per_second: NonZeroU64,
    spent_until: Instant,
}

/// The time that a user must wait under one rate of its quota.
pub struct Wait {
    pub duration: Duration,
    pub user: Name,
    pub rate: Rate,
    pub per_second: NonZeroU64,
    pub security: watch::Receiver<Arc<Security>>,
}

impl Rate {
    pub const fn of(self, quota: Quota) -> Option<NonZeroU64> {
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
    pub fn take(&self, user: &Name, rate: Rate, per_second: NonZeroU64, amount: u64) -> Duration {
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
    pub fn follow(&self, security: &Security) {
        self.0.lock().retain(|(user, rate), bucket| rate.of(security.quota(user)) == Some(bucket.per_second));
    }
}

impl Wait {
    /// Waits until the time has passed, or the rate has changed.
    pub async fn pass(self) {
        let Self { duration, user, rate, per_second, mut security } = self;
        let is_changed = |security: &Arc<Security>| rate.of(security.quota(&user)) != Some(per_second);
        tokio::select! {
            () = sleep(duration) => {}
            true = async { security.wait_for(is_changed).await.is_ok() } => {}
        }
    }
}

/// Takes up to `amount` from a user's quota. Returns how much was taken, and its wait, if any.
pub fn take(gate: &Gate, user: &Name, rate: Rate, amount: usize) -> (usize, Option<Wait>) {
    let Some(per_second) = rate.of(gate.security().borrow().quota(user)) else { return (amount, None) };
    // Small pieces keep a slow stream moving, so that its client does not take the broker for dead.
    let amount = amount.min(usize::try_from(per_second.get().div_ceil(8)).unwrap_or(usize::MAX));
    let duration = charge(gate, user, rate, per_second, amount);
    let wait = || Wait { duration, user: user.clone(), rate, per_second, security: gate.security().clone() };
    (amount, (!duration.is_zero()).then(wait))
}

/// Takes all of `amount` from a user's quota of `per_second`, and returns how long the user must wait.
pub fn charge(gate: &Gate, user: &Name, rate: Rate, per_second: NonZeroU64, amount: usize) -> Duration {
    let wait = gate.buckets.take(user, rate, per_second, amount as u64);
    if !wait.is_zero() {
        let is_stored = gate.security().borrow().users.contains_key(user);
        let label = Label("user", if is_stored { user.to_string() } else { OTHER_TOPICS.to_owned() });
        gate.metrics.throttled_seconds.get_or_create(&label).inc_by(wait.as_secs_f64());
    }
    wait
}

#[cfg(test)]
mod tests {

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
