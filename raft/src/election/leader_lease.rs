//! The leader's lease: to append, a leader needs a recent answer from a majority. Idle groups exchange no messages, so
//! the lease must be renewed before a write.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ReadPolicy};
use tokio::time::Instant;

use crate::state_machine::RaftHandle;

/// openraft's minimum and maximum election timeout, in milliseconds. The minimum is the timeout of a vote, and so limits
/// the round trip between brokers. After hearing from the leader, a replica grants no vote until the maximum has passed.
pub(crate) const ELECTION_TIMEOUT_MS: (u64, u64) = (1000, 1300);

/// The lease is renewed at this age, 400 ms before it expires and openraft starts to reject writes. A renewal costs a
/// round trip, which the writes to a partition with few records would otherwise often pay.
const FRESH: Duration = Duration::from_millis(ELECTION_TIMEOUT_MS.1 - 400);

/// The shortest pause between two renewals.
const RETRY: Duration = Duration::from_millis(600);

/// Renews the leader's lease when the last acknowledgement from a quorum is too old.
pub(crate) struct Lease {
    raft: RaftHandle,
    /// When a renewal was last attempted. While no follower is reachable, this keeps writes from each trying again.
    asked: Option<Instant>,
}

impl Lease {
    pub(crate) fn new(raft: RaftHandle) -> Self {
        Self { raft, asked: None }
    }

    /// If the lease is old, asks the other replicas to confirm this leader. Returns no error: if the renewal fails, the
    /// next write is rejected.
    pub(crate) async fn renew(&mut self) {
        let acked = self.raft.data_metrics().borrow_watched().last_quorum_acked;
        let is_fresh = acked.is_some_and(|acked| acked.elapsed() < FRESH);
        if is_fresh || self.asked.is_some_and(|asked| asked.elapsed() < RETRY) {
            return;
        }
        // Skip the confirmation if this leader is the only voter.
        if self.raft.voter_ids().nth(1).is_some() {
            drop(self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await);
        }
        self.asked = Some(Instant::now());
    }
}
