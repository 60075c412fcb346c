//! Whether a replica runs and commits, and which entries its followers should have by now.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::consensus::type_config::LogId;

/// How long a follower may lag without any progress, and still keep its leader from compacting or deleting entries.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(15);

/// The progress of a replica. Written by the replica's task.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Followers should have all entries below this index. 0 unless the replica leads.
    pub(crate) due_end: AtomicU64,
    pub(crate) is_stuck: AtomicBool,
    pub(crate) gives_way: AtomicBool,
    has_stopped: watch::Sender<bool>,
}

impl Progress {
    /// Checks whether a follower lags, given the last entry that it has acknowledged.
    pub(crate) fn lags(&self, matched: Option<LogId>) -> bool {
        end_of(matched) < self.due_end.load(Ordering::Relaxed)
    }

    /// Checks whether the replica leads and acknowledges nothing, although a majority of the brokers is up.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
    }

    /// Checks whether the replica is stuck, and lets its followers elect another leader.
    pub(crate) fn gives_way(&self) -> bool {
        self.gives_way.load(Ordering::Relaxed)
    }

    /// Checks whether the Raft group has ended.
    pub(crate) fn has_stopped(&self) -> bool {
        *self.has_stopped.borrow()
    }

    pub(crate) fn note_stopped(&self) {
        self.has_stopped.send_replace(true);
    }

    /// Waits until the Raft group has ended, and its replica publishes nothing any more.
    pub(crate) async fn stopped(&self) {
        // The wait cannot fail, because `self` owns the sender of the channel.
        drop(self.has_stopped.subscribe().wait_for(|has_stopped| *has_stopped).await);
    }
}

/// Returns the index after an entry.
pub(crate) fn end_of(last: Option<LogId>) -> u64 {
    last.map_or(0, |last| last.index() + 1)
}
