//! One partition of a merge: its buffered records, and how much of it is read next.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use tidelog_proto::ids::{Offset, PartitionId, TopicName};

use super::chunk::Chunk;
use crate::ConsumedRecord;

/// A read covers at most this many times the offsets of the last one, because later records may be larger.
const GROWTH_MAX: u64 = 64;

/// A partition of a merge.
///
/// Invariant: `chunks` holds all records from the replay's position up to `unread.start`.
#[derive(Debug)]
pub(super) struct Source {
    partition: PartitionId,
    chunks: VecDeque<Chunk>,
    unread: Range<Offset>,
    /// The timestamp of the first unread record, if the record was evicted. It lets the merge go on without the record.
    evicted_ms: Option<i64>,
    /// The latest timestamp so far. The merge needs the unread records when it reaches this time.
    latest_ms: i64,
    /// How much memory the next read should fill.
    pub(super) read_bytes: usize,
    /// The offsets and the bytes that the last read has brought, from which the size of the next one is estimated.
    last_read: Option<Density>,
    read: Option<Read>,
    /// Whether the last read has failed. It is not repeated before the buffered records are returned.
    has_failed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Density {
    offsets: u64,
    bytes: u64,
}

/// A read in progress.
#[derive(Debug)]
struct Read {
    offsets: Range<Offset>,
    reserved_bytes: usize,
    received_bytes: usize,
}

/// What a merge knows of the next record of a partition. The order is that in which the merge turns to partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Head {
    /// The partition must be read before any record can be returned, because it may have the earliest one.
    Unknown,
    /// The timestamp of the record.
    At(i64),
}

impl Source {
    pub(super) const fn new(partition: PartitionId, unread: Range<Offset>, read_bytes: usize) -> Self {
        Self {
            partition,
            chunks: VecDeque::new(),
            unread,
            evicted_ms: None,
            latest_ms: i64::MIN,
            read_bytes,
            last_read: None,
            read: None,
            has_failed: false,
        }
    }

    pub(super) fn head(&self) -> Head {
        let buffered = self.chunks.front().and_then(Chunk::first).map(|entry| entry.timestamp_ms);
        buffered.or(self.evicted_ms).map_or(Head::Unknown, Head::At)
    }

    pub(super) fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    /// Checks whether all records were returned, and the read has ended.
    pub(super) fn has_ended(&self) -> bool {
        self.chunks.is_empty() && self.unread.is_empty() && self.read.is_none()
    }

    /// Returns when the merge needs the next read; `None` if no read can begin.
    pub(super) fn read_due(&self) -> Option<Head> {
        let must_wait = self.read.is_some() || (self.has_failed && !self.chunks.is_empty());
        if must_wait || self.unread.is_empty() {
            return None;
        }
        Some(if self.head() == Head::Unknown { Head::Unknown } else { Head::At(self.latest_ms) })
    }

    /// Returns when the merge reaches the last chunk.
    pub(super) fn last_chunk_due_ms(&self) -> Option<i64> {
        self.chunks.back().map(|chunk| chunk.due_ms)
    }

    /// Returns the memory that is set aside for the read in progress.
    pub(super) fn reserved_bytes(&self) -> usize {
        self.read.as_ref().map_or(0, |read| read.reserved_bytes)
    }

    pub(super) const fn latest_ms(&self) -> i64 {
        self.latest_ms
    }

    /// Checks whether the next record is the last of its chunk.
    pub(super) fn is_at_last_of_chunk(&self) -> bool {
        self.chunks.front().is_some_and(|chunk| chunk.len() == 1)
    }

    /// Returns the next record, if it is buffered. The caller drops the chunk if that empties it.
    pub(super) fn pop(&mut self, topic: &Arc<TopicName>) -> Option<ConsumedRecord> {
        self.chunks.front_mut()?.pop(topic, self.partition)
    }

    /// Drops the first chunk, and returns the memory that it took.
    pub(super) fn drop_first_chunk(&mut self) -> usize {
        let bytes = self.chunks.pop_front().map_or(0, |chunk| chunk.bytes);
        self.release_queue();
        bytes
    }

    /// Appends a chunk, after which the partition continues at `next`.
    pub(super) fn push(&mut self, chunk: Chunk, next: Offset, latest_ms: i64) {
        if let Some(read) = &mut self.read {
            read.received_bytes += chunk.bytes;
        }
        self.chunks.push_back(chunk);
        self.latest_ms = latest_ms;
        self.skip_to(next);
    }

    /// Notes that the offsets below `next` have no further records.
    pub(super) fn skip_to(&mut self, next: Offset) {
        if next > self.unread.start {
            self.unread.start = next;
            self.evicted_ms = None;
        }
    }

    /// Drops the last chunk, so that its records are read again. Returns the memory that it took. The read in progress
    /// must have been ended, because it would leave a gap.
    pub(super) fn evict(&mut self) -> usize {
        let Some(chunk) = self.chunks.pop_back() else { return 0 };
        if let Some(first) = chunk.first() {
            self.unread.start = first.offset;
            self.evicted_ms = Some(first.timestamp_ms);
            self.latest_ms = chunk.due_ms.max(first.timestamp_ms);
        }
        self.release_queue();
        chunk.bytes
    }

    /// Begins a read of about `read_bytes`, and returns its offsets. The first read asks for one offset, and so gets
    /// one batch.
    pub(super) fn begin_read(&mut self) -> Range<Offset> {
        let count = self.last_read.map_or(1, |Density { offsets, bytes }| {
            let fitting = offsets.saturating_mul(self.read_bytes as u64).checked_div(bytes).unwrap_or(u64::MAX);
            fitting.min(offsets.saturating_mul(GROWTH_MAX)).max(1)
        });
        let end = self.unread.start.checked_add(count).map_or(self.unread.end, |end| end.min(self.unread.end));
        let offsets = self.unread.start..end;
        self.read = Some(Read { offsets: offsets.clone(), reserved_bytes: self.read_bytes, received_bytes: 0 });
        self.has_failed = false;
        offsets
    }

    /// Ends the read, which has brought all records of its offsets.
    pub(super) fn complete_read(&mut self) {
        if let Some(read) = &self.read {
            self.skip_to(read.offsets.end);
        }
        self.end_read();
    }

    /// Ends the read, if there is one, and returns whether there was.
    pub(super) fn end_read(&mut self) -> bool {
        let Some(read) = self.read.take() else { return false };
        if let Some(offsets @ 1..) = self.unread.start.distance_from(read.offsets.start) {
            self.last_read = Some(Density { offsets, bytes: read.received_bytes as u64 });
        }
        true
    }

    pub(super) fn fail_read(&mut self) {
        self.end_read();
        self.has_failed = true;
    }

    /// Shrinks the queue of chunks. Otherwise each partition would keep the room of the most that it has ever held.
    fn release_queue(&mut self) {
        if self.chunks.capacity() > 4 * self.chunks.len().max(1) {
            self.chunks.shrink_to(2 * self.chunks.len());
        }
    }
}
