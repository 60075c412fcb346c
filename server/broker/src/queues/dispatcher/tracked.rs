//! The dispatcher's in-memory state of a record, and the types of its uncommitted decisions.

use bytes::Bytes;
use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{Ending, Failure, UnsettledRecord};

/// The sequence number of a dispatcher's update. Updates commit in order: if a ticket is committed, so are all earlier
/// ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(pub(super) u64);

/// An update to the queue's replicated state that has not been committed yet.
#[derive(Debug)]
pub(super) enum Update {
    Record {
        offset: Offset,
        /// Whether the dispatcher had read the record from the log when it made the decision. Only then may this update
        /// advance the committed read position (the frontier) past the record.
        is_read: bool,
        /// What happens to the record. `None` means that only its current lock is committed.
        decision: Option<Decision>,
    },
    /// Advances the committed read position to `frontier`. `missed` counts the records that were lost to retention
    /// before the queue read them.
    Frontier { frontier: Offset, missed: u64 },
}

/// What happens to a record.
#[derive(Debug)]
pub(super) enum Decision {
    /// The record is settled. The bytes are the result that the member reported, if any.
    End(Ending, Option<Bytes>),
    /// The record stays unsettled and gets a new state. If a failure caused the change, it is stored too.
    Keep(UnsettledRecord, Option<Box<Failure>>),
    /// The record is delayed until this wall clock time, in milliseconds.
    Delay(i64),
    /// The record waits until the earlier records with the same key are settled.
    Block,
}
