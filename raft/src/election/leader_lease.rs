//! The leader's lease: to append, a leader needs a recent answer from a majority. Idle groups exchange no messages, so
//! the lease must be renewed before a write. On a long link, that would double the time of the write, so a group that
//! was written recently renews its lease in the background.

use std::pin::pin;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ReadPolicy};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use crate::state_machine::RaftHandle;

/// openraft's minimum and maximum election timeout, in milliseconds. The minimum is the timeout of a vote, and so limits
/// the round trip between brokers. After hearing from the leader, a replica grants no vote until the maximum has passed.
pub(crate) const ELECTION_TIMEOUT_MS: (u64, u64) = (1000, 1300);

/// The lease is renewed at this age, 400 ms before it expires and openraft starts to reject writes. A renewal costs a
/// round trip, which the writes to a partition with few records would otherwise often pay.
const FRESH: Duration = Duration::from_millis(ELECTION_TIMEOUT_MS.1 - 400);

/// The shortest pause between two renewals.
const RETRY: Duration = Duration::from_millis(600);

/// A link is long if its renewals take this long. On a shorter one, renewals in the background would cost more processor
/// time than they save waiting.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(10);

/// A link that was short counts as long after this many slow renewals in a row. Fewer may be due to the load.
const SLOW_RENEWALS_MIN: u32 = 4;

/// After a write over a long link, the lease is renewed this often, at intervals of [`RETRY`]: for about 10 s.
const BACKGROUND_RENEWALS: u32 = 16;

/// Renews the leader's lease when the last acknowledgement from a quorum is too old.
pub(crate) struct Lease {
    raft: RaftHandle,
    /// When a renewal was last attempted. While no follower is reachable, this keeps writes from each trying again.
    asked: Option<Instant>,
    forecast: Forecast,
}

/// Decides from the past whether renewals in the background will save the next write a long wait.
struct Forecast {
    /// How many more renewals must be slow until the link counts as long.
    slow_renewals_missing: u32,
    /// The time between the last two writes, if the link was long.
    last_pause: Duration,
}

impl Lease {
    pub(crate) fn new(raft: RaftHandle) -> Self {
        Self { raft, asked: None, forecast: Forecast::new() }
    }

    /// If the lease is old, asks the other replicas to confirm this leader. Returns no error: if the renewal fails, the
    /// next write is rejected.
    pub(crate) async fn renew(&mut self) {
        let acked = self.raft.data_metrics().borrow_watched().last_quorum_acked;
        let is_fresh = acked.is_some_and(|acked| acked.elapsed() < FRESH);
        if is_fresh || self.asked.is_some_and(|asked| asked.elapsed() < RETRY) {
            return;
        }
        self.confirm().await;
        self.asked = Some(Instant::now());
    }

    /// Waits for the next write. On a long link, keeps the lease fresh for a while meanwhile, if one of the broker's
    /// `places` is free.
    pub(crate) async fn keep_until<T>(&mut self, places: &Semaphore, write: impl Future<Output = T>) -> T {
        if !self.forecast.is_link_long() {
            return write.await;
        }
        let begun = Instant::now();
        let mut write = pin!(write);
        let next = tokio::select! {
            biased;
            next = &mut write => next,
            () = Box::pin(self.keep(begun, places)) => write.await,
        };
        self.forecast.last_pause = begun.elapsed();
        next
    }

    async fn keep(&mut self, begun: Instant, places: &Semaphore) {
        // A busy group needs no place.
        sleep_until(begun + RETRY).await;
        let Ok(_place) = places.try_acquire() else { return };
        for count in 1..=BACKGROUND_RENEWALS {
            sleep_until(begun + RETRY * count).await;
            if !self.forecast.is_worth_keeping() || !self.confirm().await {
                return;
            }
        }
    }

    /// Asks the other voters to confirm this leader. Returns `false` if they have not, or if there are none.
    async fn confirm(&mut self) -> bool {
        let begun = Instant::now();
        if self.raft.voter_ids().nth(1).is_none() || self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.is_err()
        {
            return false;
        }
        self.forecast.note_renewal(begun.elapsed());
        true
    }
}

impl Forecast {
    fn new() -> Self {
        Self { slow_renewals_missing: 1, last_pause: Duration::ZERO }
    }

    fn note_renewal(&mut self, took: Duration) {
        self.slow_renewals_missing =
            if took < LONG_ROUND_TRIP { SLOW_RENEWALS_MIN } else { self.slow_renewals_missing.saturating_sub(1) };
    }

    fn is_link_long(&self) -> bool {
        self.slow_renewals_missing == 0
    }

    fn is_worth_keeping(&self) -> bool {
        self.is_link_long() && self.last_pause < RETRY * BACKGROUND_RENEWALS + FRESH
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_that_becomes_long_is_noticed() {
        let mut forecast = Forecast::new();
        let verdicts = [30, 1, 30, 30, 30, 1, 30, 30, 30, 30].map(|took_ms| {
            forecast.note_renewal(Duration::from_millis(took_ms));
            forecast.is_worth_keeping()
        });
        assert_eq!(verdicts, [true, false, false, false, false, false, false, false, false, true]);
    }

    #[test]
    fn lease_is_not_kept_for_writes_that_would_come_too_late() {
        let after = |seconds| Forecast { slow_renewals_missing: 0, last_pause: Duration::from_secs(seconds) };
        assert!(after(10).is_worth_keeping());
        assert!(!after(11).is_worth_keeping());
    }
}
