//! Reads and changes the delivery state of the partition's queues.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidelog_proto::ids::{LeaderEpoch, Offset, RaftIndex, RaftTerm};
use tidelog_state::queues::{PartitionQueues, QueueChange};
use tokio::sync::oneshot;

use super::{Group, Proposed};
use crate::consensus::apply_result::Outcome;
use crate::consensus::entry::Proposal;
use crate::consensus::responder::WriteResponder;
use crate::replica::applied;
use crate::replica::leadership_transfer::TransferDelay;
use crate::replicated_log::ProduceError;

/// The part of a log that queues still need. Retention and compaction must keep it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// The first record that retention must keep.
    pub offset: Option<Offset>,
    /// The first Raft entry that must stay readable, because it holds a failure reason or a result that a queue refers
    /// to.
    pub index: Option<RaftIndex>,
}

impl Group {
    /// Subscribes to the next planned leadership transfer. The receiver gets a [`TransferDelay`] guard beforehand, and
    /// the transfer waits up to one second for the guard to be dropped.
    pub fn next_transfer(&self) -> oneshot::Receiver<TransferDelay> {
        let (sender, receiver) = oneshot::channel();
        let mut subscribers = self.replica.before_transfer.lock();
        subscribers.retain(|subscriber| !subscriber.is_closed());
        subscribers.push(sender);
        receiver
    }

    /// Reads the delivery state of the partition's queues. Blocks the state machine, so `look` must be short.
    pub fn look_at_queues<T>(&self, look: impl FnOnce(&PartitionQueues) -> T) -> T {
        look(&self.partition.queues())
    }

    /// Commits a change to the delivery state of a queue, and waits until it is applied. Returns the index of its
    /// entry. If the future is dropped, the change may still be applied. Waits for space on a full disk.
    ///
    /// # Errors
    /// Fails unless this replica still leads in `epoch`, the leader epoch in which the caller decided on the change.
    /// Also fails if the outcome is unknown.
    pub fn change_queue(
        &self,
        change: &QueueChange,
        epoch: LeaderEpoch,
    ) -> BoxFuture<'_, Result<RaftIndex, ProduceError>> {
        // Validate the change before proposing it: a committed change that cannot be decoded would stop the partition.
        let is_valid = change.is_valid();
        let proposal = Proposal::QueueChange(change.encode(), RaftTerm::new(epoch.get().into()));
        async move {
            if !is_valid {
                return Err(ProduceError::Stopped);
            }
            self.check_records()?;
            let permit = self.proposals.reserve().await.map_err(|_| ProduceError::Stopped)?;
            self.replica.serving()?;
            let (sender, outcome) = oneshot::channel();
            let leadership = self.replica.leadership.clone();
            // The responder ignores a failed send, which only means that the caller has stopped waiting.
            let answer = WriteResponder::new(move |outcome| {
                let changed = applied(outcome, &leadership).and_then(|applied| match applied.outcome {
                    Outcome::QueueChanged => Ok(applied.index),
                    // The change had no effect: the term changed before the append, or the change was based on another
                    // version of the queue's state.
                    _ => Err(ProduceError::Behind),
                });
                drop(sender.send(changed));
            });
            permit.send(Proposed { proposal, answer });
            outcome.await.unwrap_or(Err(ProduceError::Stopped))
        }
        .boxed()
    }
}
