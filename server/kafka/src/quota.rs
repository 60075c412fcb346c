//! Quotas of bytes, as in Kafka (KIP-219).
//!
//! A response is never delayed, because its client would give up and ask again, at the cost of more quota. It names in
//! `throttle_time_ms` how long the quota needs to pay for it, and the connection's next request waits until then. So
//! the connections of a user take turns.

use std::num::NonZeroU64;
use std::time::Duration;

use tidelog_broker::access::quota::{Rate, Wait, charge};
use tidelog_proto::security::Name;
use tokio::time::Instant;

use super::call::Call;

/// The first Produce request of a connection waits at most this long for what other connections have used.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(5);

/// It also waits until the user's debt is below this, so that new connections are no way around the quota.
const DEBT_MAX: Duration = Duration::from_secs(120);

/// The longest `throttle_time_ms` of a fetch. A client that pauses does not notice that its quota was raised.
const FETCH_THROTTLE_MAX: Duration = Duration::from_secs(5);

/// The same for Produce. It is longer, because a request that the client sends too soon may time out.
const PRODUCE_THROTTLE_MAX: Duration = Duration::from_secs(30);

/// A connection's use of one rate.
pub(crate) struct Turn {
    rate: Rate,
    /// When the connection may transfer records again; `None` before its first request under a quota.
    due: Option<Instant>,
}

impl Turn {
    pub(crate) const fn of(rate: Rate) -> Self {
        Self { rate, due: None }
    }

    fn quota<'a>(&self, call: &'a Call) -> Option<(&'a Name, NonZeroU64)> {
        let user = call.access.identity().user()?;
        Some((user, self.rate.of(call.node.plane.gate.security().borrow().quota(user))?))
    }

    /// Returns the bytes that the caller's quota allows in a second.
    pub(crate) fn bytes_per_second(&self, call: &Call) -> usize {
        self.quota(call).and_then(|(_, per_second)| per_second.get().try_into().ok()).unwrap_or(usize::MAX)
    }

    /// Returns the wait until the connection may transfer records again; `None` if it may now.
    pub(crate) fn wait(&mut self, call: &Call) -> Option<Wait> {
        let Some((user, per_second)) = self.quota(call) else {
            self.due = None;
            return None;
        };
        let (gate, rate, now) = (&call.node.plane.gate, self.rate, Instant::now());
        let debt = gate.buckets.take(user, rate, per_second, 0);
        let duration = match self.due {
            // The user's debt is less than the connection's only if the quota has changed.
            Some(due) => due.saturating_duration_since(now).min(debt),
            // A fetch that has to wait is answered without records, but a batch has no answer until it is stored.
            None if rate == Rate::FetchBytes => debt,
            None => debt.min(FIRST_WAIT_MAX).max(debt.saturating_sub(DEBT_MAX)),
        };
        self.due = Some(now + duration);
        let wait = || Wait { duration, user: user.clone(), rate, per_second, security: gate.security().clone() };
        (!duration.is_zero()).then(wait)
    }

    /// Waits until the connection's turn is at most `early` away, or the quota changes.
    pub(crate) async fn pass(&mut self, call: &Call, early: Duration) {
        if let Some(wait) = self.wait(call) {
            Wait { duration: wait.duration.saturating_sub(early), ..wait }.pass().await;
        }
    }

    /// Takes bytes from the quota, and returns the `throttle_time_ms` of their response.
    pub(crate) fn charge(&mut self, call: &Call, bytes: usize) -> i32 {
        let Some((user, per_second)) = self.quota(call) else { return 0 };
        if bytes > 0 {
            let wait = charge(&call.node.plane.gate, user, self.rate, per_second, bytes);
            self.due = Some(Instant::now() + wait);
        }
        let wait = self.due.map_or(Duration::ZERO, |due| due.saturating_duration_since(Instant::now()));
        let longest = if self.rate == Rate::FetchBytes { FETCH_THROTTLE_MAX } else { PRODUCE_THROTTLE_MAX };
        wait.min(longest).as_millis().try_into().unwrap_or(i32::MAX)
    }
}
