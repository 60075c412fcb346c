//! The position at which a sequential reader continues.

use std::ptr;
use std::sync::{Arc, Weak};

use tidelog_proto::batch::BATCH_HEADER_BYTES;
use tidelog_proto::frame::FRAME_HEADER_BYTES;
use tidelog_proto::ids::Offset;

use crate::continuity::{FrameChain, FrameMeta};
use crate::segment::Segment;
use crate::segment::committed_end::CommittedEnd;
use crate::segment::cursor::{FrameCursor, SEEK_BYTES};
use crate::view::LogView;

/// How many bytes must be read to learn the length of a frame.
const HEADERS_BYTES: u64 = (FRAME_HEADER_BYTES + BATCH_HEADER_BYTES) as u64;

/// The position of a sequential reader, for [`LogReader::read_on`](crate::LogReader::read_on). It is an offset with a
/// cached byte position, and keeps no file open. If the log changes so that the byte position is stale, the next read
/// looks up the offset again.
#[derive(Clone, Debug)]
pub struct ReadPlace {
    offset: Offset,
    /// The cached position of the next frame. `None` if the next read has to look up the offset.
    frame: Option<FramePosition>,
}

/// The cached byte position at which a frame starts.
#[derive(Clone, Debug)]
struct FramePosition {
    /// The segment that holds the frame. The reference is weak, so that it keeps no file open. It still reserves the
    /// segment's memory address, so segments can safely be compared by pointer.
    segment: Weak<Segment>,
    position_bytes: u64,
    chain: FrameChain,
    /// How many times the log had been truncated when this position was cached. A further truncation invalidates the
    /// position.
    truncations: u64,
}

impl ReadPlace {
    /// Creates a reader position at an offset. The first read looks up the byte position.
    #[must_use]
    pub const fn at(offset: Offset) -> Self {
        Self { offset, frame: None }
    }

    /// Returns the offset of the next read.
    #[must_use]
    pub const fn offset(&self) -> Offset {
        self.offset
    }

    pub(super) const fn has_position(&self) -> bool {
        self.frame.is_some()
    }

    /// Creates a reader position from a cursor in segment number `number`.
    pub(super) fn of_cursor(cursor: &FrameCursor<'_>, view: &LogView, number: usize) -> Self {
        let (position_bytes, chain) = cursor.position();
        let segment = Arc::downgrade(&view.segments[number]);
        let frame = FramePosition { segment, position_bytes, chain, truncations: view.truncations };
        Self { offset: chain.next_offset, frame: Some(frame) }
    }

    /// Returns a cursor at the cached byte position. `None` unless that position is still valid for `offset` in segment
    /// number `number`.
    pub(super) fn cursor<'a>(
        &self,
        view: &'a LogView,
        committed: CommittedEnd,
        number: usize,
        offset: Offset,
    ) -> Option<FrameCursor<'a>> {
        let frame = self.frame.as_ref().filter(|frame| offset == self.offset && frame.is_in(view, number))?;
        let start = (frame.position_bytes, frame.chain);
        Some(FrameCursor::new(&view.segments[number], committed, view.segment_bytes(number), start, SEEK_BYTES))
    }

    /// Returns whether everything that a read of `max_bytes` needs is known to be in memory.
    pub(super) fn is_in_memory(&self, view: &LogView, committed: CommittedEnd, max_bytes: u64) -> bool {
        let number = view.segment_of_offset(self.offset);
        let Some(mut cursor) = self.cursor(view, committed, number, self.offset) else { return false };
        let (position_bytes, _) = cursor.position();
        let end_bytes = view.segment_bytes(number);

        // Only this segment's file is checked, so a read that would continue into the next segment counts as not in
        // memory.
        let is_last = number + 1 == view.segments.len();
        let is_there = |bytes: u64| {
            let wanted_end = position_bytes.saturating_add(bytes);
            (is_last || wanted_end <= end_bytes)
                && view.segments[number].is_in_memory(position_bytes..wanted_end.min(end_bytes))
        };

        // A read returns its first batch whole, even if it exceeds `max_bytes`, so all of that batch must be in memory.
        let is_next_there = |frame: Option<FrameMeta>| {
            frame.is_none_or(|frame| frame.frame_bytes <= max_bytes || is_there(frame.frame_bytes))
        };
        is_there(max_bytes.max(HEADERS_BYTES)) && cursor.peek().is_ok_and(is_next_there)
    }
}

impl FramePosition {
    /// Returns whether this cached position belongs to segment number `number` of `view` and is still valid.
    fn is_in(&self, view: &LogView, number: usize) -> bool {
        let is_segment = |segment: &Arc<Segment>| ptr::eq(self.segment.as_ptr(), Arc::as_ptr(segment));
        self.truncations == view.truncations && view.segments.get(number).is_some_and(is_segment)
    }
}
