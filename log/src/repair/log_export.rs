//! Exports the entries of a log for another replica.

use std::ops::Range;
use std::sync::Arc;

use tidelog_proto::frame::Frame;
use tidelog_proto::ids::RaftIndex;

use crate::continuity::FrameChain;
use crate::reader::{LogReader, ReadError, read_segment_entries};
use crate::segment::committed_end::CommittedEnd;
use crate::segment::cursor::FrameCursor;
use crate::view::lookup::cursor_at_index;
use crate::view::{LogView, SharedLog};

/// Reads the committed entries of a log, compacted or not. Works on a fixed view of the log, so later compactions do
/// not affect it.
#[derive(Debug)]
pub struct LogSource {
    shared: Arc<SharedLog>,
    view: Arc<LogView>,
    committed: CommittedEnd,
    /// The number of the segment to read next. `place` is the position within it, or `None` until its first frame has
    /// been located.
    number: usize,
    place: Option<(u64, FrameChain)>,
    wanted: Range<RaftIndex>,
}

/// Consecutive exported entries, all from the same segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPart {
    /// The entries, at least one.
    pub frames: Vec<Frame>,
    /// Whether entries may be missing between the frames.
    pub is_compacted: bool,
    /// The wall-clock time at which compaction first covered the whole segment. The segment's tombstones may be removed
    /// `delete_retention_ms` later.
    pub tombstones_since_ms: Option<i64>,
    /// Whether the next part belongs to another segment.
    pub ends_segment: bool,
}

impl LogReader {
    /// Starts an export of the committed entries in the range `wanted`.
    #[must_use]
    pub fn source(&self, wanted: Range<RaftIndex>) -> LogSource {
        // Load the committed end before the view. Committed entries are never truncated, so an older committed end is
        // still valid for a newer view.
        let committed = self.shared.committed();
        let view = self.shared.view.load();
        let number = view.segment_of_index(wanted.start);
        LogSource {
            shared: Arc::clone(&self.shared),
            view,
            committed,
            number,
            place: None,
            wanted: wanted.start..wanted.end.min(committed.index),
        }
    }
}

impl LogSource {
    /// Returns the next entries, up to `max_bytes` but at least one, or `None` at the end.
    ///
    /// # Errors
    /// A segment is damaged, was deleted, or could not be read.
    pub fn next_part(&mut self, max_bytes: u64) -> Result<Option<LogPart>, ReadError> {
        let part = self.find_part(max_bytes);
        if let Err(ReadError::Damaged(damage)) = &part {
            self.shared.report(damage);
        }
        part
    }

    fn find_part(&mut self, max_bytes: u64) -> Result<Option<LogPart>, ReadError> {
        while let Some(segment) = self.view.segments.get(self.number).filter(|_| !self.wanted.is_empty()) {
            let cursor = match self.place.take() {
                Some(place) => {
                    let end_bytes = self.view.segment_bytes(self.number);
                    Some(FrameCursor::new(segment, self.committed, end_bytes, place, max_bytes))
                }
                None => cursor_at_index(&self.view, self.committed, self.number, self.wanted.start)?,
            };
            let Some(mut cursor) = cursor else { break };
            cursor.step(max_bytes);
            let mut frames = Vec::new();
            let mut read_bytes = 0;
            let is_full = read_segment_entries(&mut cursor, self.wanted.end, max_bytes, &mut read_bytes, &mut frames)?;
            // Report where the segment ends, so that the importing replica ends its own segment at the same entry.
            let ends_segment = !is_full || cursor.peek()?.is_none();
            self.place = (!ends_segment).then(|| cursor.position());
            self.number += usize::from(ends_segment);
            let Some(last) = frames.last() else { if is_full { break } else { continue } };
            self.wanted.start = last.stamp().index.next();
            let summary = segment.summary;
            return Ok(Some(LogPart {
                frames,
                is_compacted: summary.is_some_and(|summary| summary.is_compacted),
                tombstones_since_ms: summary.and_then(|summary| summary.tombstones_since_ms),
                ends_segment,
            }));
        }
        Ok(None)
    }
}
