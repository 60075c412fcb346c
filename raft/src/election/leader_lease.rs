//! The leader's lease: to append, a leader needs a recent answer from a majority. Idle groups exchange no messages, so
//! the lease must be renewed before a write. On a long link, that would double the time of the write, so a group that
//! was written recently renews its lease in the background.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ReadPolicy};
use tidelog_state::ReplicaId;
use tokio::time::{Instant, sleep_until};

use super::situation::is_quorum;
use crate::peers::Peers;
use crate::state_machine::RaftHandle;

/// openraft's minimum and maximum election timeout, in milliseconds. The minimum is the timeout of a vote, and so limits
/// the round trip between brokers. After hearing from the leader, a replica grants no vote until the maximum has passed.
pub(crate) const ELECTION_TIMEOUT_MS: (u64, u64) = (1000, 1300);

/// The lease is renewed at this age, 400 ms before it expires and openraft starts to reject writes. A renewal costs a
/// round trip, which the writes to a partition with few records would otherwise often pay.
const FRESH: Duration = Duration::from_millis(ELECTION_TIMEOUT_MS.1 - 400);

/// The shortest pause between two renewals.
const RETRY: Duration = Duration::from_millis(600);

/// After a write over a long link, the lease is renewed this often, at intervals of [`RETRY`]: for about 10 s.
const BACKGROUND_RENEWALS: u32 = 16;

/// Renews the leader's lease when the last acknowledgement from a quorum is too old.
pub(crate) struct Lease {
    raft: RaftHandle,
    peers: Peers,
    /// When a renewal was last attempted. While no follower is reachable, this keeps writes from each trying again.
    asked: Option<Instant>,
    /// Whether a majority could only be reached over a long link at the last renewal.
    is_majority_far: bool,
    /// The time between the last two writes, if the majority was far.
    last_pause: Duration,
}

impl Lease {
    pub(crate) fn new(raft: RaftHandle, peers: Peers) -> Self {
        Self { raft, peers, asked: None, is_majority_far: false, last_pause: Duration::ZERO }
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

    /// Waits for the next write. If the majority is far, keeps the lease fresh for a while meanwhile.
    pub(crate) async fn keep_until<T>(&mut self, write: impl Future<Output = T>) -> T {
        if !self.is_majority_far {
            return write.await;
        }
        let begun = Instant::now();
        let mut write = pin!(write);
        let next = tokio::select! {
            biased;
            next = &mut write => next,
            () = Box::pin(self.keep(begun)) => write.await,
        };
        self.last_pause = begun.elapsed();
        next
    }

    async fn keep(&mut self, begun: Instant) {
        if !is_worth_keeping(self.last_pause) {
            return;
        }
        // A busy group needs no place among the kept leases.
        sleep_until(begun + RETRY).await;
        let Ok(_place) = self.peers.kept_leases().try_acquire_owned() else { return };
        for count in 1..=BACKGROUND_RENEWALS {
            sleep_until(begun + RETRY * count).await;
            if !self.is_majority_far || !self.confirm().await {
                return;
            }
        }
    }

    /// Asks the other voters to confirm this leader. Returns `false` if they have not, or if there are none.
    async fn confirm(&mut self) -> bool {
        if self.raft.voter_ids().nth(1).is_none() || self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.is_err()
        {
            return false;
        }
        // The time of this renewal would also count an overload, which more renewals would make worse.
        let me = self.peers.me().identity.broker_id;
        let members = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        let is_near = |voter: ReplicaId| voter.broker() == me || self.peers.liveness().heard().is_near(voter.broker());
        self.is_majority_far = !is_quorum(members.membership(), is_near);
        true
    }
}

/// Checks whether the lease would still be fresh for the next write, if that comes after the same pause as the last.
fn is_worth_keeping(last_pause: Duration) -> bool {
    last_pause < RETRY * BACKGROUND_RENEWALS + FRESH
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_is_not_kept_for_writes_that_would_come_too_late() {
        assert!(is_worth_keeping(Duration::from_secs(10)));
        assert!(!is_worth_keeping(Duration::from_secs(11)));
    }
}
