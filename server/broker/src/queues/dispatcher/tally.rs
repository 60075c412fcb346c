//! Counts the records beyond the read position, so that a queue can limit a backlog of any length.
//!
//! Totals are kept for spans of offsets. If compaction or retention makes one wrong, the error ends with its span.

use std::collections::VecDeque;
use std::ops::Range;

use tidelog_proto::ids::Offset;

/// A span takes no further records at this number of offsets.
const SPAN_OFFSETS: u64 = 1024;

#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) records: usize,
    pub(super) bytes: u64,
    /// The first offset that is not counted yet.
    pub(super) end: Offset,
    spans: VecDeque<Span>,
}

#[derive(Debug)]
struct Span {
    offsets: Range<Offset>,
    records: usize,
    bytes: u64,
}

impl Tally {
    /// Adds a record behind all others.
    pub(super) fn add(&mut self, offset: Offset, value_bytes: u32) {
        let bytes = u64::from(value_bytes);
        match self.spans.back_mut().filter(|last| offset < last.offsets.start + SPAN_OFFSETS) {
            Some(last) => {
                last.offsets.end = offset.next();
                last.records += 1;
                last.bytes += bytes;
            }
            None => self.spans.push_back(Span { offsets: offset..offset.next(), records: 1, bytes }),
        }
        self.records += 1;
        self.bytes += bytes;
    }

    /// Subtracts a record. If that was never added, its span counts too little, which drops nothing.
    pub(super) fn remove(&mut self, offset: Offset, value_bytes: u32) {
        let place = self.spans.partition_point(|span| span.offsets.end <= offset);
        let Some(span) = self.spans.get_mut(place).filter(|span| span.offsets.contains(&offset)) else { return };
        let records = span.records.min(1);
        let bytes = span.bytes.min(value_bytes.into());
        span.records -= records;
        span.bytes -= bytes;
        self.records -= records;
        self.bytes -= bytes;
    }

    /// Forgets the first spans, as long as their offsets are passed.
    pub(super) fn forget(&mut self, is_passed: impl Fn(&Range<Offset>) -> bool) {
        while let Some(span) = self.spans.pop_front_if(|span| is_passed(&span.offsets)) {
            self.records -= span.records;
            self.bytes -= span.bytes;
        }
    }
}
