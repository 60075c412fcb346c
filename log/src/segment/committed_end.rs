//! The boundary between the bytes of a log that never change and those that may be truncated.

use tidelog_proto::ids::RaftIndex;

use crate::segment::Segment;

/// Where the committed entries of a log end. Nothing before this point is ever truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommittedEnd {
    /// First index that may be uncommitted.
    pub(crate) index: RaftIndex,
    pub(crate) segment_base_index: RaftIndex,
    /// The byte position at which the committed entries end. `segment_base_index` identifies the segment.
    pub(crate) position_bytes: u64,
}

impl CommittedEnd {
    /// Returns whether `segment` is committed up to position `end_bytes`.
    pub(crate) fn covers(&self, segment: &Segment, end_bytes: u64) -> bool {
        let base_index = segment.base_index();
        base_index < self.segment_base_index
            || (base_index == self.segment_base_index && end_bytes <= self.position_bytes)
    }
}
