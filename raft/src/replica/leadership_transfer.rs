//! Transfer of leadership: the successor takes over within a round trip, without an election timeout.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tidelog_proto::ids::BrokerId;
use tidelog_state::ReplicaId;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::consensus::type_config::LogId;
use crate::replica::Replica;

/// How many entries the target of a leadership transfer may be behind. Writes pause while it catches up.
const LAG_MAX: u64 = 128;

/// How long the successor has to take over. If it does not, an ordinary election follows soon.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(3);

/// How long a former leader waits for its successor to commit the pending proposals. That normally takes one round trip
/// and one sync.
const DECIDED_WITHIN: Duration = Duration::from_secs(3);

/// The maximum time that a leadership transfer waits for all [`TransferDelay`]s to be dropped.
const PREPARED_WITHIN: Duration = Duration::from_secs(1);

/// A guard that delays a planned leadership transfer until the guard is dropped. A queue holds one while committing its
/// record locks for the next leader.
#[derive(Debug)]
pub struct TransferDelay {
    _alive: mpsc::Sender<()>,
}

impl Replica {
    /// Transfers the leadership, and waits until the successor leads. The successor is the most up-to-date of the live
    /// replicas that `is_wanted` accepts, and has disk space if any has.
    ///
    /// # Errors
    /// This replica does not lead, no such replica can take over, or none did in time.
    pub(crate) async fn transfer_leadership(
        &self,
        is_wanted: impl Fn(ReplicaId) -> bool,
    ) -> Result<BrokerId, TransferError> {
        let led = self.serving().map_err(|_| TransferError::NotLeader)?;
        let target = {
            let heard = self.peers.liveness().heard();
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let voters: Vec<_> = metrics.membership_config.voter_ids().collect();
            let last = metrics.last_log_index.unwrap_or(0);
            let is_full = self.peers.liveness().is_full.load(Ordering::Relaxed);
            let is_able = |id: ReplicaId, matched: &Option<LogId>| {
                let has_all = matched.is_some_and(|matched| matched.index() + LAG_MAX >= last);
                // Brokers that are both full would only hand the leadership back and forth.
                let is_no_better = is_full && heard.is_full(id.broker());
                id != self.id && voters.contains(&id) && has_all && heard.is_up(id.broker()) && !is_no_better
            };
            let able =
                metrics.replication.iter().flatten().filter(|(id, matched)| is_able(**id, matched) && is_wanted(**id));
            able.max_by_key(|(id, matched)| (!heard.is_full(id.broker()), **matched)).map(|(id, _)| *id)
        };
        let target = target.ok_or(TransferError::NobodyElse)?;
        self.announce_transfer().await;
        if self.serving().map_or(true, |now| now.epoch != led.epoch) {
            return Err(TransferError::NotLeader);
        }
        // From here on, this replica rejects proposals for the rest of the term. If the successor fails to take over,
        // an ordinary election picks the next leader.
        self.given_up.store(led.epoch.get().into(), Ordering::Relaxed);
        self.peers.groups().changed.add(self.log.identity);
        self.raft.trigger().transfer_leader(target).await.map_err(|_| TransferError::NotLeader)?;
        let mut leadership = self.leadership.clone();
        let me = self.id.broker();
        let taken_over = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != me));
        match timeout(TAKEN_OVER_WITHIN, taken_over).await {
            Ok(Ok(now)) => now.leader.ok_or(TransferError::NotTakenOver { to: target.broker() }),
            Ok(Err(_)) | Err(_) => Err(TransferError::NotTakenOver { to: target.broker() }),
        }
    }

    /// Sends a [`TransferDelay`] to each subscriber, and waits until all are dropped.
    async fn announce_transfer(&self) {
        let (alive, mut dropped) = mpsc::channel(1);
        for subscriber in self.before_transfer.lock().drain(..) {
            drop(subscriber.send(TransferDelay { _alive: alive.clone() }));
        }
        drop(alive);
        timeout(PREPARED_WITHIN, dropped.recv()).await.ok();
    }

    /// After a leadership transfer, waits until the new leader's first entry is applied here. By then, all of this
    /// replica's proposals have an outcome. Gives up after [`DECIDED_WITHIN`], and returns at once if there is no new
    /// leader.
    pub(crate) async fn drained(&self) {
        let now = *self.leadership.borrow();
        if now.leader.is_some_and(|leader| leader != self.id.broker()) {
            let is_decided = |applied: LogId| **applied.committed_leader_id() >= u64::from(now.epoch.get());
            let drained = self.raft.wait(Some(DECIDED_WITHIN));
            drop(drained.metrics(|metrics| metrics.last_applied.is_some_and(is_decided), "drained").await);
        }
    }
}

/// A transfer of leadership failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica does not lead.
    #[error("this broker does not lead the partition")]
    NotLeader,
    /// None of the requested replicas can take over: each is offline, lags too far, or is not a voter.
    #[error("no requested replica can take over: it is offline, lags too far, or is not a voter")]
    NobodyElse,
    /// The successor did not take over in time. An election will follow.
    #[error("broker {to} did not take over in time")]
    NotTakenOver {
        /// The successor.
        to: BrokerId,
    },
}
