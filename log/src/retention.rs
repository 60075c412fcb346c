//! Retention by age and size. Also decides when an idle active segment must roll, so that clean-up can process it.
//!
//! Age is measured from the leader's append time, not from the timestamps of records: replayed old records must not
//! expire at once, and all replicas must agree.

pub(crate) mod append_times;
mod due;

use tidelog_proto::ids::{Offset, RaftIndex};

use crate::config::LogConfig;
use crate::reader::{LogReader, SegmentInfo};
use crate::retention::append_times::ActiveSegment;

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

/// Returns the milliseconds from `time_ms` to `now_ms`, or 0 if `time_ms` is in the future.
fn age_ms(now_ms: i64, time_ms: i64) -> u64 {
    u64::try_from(now_ms.saturating_sub(time_ms)).unwrap_or(0)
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
