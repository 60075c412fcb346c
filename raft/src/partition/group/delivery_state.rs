//! Reads and changes the delivery state of the partition's queues.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidelog_proto::ids::{LeaderEpoch, Offset, RaftIndex, RaftTerm};
use tokio::sync::oneshot;

use super::{Group, Proposed};
use crate::consensus::apply_result::Outcome;
use crate::consensus::entry::Proposal;
use crate::consensus::responder::WriteResponder;
use crate::queues::{PartitionQueues, QueueChange};
use crate::replica::applied;
use crate::replica::leadership_transfer::TransferDelay;
use crate::replicated_log::ProduceError;

/// The part of a log that retention and compaction must keep for queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// The first record that retention must keep.
    pub offset: Option<Offset>,
    /// The first entry that must stay readable, because it contains a failure or a result.
    pub index: Option<RaftIndex>,
}

impl Group {
    /// Subscribes to the next planned transfer of the leadership. The transfer starts when the subscriber has dropped
    /// the [`TransferDelay`], or after a second.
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

    /// Commits a change to the delivery state of a queue, and waits until it is applied. Returns the index of its entry.
    /// If the future is dropped, the change may still be applied. Waits for space on a full disk.
    ///
    /// # Errors
    /// Fails if this replica does not lead in `epoch`, in which the change was decided, or if the outcome is unknown.
    pub fn change_queue(
        &self,
        change: &QueueChange,
        epoch: LeaderEpoch,
    ) -> BoxFuture<'_, Result<RaftIndex, ProduceError>> {
        // A committed change that cannot be decoded would stop the partition.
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
            // Fails if the caller no longer waits.
            let answer = WriteResponder::new(move |outcome| {
                let changed = applied(outcome, &leadership).and_then(|applied| match applied.outcome {
                    Outcome::QueueChanged => Ok(applied.index),
                    // A later leader has replaced the change with an empty entry, or the state has another version.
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
