//! The boundary between the bytes of a log that never change and those that may be truncated.

use std::collections::VecDeque;

use tidelog_proto::ids::RaftIndex;

use crate::segment::Segment;

/// The number of frame ends that a log remembers, and for how many an idle log keeps memory.
const FRAME_ENDS_MAX: usize = 1024;
const FRAME_ENDS_KEPT: usize = 16;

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

/// Where the newest uncommitted frames end, oldest first, so that a commit need not search the file.
///
/// The writer adds an end before it publishes the frame. Ends of truncated frames therefore lie beyond the log's end.
#[derive(Debug, Default)]
pub(crate) struct FrameEnds(VecDeque<CommittedEnd>);

impl FrameEnds {
    pub(crate) fn push(&mut self, end: CommittedEnd) {
        while self.0.pop_back_if(|truncated| truncated.index >= end.index).is_some() {}
        if self.0.len() == FRAME_ENDS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(end);
    }

    /// Returns where the entries below `index` end, if that is known, and forgets them.
    pub(crate) fn take(&mut self, index: RaftIndex) -> Option<CommittedEnd> {
        let last = std::iter::from_fn(|| self.0.pop_front_if(|end| end.index <= index)).last();
        if self.0.is_empty() {
            self.0.shrink_to(FRAME_ENDS_KEPT);
        }
        last.filter(|last| last.index == index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_that_replace_truncated_ones_have_their_own_ends() {
        let mut ends = FrameEnds::default();
        for (index, position_bytes) in [(1, 10), (2, 20), (3, 30), (2, 25), (3, 50)] {
            ends.push(CommittedEnd {
                index: RaftIndex::new(index),
                segment_base_index: RaftIndex::ZERO,
                position_bytes,
            });
        }
        let found = [2, 1, 4].map(|index| ends.take(RaftIndex::new(index)).map(|end| end.position_bytes));
        assert_eq!(found, [Some(25), None, None]);
    }
}
