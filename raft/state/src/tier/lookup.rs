//! Answers about age and size that need only the rows, and so no download.

use tidelog_log::LogConfig;
use tidelog_proto::ids::Offset;

use super::row::{Point, Span};
use super::state::TierState;

impl TierState {
    /// Returns the first offset that retention keeps of the objects; `None` if it deletes none. `waiting_bytes` is the
    /// size of the entries that are not uploaded yet.
    #[must_use]
    pub fn retention_start(&self, config: &LogConfig, now_ms: i64, waiting_bytes: u64) -> Option<Offset> {
        if self.is_copy || !config.cleanup_policy.deletes() {
            return None;
        }
        let mut rest_bytes = self.stored_bytes() + waiting_bytes;
        let mut start = None;
        for span in self.spans() {
            rest_bytes -= span.bytes;
            let is_old = config.retention_ms.is_some_and(|ms| span.last_append_ms.saturating_add_unsigned(ms) < now_ms);
            let is_surplus = config.retention_bytes.is_some_and(|kept_bytes| rest_bytes >= kept_bytes);
            if !is_old && !is_surplus {
                break;
            }
            start = Some(span.end.offset);
        }
        start
    }

    /// Estimates when the record at `offset` was appended, as if those of its row had come at a steady rate.
    #[must_use]
    pub fn estimated_append_ms(&self, offset: Offset) -> Option<i64> {
        let span = self.spans().find(|span| offset < span.end.offset)?;
        let passed = i128::from(offset.distance_from(span.start.offset).unwrap_or(0));
        let count = i128::from(span.end.offset.distance_from(span.start.offset).unwrap_or(0));
        let took_ms = i128::from(span.last_append_ms.saturating_sub(span.first_append_ms));
        i64::try_from(i128::from(span.first_append_ms) + took_ms * passed / count.max(1)).ok()
    }

    /// Returns the start of the first row with an entry that was appended at or after `since_ms`.
    #[must_use]
    pub fn first_row_since(&self, since_ms: i64) -> Option<Point> {
        self.spans().find(|span| span.last_append_ms >= since_ms).map(|span| span.start)
    }

    fn spans(&self) -> impl Iterator<Item = &Span> {
        self.rows.iter().map(|row| &row.span)
    }
}
