//! Estimates when entries were really appended if their stored append times are in the future.
//!
//! Append times never decrease. So if a leader's clock was ahead, all later entries repeat that leader's last append
//! time until real time catches up. Until then, a segment ages by the monotonic clock from when it was sealed.

use tidelog_proto::ids::Offset;

use crate::continuity::FrameMeta;
use crate::reader::{LogReader, SegmentInfo};
use crate::segment::Segment;

/// An append time that is at most this far ahead is taken as true: its entry is just newer than the caller's reading of
/// the clock.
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

impl Segment {
    /// Returns an upper bound for the time of the last append to this sealed segment. The time of its file is none: it
    /// comes from the local wall clock, which may have been behind.
    fn sealed_by_ms(&self, now_ms: i64) -> i64 {
        let known_for = self.context.environment.monotonic().saturating_sub(self.known_since);
        now_ms.saturating_sub(i64::try_from(known_for.as_millis()).unwrap_or(i64::MAX))
    }
}

impl LogReader {
    /// Lists the segments like [`LogReader::segments`]. A last append time in the future is replaced by the time at
    /// which the segment was sealed, or the log was opened.
    #[must_use]
    pub fn segments_at(&self, now_ms: i64) -> Vec<SegmentInfo> {
        let view = self.shared.view.load();
        let mut segments = Vec::with_capacity(view.segments.len());
        // A segment that was rewritten is at least as old as the next one.
        let mut sealed_ms = now_ms;
        for (number, segment) in view.segments.iter().enumerate().rev() {
            let mut summary = segment.summary;
            if let Some(summary) = summary.as_mut().filter(|it| is_far_ahead(it.last_append_time_ms, now_ms)) {
                sealed_ms = sealed_ms.min(segment.sealed_by_ms(now_ms));
                summary.last_append_time_ms = sealed_ms;
            }
            segments.push(SegmentInfo { name: segment.name, summary, log_bytes: view.segment_bytes(number) });
        }
        segments.reverse();
        segments
    }

    /// Returns the append time of the last entry. No entry has a later one.
    #[must_use]
    pub fn last_append_time_ms(&self) -> i64 {
        self.shared.view.load().end.last_append_time_ms
    }

    /// Checks whether the append times are so far in the future that segments age from when they were sealed.
    #[must_use]
    pub fn is_ahead(&self, now_ms: i64) -> bool {
        is_far_ahead(self.last_append_time_ms(), now_ms)
    }

    /// Returns the state of the active segment at `now_ms`.
    #[must_use]
    pub fn active_segment(&self, now_ms: i64) -> ActiveSegment {
        let view = self.shared.view.load();
        let base_offset = view.segments.last().map_or(view.end.offset, |segment| segment.base_offset());
        let is_ahead = is_far_ahead(view.end.last_append_time_ms, now_ms);
        let first_append_time_ms = match view.end.first_append_time_ms {
            // The previous segment was sealed when this one was created.
            Some(first_ms) if is_far_ahead(first_ms, now_ms) => {
                view.segments.iter().nth_back(1).map(|before| before.sealed_by_ms(now_ms))
            }
            first_ms => first_ms,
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
