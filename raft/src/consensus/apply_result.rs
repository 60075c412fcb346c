//! The results of proposals.

use std::io;

use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex, RaftTerm};
use tidelog_state::coordinator::{GroupError, GroupOutcome};
use tidelog_state::metadata::{MetadataError, MetadataOutcome};
use tidelog_state::transactions::TransactionError;

/// A committed and applied entry, as reported to its proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Applied {
    /// The term of the leader that appended the entry.
    pub(crate) term: RaftTerm,
    pub(crate) index: RaftIndex,
    pub(crate) outcome: Outcome,
}

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The entry has no result.
    None,
    /// The base offset of an appended batch.
    Batch(Offset),
    /// A partition's entry is empty, where a batch would have got this offset.
    Empty(Offset),
    /// The result of a `Begin` or an `End`, or the rejection of a batch whose transaction is not open.
    Transaction(Result<(), TransactionError>),
    /// A queue's delivery state has changed.
    QueueChanged,
    /// Whether a tier entry has fitted the list of objects.
    Tier { is_applied: bool },
    /// The resulting log start offset, which may be higher than the proposed one.
    LogStart(Offset),
    /// The result of a metadata command.
    Metadata(Box<Result<MetadataOutcome, MetadataError>>),
    /// The result of each command to a group coordinator.
    Groups(Vec<Result<GroupOutcome, GroupError>>),
}

/// Returns the error for an entry whose type is not allowed in this kind of group.
pub(crate) fn foreign_entry(frame: &Frame) -> io::Error {
    let index = frame.stamp().index;
    let frame_type = frame.frame_type();
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("entry {index} of type {frame_type:?} is invalid in this kind of group"),
    )
}
