//! Quick checks of whether a log needs clean-up, so that a partition with nothing to do costs next to nothing. They do
//! no I/O and allocate nothing.

use tidelog_proto::ids::Offset;

use super::age_ms;
use crate::config::LogConfig;
use crate::reader::LogReader;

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
