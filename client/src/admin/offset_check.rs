//! Checks whether an offset is inside the log of its partition, below the log start, or beyond the log end.

use tidelog_proto::ids::Offset;

use crate::OffsetRange;

/// Where an offset lies relative to its partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetCheck {
    /// The offset is in the log or at the log end. A consumer can resume there.
    InLog,
    /// The record at the offset was deleted.
    BelowLogStart {
        /// How many offsets were deleted between this offset and the log start offset.
        deleted: u64,
    },
    /// The offset is beyond the log end, so it belongs to another topic or cluster.
    BeyondLogEnd,
}

impl OffsetRange {
    /// Compares an offset with this range.
    #[must_use]
    pub fn check(self, offset: Offset) -> OffsetCheck {
        if offset > self.high_watermark {
            OffsetCheck::BeyondLogEnd
        } else if offset < self.log_start_offset {
            OffsetCheck::BelowLogStart { deleted: self.log_start_offset.get() - offset.get() }
        } else {
            OffsetCheck::InLog
        }
    }

    /// Returns the lag of a consumer at `offset`, not counting deleted records. Returns `None` if `offset` is beyond
    /// the log end.
    #[must_use]
    pub fn lag(self, offset: Offset) -> Option<u64> {
        let next = offset.max(self.log_start_offset);
        (offset <= self.high_watermark).then(|| self.high_watermark.get().saturating_sub(next.get()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_compared_with_both_ends_of_the_log() {
        let log = OffsetRange { log_start_offset: Offset::new(50), high_watermark: Offset::new(100) };
        for (offset, check, lag) in [
            (0, OffsetCheck::BelowLogStart { deleted: 50 }, Some(50)),
            (49, OffsetCheck::BelowLogStart { deleted: 1 }, Some(50)),
            (50, OffsetCheck::InLog, Some(50)),
            (99, OffsetCheck::InLog, Some(1)),
            (100, OffsetCheck::InLog, Some(0)),
            (101, OffsetCheck::BeyondLogEnd, None),
        ] {
            let offset = Offset::new(offset);
            assert_eq!((log.check(offset), log.lag(offset)), (check, lag), "{offset}");
        }
    }
}
