//! Merges partitions by timestamp within a fixed amount of memory. Does no I/O.
//!
//! The merge needs the timestamp of the next record of every partition, but it cannot hold a batch of each: 4,096
//! batches of 1 MiB are 4 GiB. Two rules bound its memory, whatever the sizes and the timestamps are:
//!
//! - **Read what is needed first.** Each read asks for a limited range of offsets. The partition whose buffered records
//!   run out first is read next, while the buffer has room.
//! - **Evict what is needed last.** If the buffer overflows, the merge drops the records with the latest turn. It keeps
//!   the timestamp of the first dropped record, and reads the partition again when that time comes.

mod chunk;
mod source;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeSet, BinaryHeap};
use std::ops::Range;
use std::sync::Arc;

use tidelog_proto::batch::BatchError;
use tidelog_proto::ids::{Offset, TopicName};

use self::chunk::ChunkBuilder;
use self::source::{Head, Source};
use super::cursor::ReplayCursor;
use crate::{ConsumedBatch, ConsumedRecord};

/// The bounds of the size of a chunk, which is the unit of eviction. A larger record has a chunk of its own.
const CHUNK_BYTES_MIN: usize = 1024;
const CHUNK_BYTES_MAX: usize = 32 * 1024;

/// A merge. Partitions are named by their index in the cursor.
#[derive(Debug)]
pub(super) struct Merge {
    topic: Arc<TopicName>,
    sources: Vec<Source>,
    limits: Limits,
    /// The partitions that have not ended, earliest first. An entry is brought up to date when it reaches the top.
    heads: BinaryHeap<Reverse<(Head, usize)>>,
    /// The partitions that can be read, by [`Source::read_due`].
    readable: BTreeSet<(Head, usize)>,
    /// The partitions with buffered records, by [`Source::last_chunk_due_ms`].
    evictable: BTreeSet<(i64, usize)>,
    /// The memory of all chunks. It exceeds the buffer only if a single record does.
    held_bytes: usize,
    /// The memory that is set aside for the reads in progress.
    reserved_bytes: usize,
    /// The partitions whose read an eviction has ended, until the caller has cancelled it.
    cancelled: Vec<usize>,
}

#[derive(Clone, Copy, Debug)]
struct Limits {
    buffer_bytes: usize,
    /// The merge reads ahead only up to this. The gap to `buffer_bytes` keeps it from reading what it has just evicted.
    read_ahead_bytes: usize,
    /// The size of a read if the partitions advance equally.
    read_bytes_min: usize,
    /// The size of a read for a partition that is far behind in time, and so supplies all records.
    read_bytes_max: usize,
    chunk_bytes: usize,
}

/// The result of [`Merge::pop`].
#[derive(Debug)]
pub(super) enum Popped {
    Record(usize, ConsumedRecord),
    PartitionEnded(usize),
    /// The next record depends on a read.
    Blocked,
    Ended,
}

