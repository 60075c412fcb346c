//! The leader's lease: to append, a leader needs a recent answer from a majority. Idle groups exchange no messages, so
//! the lease must be renewed before a write. On a long link, that would double the time of the write, so a group that
//! was written recently renews its lease in the background.

use std::pin::pin;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ReadPolicy};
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

/// A link is long if even the quickest renewal has taken this long. On a shorter one, renewals in the background would cost
/// more processor time than they save waiting.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(10);

/// After a write over a long link, the lease is renewed this often, at intervals of [`RETRY`]: for about 10 s.
const BACKGROUND_RENEWALS: u32 = 16;

/// Renews the leader's lease when the last acknowledgement from a quorum is too old.
pub(crate) struct Lease {
    raft: RaftHandle,
    /// When a renewal was last attempted. While no follower is reachable, this keeps writes from each trying again.
    asked: Option<Instant>,
    /// The time of the quickest renewal. Unlike a recent one, it does not grow with the load.
    round_trip: Option<Duration>,
}

impl Lease {
    pub(crate) fn new(raft: RaftHandle) -> Self {
        Self { raft, asked: None, round_trip: None }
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

    /// Waits for the next write. On a long link, keeps the lease fresh for a while meanwhile.
    pub(crate) async fn keep_until<T>(&mut self, write: impl Future<Output = T>) -> T {
        let mut write = pin!(write);
        if self.is_link_long() {
            tokio::select! {
                biased;
                write = &mut write => return write,
                () = Box::pin(self.keep()) => {}
            }
        }
        write.await
    }

    async fn keep(&mut self) {
        let begun = Instant::now();
        for count in 1..=BACKGROUND_RENEWALS {
            sleep_until(begun + RETRY * count).await;
            if !self.confirm().await || !self.is_link_long() {
                return;
            }
        }
    }

    fn is_link_long(&self) -> bool {
        self.round_trip.is_some_and(|round_trip| round_trip >= LONG_ROUND_TRIP)
    }

    /// Asks the other voters to confirm this leader. Returns `false` if they have not, or if there are none.
    async fn confirm(&mut self) -> bool {
        let begun = Instant::now();
        if self.raft.voter_ids().nth(1).is_none() || self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.is_err()
        {
            return false;
        }
        let took = begun.elapsed();
        self.round_trip = Some(self.round_trip.map_or(took, |quickest| quickest.min(took)));
        true
    }
}
