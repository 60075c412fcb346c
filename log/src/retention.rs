//! Retention by age and size. Also decides when an idle active segment must roll, so that clean-up can process it.
//!
//! Age is measured from the leader's append time, not from the timestamps of records: replayed old records must not
//! expire at once, and all replicas must agree.

use tidelog_proto::ids::{Offset, RaftIndex};

use crate::config::LogConfig;
use crate::continuity::FrameMeta;
use crate::reader::{LogReader, SegmentInfo};
use crate::segment::Segment;

/// An append time that is at most this far in the future is trusted: the entry may simply have been appended after the
/// caller read the clock.
const AHEAD_MAX_MS: i64 = 60 * 60 * 1000;

/// The new log start: the first offset and the first Raft index to keep. It is replicated as a log-start entry and then
/// passed to [`LogWriter::advance_start`](crate::LogWriter::advance_start).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewStart {
    /// First offset to keep.
    pub log_start_offset: Offset,
    /// First Raft index to keep.
    pub raft_start: RaftIndex,
}

/// Selects the oldest segments to delete: those whose last entry is older than `retention_ms`, and those that can be
/// deleted without shrinking the log below `retention_bytes`. Returns `None` if there are none.
///
/// Deletes whole sealed segments below `committed_end`, oldest first. The age is by append time, so that newly written
/// records with old timestamps are kept.
#[must_use]
pub fn new_start(
    segments: &[SegmentInfo],
    config: &LogConfig,
    now_ms: i64,
    committed_end: RaftIndex,
) -> Option<NewStart> {
    if !config.cleanup_policy.deletes() {
        return None;
    }
    let mut kept_bytes: u64 = segments.iter().map(|segment| segment.log_bytes).sum();
    let mut start = None;
    for segment in segments {
        let Some(summary) = segment.summary.filter(|summary| summary.end_index <= committed_end) else { break };
        let age_ms = age_ms(now_ms, summary.last_append_time_ms);
        let is_old = config.retention_ms.is_some_and(|retention_ms| age_ms > retention_ms);
        let rest_bytes = kept_bytes - segment.log_bytes;
        let is_surplus = config.retention_bytes.is_some_and(|retention_bytes| rest_bytes >= retention_bytes);
        if !is_old && !is_surplus {
            break;
        }
        kept_bytes = rest_bytes;
        start = Some(NewStart { log_start_offset: summary.end_offset, raft_start: summary.end_index });
    }
    start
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

impl ActiveSegment {
    /// Returns whether the active segment must roll at `now_ms`. Clean-up can process a segment only once it is sealed.
    ///
    /// It must roll if all of its records are deleted, or if it alone exceeds `retention_bytes`. It must also roll
    /// after `segment_ms` if the log is compacted or if the segment's append times are in the future, and after
    /// `max_compaction_lag_ms` if the log is compacted. A segment without records never rolls, so an idle log rolls
    /// only once.
    #[must_use]
    pub fn is_due(&self, log_start_offset: Offset, config: &LogConfig, now_ms: i64) -> bool {
        if self.end_offset <= self.base_offset {
            return false;
        }

        let policy = config.cleanup_policy;
        let is_surplus =
            policy.deletes() && config.retention_bytes.is_some_and(|kept_bytes| self.log_bytes > kept_bytes);
        let lag_ms = config.max_compaction_lag_ms.filter(|_| policy.compacts());
        // A segment with append times in the future ages only once it is sealed.
        let kept_ms = config.retention_ms.filter(|_| policy.deletes() && self.is_ahead);
        let roll_ms = lag_ms.into_iter().chain(kept_ms).fold(config.segment_ms, u64::min);
        let is_old = self.first_append_time_ms.is_none_or(|first_ms| age_ms(now_ms, first_ms) >= roll_ms);
        log_start_offset >= self.end_offset || is_surplus || (is_old && (policy.compacts() || self.is_ahead))
    }
}

impl Segment {
    /// Returns an upper bound for the time of the last append to this sealed segment. The modification time of its file
    /// is no such bound, because it comes from the local wall clock, which may have been behind.
    fn sealed_by_ms(&self, now_ms: i64) -> i64 {
        let known_for = self.context.environment.monotonic().saturating_sub(self.known_since);
        now_ms.saturating_sub(i64::try_from(known_for.as_millis()).unwrap_or(i64::MAX))
    }
}

impl LogReader {
    /// Returns the first offset that retention keeps at `now_ms`, or `None` if it deletes nothing. Retention also
    /// deletes the active segment if its last record is older than `retention_ms`. That record is read from disk; if it
    /// cannot be read, the active segment is kept.
    #[must_use]
    pub fn retention_start(&self, config: &LogConfig, now_ms: i64) -> Option<Offset> {
        let start = new_start(&self.segments_at(now_ms), config, now_ms, self.committed_end());
        let start = start.map(|start| start.log_start_offset);
        let active = self.active_segment(now_ms);
        let kept_ms = config.retention_ms.filter(|_| config.cleanup_policy.deletes());
        let is_old = |time_ms: i64| kept_ms.is_some_and(|kept_ms| age_ms(now_ms, time_ms) > kept_ms);
        if active.end_offset <= active.base_offset || !active.first_append_time_ms.is_none_or(is_old) {
            return start;
        }

        // Ignore a read error: the reader reports damage itself, and older segments must still be deleted.
        let last_ms = self.last_record_append_time_ms().ok().flatten();
        let is_expired = last_ms.is_some_and(is_old);
        if is_expired { Some(active.end_offset) } else { start }
    }
}

// Estimates when entries were really appended if their stored append times are in the future.
//
// Append times never decrease. So if a leader's clock was ahead, all later entries repeat that leader's last append
// time until real time catches up. Until then, a segment ages by the monotonic clock from when it was sealed.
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
        let end_offset = view.end.offset;
        let log_bytes = view.end.active_bytes;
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

// Quick checks of whether a log needs clean-up, so that a partition with nothing to do costs next to nothing. They do
// no I/O and allocate nothing.
impl LogReader {
    /// Returns whether retention may delete records or roll the active segment at `now_ms`. After `false`,
    /// [`LogReader::retention_start`] and [`ActiveSegment::is_due`](crate::ActiveSegment::is_due) would find nothing.
    #[must_use]
    pub fn may_need_retention(&self, config: &LogConfig, now_ms: i64) -> bool {
        let view = self.shared.view.load();
        // Append times in the future are replaced by estimates, which need the list of segments.
        if view.end.last_append_time_ms > now_ms {
            return true;
        }
        let active = self.active_segment(now_ms);
        if active.is_due(view.log_start_offset, config, now_ms) {
            return true;
        }

        let is_old = |time_ms| config.retention_ms.is_some_and(|retention_ms| age_ms(now_ms, time_ms) > retention_ms);
        let is_active_old = active.end_offset > active.base_offset && active.first_append_time_ms.is_none_or(is_old);
        let is_first_due = view.segments[0].summary.is_some_and(|first| {
            let rest_bytes = || (1..view.segments.len()).map(|number| view.segment_bytes(number)).sum::<u64>();
            is_old(first.last_append_time_ms) || config.retention_bytes.is_some_and(|kept| rest_bytes() >= kept)
        });
        config.cleanup_policy.deletes() && (is_active_old || is_first_due)
    }

    /// Returns the end offset of the oldest segment that Raft still reads; `None` if that is the active segment.
    #[must_use]
    pub fn end_of_first_raft_segment(&self) -> Option<Offset> {
        let view = self.shared.view.load();
        view.segments[view.segment_of_index(view.raft_start)].summary.map(|summary| summary.end_offset)
    }

    /// Returns whether a segment below the Raft start index has records that were never compacted. After `false`,
    /// [`LogWriter::plan_compaction`](crate::LogWriter::plan_compaction) would plan nothing.
    #[must_use]
    pub fn may_need_compaction(&self) -> bool {
        let view = self.shared.view.load();
        let number = view.segment_of_index(view.raft_start);
        number > 0 && view.segments[number].base_offset() > view.compacted_to
    }

    /// Returns how many segments and bytes retention and compaction have freed since the previous call.
    #[must_use]
    pub fn take_freed(&self) -> (u64, u64) {
        std::mem::take(&mut *self.shared.freed.lock())
    }
}

/// Returns the milliseconds from `time_ms` to `now_ms`, or 0 if `time_ms` is in the future.
fn age_ms(now_ms: i64, time_ms: i64) -> u64 {
    u64::try_from(now_ms.saturating_sub(time_ms)).unwrap_or(0)
}

fn is_far_ahead(append_time_ms: i64, now_ms: i64) -> bool {
    append_time_ms.saturating_sub(now_ms) > AHEAD_MAX_MS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::CleanupPolicy;
    use crate::identity::SegmentName;
    use crate::index::header::SegmentSummary;
    use crate::sample_log::SUMMARY;

    /// Four segments of 100 bytes and 10 entries, appended at 10, 20, 30 and 40 ms. The last one is active.
    fn segments() -> Vec<SegmentInfo> {
        let segment = |number: u64| SegmentInfo {
            name: SegmentName { base_offset: Offset::new(number * 10), base_index: RaftIndex::new(number * 10) },
            summary: (number < 3).then(|| SegmentSummary {
                end_offset: Offset::new(number * 10 + 10),
                end_index: RaftIndex::new(number * 10 + 10),
                last_append_time_ms: i64::try_from(number * 10 + 10).unwrap_or(0),
                log_bytes: 100,
                ..SUMMARY
            }),
            log_bytes: 100,
        };
        (0..4).map(segment).collect()
    }

    fn start_at(number: u64) -> Option<NewStart> {
        Some(NewStart { log_start_offset: Offset::new(number), raft_start: RaftIndex::new(number) })
    }

    fn config(retention_ms: Option<u64>, retention_bytes: Option<u64>) -> LogConfig {
        LogConfig { retention_ms, retention_bytes, ..LogConfig::default() }
    }

    const ALL: RaftIndex = RaftIndex::new(40);

    #[test]
    fn old_segments_are_deleted_but_never_the_active_one() {
        assert_eq!(new_start(&segments(), &config(Some(10), None), 31, ALL), start_at(20));
        assert_eq!(new_start(&segments(), &config(Some(10), None), 20, ALL), None);
        assert_eq!(new_start(&segments(), &config(Some(10), None), i64::MAX, ALL), start_at(30));
    }

    #[test]
    fn segments_that_exceed_retention_bytes_are_deleted() {
        assert_eq!(new_start(&segments(), &config(None, Some(250)), 0, ALL), start_at(10));
        assert_eq!(new_start(&segments(), &config(None, Some(400)), 0, ALL), None);
        assert_eq!(new_start(&segments(), &config(None, Some(0)), 0, ALL), start_at(30));
    }

    #[test]
    fn nothing_is_deleted_without_a_limit_with_another_policy_or_uncommitted() {
        assert_eq!(new_start(&segments(), &config(None, None), i64::MAX, ALL), None);
        let compacted = LogConfig { cleanup_policy: CleanupPolicy::Compact, ..config(Some(0), Some(0)) };
        assert_eq!(new_start(&segments(), &compacted, i64::MAX, ALL), None);
        assert_eq!(new_start(&segments(), &config(None, Some(0)), 0, RaftIndex::new(19)), start_at(10));
    }

    #[test]
    fn clock_that_moved_back_deletes_nothing() {
        assert_eq!(new_start(&segments(), &config(Some(10), None), i64::MIN, ALL), None);
    }
}