impl Merge {
    pub(super) fn new(cursor: &ReplayCursor, buffer_bytes: usize) -> Self {
        let unfinished = cursor.partitions().filter(|(_, offsets)| !offsets.is_empty()).count();
        let share_bytes = buffer_bytes / unfinished.max(1);
        let read_bytes_max = buffer_bytes / 8;
        let limits = Limits {
            buffer_bytes,
            read_ahead_bytes: buffer_bytes / 4 * 3,
            read_bytes_min: (share_bytes / 2).min(read_bytes_max).max(1),
            read_bytes_max,
            chunk_bytes: (share_bytes / 4).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX),
        };
        let source = |(partition, offsets)| Source::new(partition, offsets, limits.read_bytes_min);
        let sources: Vec<Source> = cursor.partitions().map(source).collect();
        let heads = (0..sources.len()).map(|index| Reverse((Head::Unknown, index))).collect();
        let readable = sources.iter().enumerate().filter_map(|(index, it)| Some((it.read_due()?, index))).collect();
        Self {
            topic: Arc::new(cursor.topic.clone()),
            sources,
            limits,
            heads,
            readable,
            evictable: BTreeSet::new(),
            held_bytes: 0,
            reserved_bytes: 0,
            cancelled: Vec::new(),
        }
    }

    pub(super) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns the earliest record, if the next timestamp of every partition is known and that record is buffered.
    pub(super) fn pop(&mut self) -> Popped {
        loop {
            let Some(mut top) = self.heads.peek_mut() else { return Popped::Ended };
            let Reverse((head, index)) = *top;
            let source = &mut self.sources[index];
            if source.has_ended() {
                PeekMut::pop(top);
                return Popped::PartitionEnded(index);
            }
            if source.head() != head {
                *top = Reverse((source.head(), index));
                continue;
            }
            drop(top);
            if source.is_at_last_of_chunk() {
                return self.pop_last_of_chunk(index);
            }
            return source.pop(&self.topic).map_or(Popped::Blocked, |record| Popped::Record(index, record));
        }
    }

    /// Returns the record that empties a partition's first chunk, and frees the chunk.
    fn pop_last_of_chunk(&mut self, index: usize) -> Popped {
        let topic = Arc::clone(&self.topic);
        let read_bytes_max = self.limits.read_bytes_max;
        let (record, freed_bytes) = self.change(index, |source| {
            let record = source.pop(&topic);
            let freed_bytes = source.drop_first_chunk();
            if source.chunk_count() == 0 {
                // The partition has run dry, so its reads are too small for its part of the records.
                source.read_bytes = read_bytes_max.min(source.read_bytes * 2);
            }
            (record, freed_bytes)
        });
        self.held_bytes -= freed_bytes;
        record.map_or(Popped::Blocked, |record| Popped::Record(index, record))
    }

    /// Returns the next read to begin, if one is needed now or fits into the buffer.
    pub(super) fn begin_read(&mut self) -> Option<(usize, Range<Offset>)> {
        let is_blocking = |index: &usize| {
            let source = &self.sources[*index];
            source.chunk_count() == 0 && source.read_due().is_some()
        };
        let index = match self.top().filter(is_blocking) {
            Some(index) => index,
            None => {
                let &(due, index) = self.readable.first()?;
                let needed_bytes = self.held_bytes + self.reserved_bytes + self.sources[index].read_bytes;
                (due == Head::Unknown || needed_bytes <= self.limits.read_ahead_bytes).then_some(index)?
            }
        };
        Some((index, self.change(index, Source::begin_read)))
    }

    /// Buffers the records of a batch, as far as they are needed before those that would have to be evicted for them.
    /// The caller then cancels the reads of [`Merge::take_cancelled`].
    ///
    /// # Errors
    /// If the batch cannot be decoded. The records before the error are buffered.
    pub(super) fn add(&mut self, index: usize, batch: &ConsumedBatch) -> Result<(), BatchError> {
        let records = batch.records()?;
        let mut builder = ChunkBuilder::default();
        let mut next = batch.from;
        for record in records.views() {
            let has_room = record.as_ref().is_ok_and(|record| builder.has_room(record, self.limits.chunk_bytes));
            if !has_room {
                self.push(index, &mut builder, batch, next);
                if self.cancelled.contains(&index) {
                    return Ok(());
                }
            }
            let record = record?;
            next = record.offset.next();
            builder.push(record);
        }
        self.push(index, &mut builder, batch, batch.next_offset());
        Ok(())
    }

    /// Returns the partitions whose reads must be cancelled.
    pub(super) fn take_cancelled(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.cancelled)
    }

    pub(super) fn complete_read(&mut self, index: usize) {
        self.change(index, Source::complete_read);
    }

    pub(super) fn postpone_read(&mut self, index: usize) {
        self.change(index, Source::end_read);
    }

    /// Ends a read that has failed. Returns whether the partition still has buffered records.
    pub(super) fn fail_read(&mut self, index: usize) -> bool {
        self.change(index, Source::fail_read);
        self.sources[index].chunk_count() > 0
    }

    /// Continues a partition at a later offset, after its read has failed.
    pub(super) fn continue_at(&mut self, index: usize, offset: Offset) {
        self.change(index, |source| source.skip_to(offset));
    }

    /// Buffers the builder's records, after which the partition continues at `next`. Then evicts what does not fit.
    fn push(&mut self, index: usize, builder: &mut ChunkBuilder, batch: &ConsumedBatch, next: Offset) {
        let mut latest_ms = self.sources[index].latest_ms();
        let Some(chunk) = builder.finish(batch, &mut latest_ms) else {
            return self.change(index, |source| source.skip_to(next));
        };
        self.held_bytes += chunk.bytes;
        self.change(index, |source| source.push(chunk, next, latest_ms));

        while self.held_bytes > self.limits.buffer_bytes {
            // The next record stays, however large it is, because the merge could not advance without it.
            let is_next = |index: &usize| self.top() == Some(*index) && self.sources[*index].chunk_count() == 1;
            let mut latest_first = self.evictable.iter().rev().map(|(_, index)| *index);
            let Some(latest) = latest_first.find(|index| !is_next(index)) else { break };
            self.evict(latest);
        }
    }

    fn evict(&mut self, index: usize) {
        if self.change(index, Source::end_read) {
            self.cancelled.push(index);
        }
        self.held_bytes -= self.change(index, Source::evict);
        self.sources[index].read_bytes = self.limits.read_bytes_min;
    }

    /// Returns the partition that the merge turns to next.
    fn top(&self) -> Option<usize> {
        self.heads.peek().map(|Reverse((_, index))| *index)
    }

    /// Changes a partition, and keeps `readable`, `evictable` and `reserved_bytes` in step with it.
    fn change<T>(&mut self, index: usize, change: impl FnOnce(&mut Source) -> T) -> T {
        let source = &mut self.sources[index];
        let read_due = source.read_due();
        let last_chunk_due_ms = source.last_chunk_due_ms();
        self.reserved_bytes -= source.reserved_bytes();
        let result = change(source);
        self.reserved_bytes += source.reserved_bytes();
        move_entry(&mut self.readable, index, read_due, source.read_due());
        move_entry(&mut self.evictable, index, last_chunk_due_ms, source.last_chunk_due_ms());
        result
    }
}

/// Changes the key under which a partition is in a set. `None` means that it is not in the set.
fn move_entry<K: Ord>(set: &mut BTreeSet<(K, usize)>, index: usize, before: Option<K>, after: Option<K>) {
    if before != after {
        if let Some(before) = before {
            set.remove(&(before, index));
        }
        set.extend(after.map(|after| (after, index)));
    }
}
