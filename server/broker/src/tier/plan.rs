//! Decides which entries of a partition are due for upload.

use std::ops::Range;

use tidelog_log::SegmentInfo;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_proto::segment_header::SEGMENT_HEADER_BYTES;
use tidelog_raft::metadata::TopicSettings;
use tidelog_raft::tier::TierState;

/// Segments without records wait for the next one with records, until they have this size.
const WITHOUT_RECORDS_BYTES: u64 = 1024 * 1024;

/// The entries to upload next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) entries: Range<RaftIndex>,
    /// The size of their segments.
    pub(super) bytes: u64,
    /// Whether the objects replace the copy of a compacted log.
    pub(super) replaces: bool,
}

/// The facts about a partition from which an upload is planned.
pub(super) struct PlanInput<'a> {
    pub(super) state: &'a TierState,
    pub(super) settings: &'a TopicSettings,
    pub(super) segments: &'a [SegmentInfo],
    pub(super) committed_end: RaftIndex,
    pub(super) last_stable_offset: Offset,
    pub(super) now_ms: i64,
}

impl PlanInput<'_> {
    /// Plans the upload of the sealed segments in which everything is committed and decided.
    pub(super) fn plan(&self) -> Option<Plan> {
        let state = self.state;
        let is_final = |segment: &SegmentInfo| {
            segment
                .summary
                .is_some_and(|it| it.end_index <= self.committed_end && it.end_offset <= self.last_stable_offset)
        };
        let is_deleted = |segment: &SegmentInfo| segment.summary.is_some_and(|it| it.end_offset <= state.log_start);
        let is_uploaded =
            |segment: &SegmentInfo| segment.summary.is_some_and(|it| it.end_index <= state.uploaded.index);

        let sealed = &self.segments[..self.segments.partition_point(is_final)];
        let kept = &sealed[sealed.partition_point(is_deleted)..];
        let last =
            kept.last()?.summary.filter(|last| self.settings.is_tiered && last.end_offset >= state.uploaded.offset)?;
        let (old, new) = kept.split_at(kept.partition_point(is_uploaded));

        if self.settings.cleanup_policy.compacts() && self.is_copy_outdated(old, new) {
            return Some(Plan { entries: kept[0].name.base_index..last.end_index, bytes: bytes(kept), replaces: true });
        }

        let entries = new.first()?.name.base_index.max(state.uploaded.index)..last.end_index;
        let is_due = last.end_offset > state.covered_end() || bytes(new) >= WITHOUT_RECORDS_BYTES;
        is_due.then(|| Plan { entries, bytes: bytes(new), replaces: false })
    }

    /// Checks whether the store's copy of a compacted log must be replaced as a whole. `old` are the uploaded segments,
    /// and `new` the others.
    ///
    /// The copy cannot be extended by a segment that was compacted, because a missed tombstone would revive its key. It
    /// is also replaced once it is twice as large as the log, or larger at all after `max_compaction_lag_ms`.
    fn is_copy_outdated(&self, old: &[SegmentInfo], new: &[SegmentInfo]) -> bool {
        let Some(copied_ms) = self.state.copied_ms else { return true };
        let begun = &new[..new.partition_point(|segment| segment.name.base_index < self.state.uploaded.index)];
        let local_bytes = bytes(old) + bytes(begun);
        let lag_ms = self.settings.max_compaction_lag_ms;
        let must_erase = lag_ms.is_some_and(|lag_ms| copied_ms.saturating_add_unsigned(lag_ms) <= self.now_ms);
        new.iter().any(|segment| segment.summary.is_some_and(|it| it.is_compacted))
            || self.state.stored_bytes() > if must_erase { local_bytes } else { 2 * local_bytes }
    }
}

/// Returns the size of the frames in `segments`.
fn bytes(segments: &[SegmentInfo]) -> u64 {
    segments.iter().map(|segment| segment.log_bytes.saturating_sub(SEGMENT_HEADER_BYTES as u64)).sum()
}
