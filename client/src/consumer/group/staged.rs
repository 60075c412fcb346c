//! The offsets of a group member that belong to a transaction.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::Offset;

use super::commands::{Command, Commits};
use super::membership::{AutoCommit, Key};
use super::session::offsets_max;
use crate::aborts::Aborts;
use crate::consumer::commit_position::PartitionLease;
use crate::consumer::shared::ConsumerShared;
use crate::{BrokerError, CommitError};

/// How often a transaction waits for the member's next commit before it gives up on the commit of a start position.
const START_WAITS_MAX: usize = 3;

/// Offsets that count if their transaction commits. The member releases none of their partitions until this is dropped.
#[derive(Debug)]
pub(crate) struct StagedOffsets {
    pub(crate) group_id: GroupId,
    pub(super) member_id: String,
    pub(super) epoch: u64,
    pub(super) offsets: Vec<(Key, PartitionLease, Offset)>,
    pub(super) metadata: String,
    /// The number of records and batches that the consumer had returned.
    pub(super) returned: u64,
    pub(super) shared: Arc<ConsumerShared>,
}

impl StagedOffsets {
    /// Asks the membership task for the offsets after the records that the application has taken.
    pub(crate) async fn of(commits: &Commits, auto_commit: AutoCommit) -> Result<Self, CommitError> {
        if auto_commit != AutoCommit::Off {
            let message = "a consumer whose offsets are sent in transactions must be built with AutoCommit::Off";
            return Err(refused(ErrorCode::InvalidRequest, message));
        }
        let staged = commits.ask(Command::Stage).await?.ok_or(CommitError::Fenced)?;
        // A member commits its start position in a partition without an offset. That commit must not arrive after the
        // transaction's, which it would undo.
        for _ in 0..START_WAITS_MAX {
            if staged.offsets.iter().all(|(_, lease, _)| lease.progress.committed().is_some()) {
                return Ok(staged);
            }
            commits.commit(Some(Vec::new())).await?;
        }
        Err(refused(ErrorCode::RequestTimedOut, "the group has not stored the start position of the consumer"))
    }

    /// Checks that the consumer knows its committed offsets.
    pub(crate) fn check_known(shared: &ConsumerShared) -> Result<(), CommitError> {
        let message = "a transaction with offsets of this consumer has an unknown outcome; call \
                       TransactionalProducer::resolve, or build another consumer";
        let is_known = !shared.is_in_doubt.load(Ordering::Acquire);
        if is_known { Ok(()) } else { Err(refused(ErrorCode::InvalidRequest, message)) }
    }

    /// Checks that the offsets skip no input of an aborted transaction. `aborts` are those of the producer.
    pub(crate) fn check_complete(&self, aborts: &Aborts) -> Result<(), CommitError> {
        let message = "the consumer has read on after a transaction was aborted, so these offsets would skip the input \
                       of that transaction; call Consumer::rewind to read it again, or Consumer::commit to skip it";
        let skips = self.shared.input.lock().skips_aborted(aborts);
        if skips { Err(refused(ErrorCode::InvalidRequest, message)) } else { Ok(()) }
    }

    /// Returns the requests that add the offsets to a transaction; none if there are no offsets.
    pub(crate) fn requests(&self, transaction: &v1::TransactionRef) -> Vec<v1::SendOffsetsRequest> {
        let offset = |((topic_id, partition), _, next): &(Key, PartitionLease, Offset)| v1::GroupOffset {
            topic: Some(v1::TopicRef::from(&TopicSelector::Id(*topic_id))),
            partition: partition.get(),
            offset: next.get(),
            leader_epoch: None,
            metadata: self.metadata.clone(),
        };
        let request = |offsets: &[_]| v1::SendOffsetsRequest {
            transaction: Some(transaction.clone()),
            group_id: self.group_id.to_string(),
            member_id: Some(self.member_id.clone()),
            epoch: self.epoch,
            offsets: offsets.iter().map(offset).collect(),
        };
        self.offsets.chunks(offsets_max(&self.metadata)).map(request).collect()
    }

    /// Notes that the commit is about to be sent. The consumer cannot rewind until [`StagedOffsets::end`].
    pub(crate) fn committing(&self) {
        self.shared.is_in_doubt.store(true, Ordering::Release);
    }

    /// Tells the consumer the outcome of the transaction.
    pub(crate) fn end(self, is_committed: bool) {
        for (_, lease, next) in self.offsets.iter().filter(|_| is_committed) {
            lease.progress.set_committed(*next);
            lease.progress.mark(*next);
        }
        if is_committed {
            self.shared.input.lock().settle(self.returned);
        }
        self.shared.is_in_doubt.store(false, Ordering::Release);
    }
}

impl Drop for StagedOffsets {
    fn drop(&mut self) {
        self.shared.input.lock().abort_unless_settled(self.returned);
    }
}

/// Counts the pending input of a consumer as aborted when it is dropped. It stands in for offsets that are not staged yet.
pub(crate) struct InputGuard {
    shared: Arc<ConsumerShared>,
    /// The number of records and batches that the consumer had returned; `None` after the release.
    returned: Option<u64>,
}

impl InputGuard {
    pub(crate) fn new(shared: &Arc<ConsumerShared>) -> Self {
        let returned = Some(shared.input.lock().returned());
        Self { shared: Arc::clone(shared), returned }
    }

    pub(crate) fn release(mut self) {
        self.returned = None;
    }
}

impl Drop for InputGuard {
    fn drop(&mut self) {
        if let Some(returned) = self.returned {
            self.shared.input.lock().abort_unless_settled(returned);
        }
    }
}

fn refused(code: ErrorCode, message: &str) -> CommitError {
    CommitError::Refused(BrokerError::of_code(code, message))
}
