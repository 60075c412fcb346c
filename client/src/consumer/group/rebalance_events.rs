//! Rebalances as events for the application.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::Stream;
use tokio::sync::mpsc;

use super::commands::Commits;
use crate::consumer::commit_position::PartitionLease;
use crate::{AssignedPartition, CommitError, OffsetCommit};

/// How many rebalance events can be queued. While the queue is full, further events are dropped.
const EVENTS_MAX: usize = 64;

/// A change of the partitions that are assigned to a group member.
#[derive(Debug)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum Rebalance {
    /// The group assigned these partitions to the member. This event is queued before the consumer returns a record
    /// from them.
    Assigned {
        /// The new partitions.
        partitions: Vec<AssignedPartition>,
        /// The group epoch. It is higher than the epoch of any member that read these partitions before, so external
        /// systems can use it as a fencing token.
        epoch: u64,
    },
    /// The group revoked these partitions. Dropping the [`Revocation`] releases them to other members.
    Revoked(Revocation),
    /// The group removed the member. Other members may already be reading these partitions. They receive the records
    /// that this member has not committed.
    Lost(Vec<AssignedPartition>),
}

/// Partitions that were revoked so that another member can take them over. The consumer returns no more records from
/// them.
///
/// The partitions are released once this value is dropped and the application has asked the consumer for another
/// record.
#[derive(Debug)]
pub struct Revocation {
    partitions: Vec<AssignedPartition>,
    /// Leases that keep the partitions assigned to this member until the revocation is dropped.
    _holds: Vec<PartitionLease>,
    commits: Commits,
}

impl Revocation {
    pub(crate) fn new(partitions: Vec<AssignedPartition>, holds: Vec<PartitionLease>, commits: Commits) -> Self {
        Self { partitions, _holds: holds, commits }
    }

    /// Returns the revoked partitions.
    #[must_use]
    pub fn partitions(&self) -> &[AssignedPartition] {
        &self.partitions
    }

    /// Commits offsets of these partitions.
    ///
    /// # Errors
    /// If the commit was refused or failed, see [`CommitError`].
    pub async fn commit(&self, offsets: Vec<OffsetCommit>) -> Result<(), CommitError> {
        self.commits.commit(Some(offsets)).await
    }
}

/// A stream of a group member's rebalance events. Dropping it stops the events.
#[derive(Debug)]
pub struct Rebalances(mpsc::Receiver<Rebalance>);

impl Rebalances {
    pub(crate) fn new() -> (mpsc::Sender<Rebalance>, Self) {
        let (sender, receiver) = mpsc::channel(EVENTS_MAX);
        (sender, Self(receiver))
    }

    /// Returns the next rebalance; `None` when the consumer is closed.
    pub async fn next(&mut self) -> Option<Rebalance> {
        self.0.recv().await
    }
}

impl Stream for Rebalances {
    type Item = Rebalance;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context)
    }
}
