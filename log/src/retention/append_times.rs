//! Estimates when entries were really appended if their stored append times are in the future.
//!
//! Append times never decrease. So if a leader's clock was ahead, all later entries repeat that leader's last append
//! time until real time catches up. Until then, the age of a segment is estimated from its file's modification time.

use tidelog_proto::ids::Offset;

use crate::continuity::FrameMeta;
use crate::identity::{LOG_ENDING, SegmentName};
use crate::reader::{LogReader, SegmentInfo};
use crate::segment::SegmentContext;

/// An append time that is at most this far ahead is taken as true: its entry is just newer than the caller's reading of
/// the clock. The time of its file must not replace it, because that comes from a local clock which may be behind.
const AHEAD_MAX_MS: i64 = 60 * 60 * 1000;

fn is_far_ahead(append_time_ms: i64, now_ms: i64) -> bool {
    append_time_ms.saturating_sub(now_ms) > AHEAD_MAX_MS
}

/// The state of the active segment, used to decide whether it must roll for retention or compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveSegment {
    /// Offset of the segment's first record.
    pub base_offset: Offset,
    /// Offset of the next record; equal to `base_offset` if the segment has no records.
    pub end_offset: Offset,
    /// When the segment's first entry was appended; `None` if that is unknown.
    pub first_append_time_ms: Option<i64>,
    /// Whether the segment's append times are in the future. Append times stay constant until the clock catches up, so
    /// appends do not trigger a roll by `segment_ms`.
    pub is_ahead: bool,
    /// Length of the segment's header and frames.
    pub log_bytes: u64,
}

impl SegmentContext {
    /// Returns the modification time of a segment's file, unless that time is in the future.
    fn modified_ms(&self, name: SegmentName, now_ms: i64) -> Option<i64> {
        self.environment.modified_ms(&self.path(name, LOG_ENDING)).filter(|modified_ms| *modified_ms <= now_ms)
    }

    /// If a segment's last append time is in the future, replaces it by an estimate. If the local clock is correct, the
    /// estimate is never earlier than the real time of the append. `segments` are the sealed segments of a log, oldest
    /// first.
    pub(crate) fn correct_append_times(&self, segments: &mut [SegmentInfo], now_ms: i64) {
        // If a file has no usable modification time, use the time of the next segment, which was written later.
        let mut later_ms = now_ms;
        for segment in segments.iter_mut().rev() {
            let Some(summary) = &mut segment.summary else { continue };
            if is_far_ahead(summary.last_append_time_ms, now_ms) {
                summary.last_append_time_ms = self.modified_ms(segment.name, now_ms).unwrap_or(later_ms);
            }
            later_ms = summary.last_append_time_ms;
        }
    }
}

impl LogReader {
    /// Lists the segments like [`LogReader::segments`]. A last append time in the future is replaced by an estimate
    /// from the file's modification time.
    #[must_use]
    pub fn segments_at(&self, now_ms: i64) -> Vec<SegmentInfo> {
        let mut segments = self.segments();
        if self.shared.view.load().end.last_append_time_ms > now_ms {
            self.shared.context.correct_append_times(&mut segments, now_ms);
        }
        segments
    }

    /// Returns the state of the active segment at `now_ms`. Queries the file system if append times are in the future.
    #[must_use]
    pub fn active_segment(&self, now_ms: i64) -> ActiveSegment {
        let view = self.shared.view.load();
        let base_offset = view.segments.last().map_or(view.end.offset, |segment| segment.base_offset());
        let is_ahead = view.end.first_append_time_ms.is_some_and(|first_ms| is_far_ahead(first_ms, now_ms));
        let first_append_time_ms = if is_ahead {
            // The previous segment was sealed when this one was created, so its modification time approximates this
            // segment's start.
            let before = view.segments.len().checked_sub(2).and_then(|number| view.segments.get(number));
            before.and_then(|before| self.shared.context.modified_ms(before.name, now_ms))
        } else {
            view.end.first_append_time_ms
        };
        let (end_offset, log_bytes) = (view.end.offset, view.end.active_bytes);
        ActiveSegment { base_offset, end_offset, first_append_time_ms, is_ahead, log_bytes }
    }

    /// Returns whether the active segment is not empty, but holds only deleted records.
    #[must_use]
    pub fn holds_only_deleted(&self) -> bool {
        let view = self.shared.view.load();
        let base_offset = view.segments.last().map_or(view.end.offset, |segment| segment.base_offset());
        base_offset < view.end.offset && view.end.offset <= view.log_start_offset
    }

    /// Returns an upper bound for the append time of a record in the active segment.
    pub(crate) fn written_by_ms(&self, append_time_ms: i64, now_ms: i64) -> i64 {
        if !is_far_ahead(append_time_ms, now_ms) {
            return append_time_ms;
        }
        let active = self.shared.view.load().segments.last().map(|segment| segment.name);
        active.and_then(|name| self.shared.context.modified_ms(name, now_ms)).unwrap_or(now_ms)
    }

    /// Returns the time at which `frame` was appended. If its stored append time is in the future, the time is
    /// estimated from the timestamps of its records. The estimate is good enough for lag metrics, but not for
    /// retention.
    pub(crate) fn estimated_append_time_ms(&self, frame: &FrameMeta) -> i64 {
        let now_ms = self.shared.context.environment.now_ms();
        if frame.stamp.append_time_ms <= now_ms {
            return frame.stamp.append_time_ms;
        }
        frame.max_timestamp.map_or(now_ms, |timestamp| timestamp.min(now_ms))
    }
}
