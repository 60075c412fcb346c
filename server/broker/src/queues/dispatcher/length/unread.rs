//! Counts the records beyond the read position, so that a queue can limit a backlog of any length.
//!
//! Totals are kept for spans of offsets. If compaction or retention makes one wrong, the error ends with its span.

use std::collections::VecDeque;
use std::ops::Range;

use tidelog_proto::ids::Offset;
use tidelog_raft::queues::MessageId;

use crate::queues::dispatcher::message_ids::MessageIds;

/// A span takes no further records at this number of offsets.
const SPAN_OFFSETS: u64 = 16 * 64;

#[derive(Debug, Default)]
pub(super) struct UnreadCounts {
    records: usize,
    bytes: u64,
    /// The first offset that is not counted yet.
    end: Offset,
    spans: VecDeque<Span>,
    /// The message IDs that the queue will know when it has read up to `end`. `None` until a counted record has one.
    message_ids: Option<MessageIds>,
}

#[derive(Debug)]
struct Span {
    offsets: Range<Offset>,
    records: usize,
    bytes: u64,
    /// A bit for each offset, which is set while its record counts.
    counted: [u64; 16],
}

impl Span {
    /// Sets the bit of an offset. Returns whether that has changed it.
    fn mark(&mut self, offset: Offset, counts: bool) -> bool {
        let distance = offset.get() - self.offsets.start.get();
        let word = &mut self.counted[usize::try_from(distance / 64).expect("a span is short")];
        let bit = 1 << (distance % 64);
        let before = *word;
        *word = if counts { before | bit } else { before & !bit };
        *word != before
    }
}

impl UnreadCounts {
    pub(super) const fn records(&self) -> usize {
        self.records
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the first offset that is neither read nor counted.
    pub(super) fn end(&self, position: Offset) -> Offset {
        self.end.max(position)
    }

    pub(super) const fn set_end(&mut self, end: Offset) {
        self.end = end;
    }

    /// Registers the ID of the next record, and checks whether the queue will drop that as a duplicate. `read` has the
    /// IDs up to the read position.
    pub(super) fn is_duplicate(&mut self, id: MessageId, window_ms: i64, read: &MessageIds) -> bool {
        let ids = self.message_ids.get_or_insert_with(|| read.clone());
        let original = ids.add(id, window_ms);
        ids.remove_forgotten();
        original.is_some()
    }

    pub(super) fn id_count(&self) -> usize {
        self.message_ids.as_ref().map_or(0, MessageIds::len)
    }

    /// Adds a record behind all others.
    pub(super) fn add(&mut self, offset: Offset, value_bytes: u32) {
        if self.spans.back().is_none_or(|last| offset >= last.offsets.start + SPAN_OFFSETS) {
            self.spans.push_back(Span { offsets: offset..offset, records: 0, bytes: 0, counted: [0; 16] });
        }
        let Some(span) = self.spans.back_mut() else { return };
        span.offsets.end = offset.next();
        span.mark(offset, true);
        span.records += 1;
        span.bytes += u64::from(value_bytes);
        self.records += 1;
        self.bytes += u64::from(value_bytes);
    }

    /// Subtracts a record, if it counts.
    pub(super) fn remove(&mut self, offset: Offset, value_bytes: u32) {
        let place = self.spans.partition_point(|span| span.offsets.end <= offset);
        let Some(span) = self.spans.get_mut(place).filter(|span| span.offsets.contains(&offset)) else { return };
        if span.mark(offset, false) {
            let bytes = span.bytes.min(value_bytes.into());
            span.records -= 1;
            span.bytes -= bytes;
            self.records -= 1;
            self.bytes -= bytes;
        }
    }

    /// Forgets what lies before a new read position.
    pub(super) fn advance(&mut self, position: Offset) {
        self.forget(|offsets| offsets.end <= position);
        if position > self.end {
            self.message_ids = None;
        }
    }

    /// Forgets the first spans, as long as their offsets are passed.
    pub(super) fn forget(&mut self, is_passed: impl Fn(&Range<Offset>) -> bool) {
        while let Some(span) = self.spans.pop_front_if(|span| is_passed(&span.offsets)) {
            self.records -= span.records;
            self.bytes -= span.bytes;
        }
    }
}
