//! The progress and the result of a verification.

use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex};

use crate::identity::LogIdentity;
use crate::inspect::finding::Finding;

/// Receives the progress of a verification.
pub trait Observer {
    /// Receives a finding. Findings arrive in log order.
    fn found(&mut self, finding: Finding);

    /// Receives a frame with valid checksums.
    fn passed(&mut self, _frame: &Frame) {}

    /// Receives the number of segment bytes read since the previous call.
    fn read_bytes(&mut self, _bytes: u64) {}

    /// Returns `true` to stop the verification early.
    fn is_done(&self) -> bool {
        false
    }
}

/// Totals of a verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The partition of the log.
    pub identity: LogIdentity,
    /// Number of segments.
    pub segments: u64,
    /// Number of frames with valid checksums.
    pub frames: u64,
    /// Number of valid frames that hold a batch.
    pub batches: u64,
    /// Number of records in the valid frames.
    pub records: u64,
    /// Total size of the valid frames in bytes.
    pub frame_bytes: u64,
    /// Log start offset; `None` if there is no valid checkpoint.
    pub log_start_offset: Option<Offset>,
    /// Offset after the last record.
    pub end_offset: Offset,
    /// Raft index after the last entry.
    pub end_index: RaftIndex,
    /// Number of findings that report damage.
    pub damages: u64,
    /// Number of findings that are harmless notes.
    pub notes: u64,
}
