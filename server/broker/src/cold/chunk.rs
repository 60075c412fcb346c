//! Reads batches and entries from a downloaded chunk. Results are copies, so a slow consumer keeps nothing in the cache.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_log::{ReadBatches, ReadError, TimestampOffset};
use tidelog_proto::api::IsolationLevel;
use tidelog_proto::batch::{BatchError, DecodeLimits, RecordBatch};
use tidelog_proto::frame::{Frame, FrameSeed, FrameView};
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::tier::Chunk;

use super::cache::{Cache, Content, Key, Piece};

/// A chunk in memory. It takes room in the cache, so hold it only for one read.
#[derive(Clone, Debug)]
pub struct ColdChunk {
    pub(super) piece: Arc<Piece>,
    pub(super) chunk: Chunk,
    pub(super) seed: FrameSeed,
    pub(super) cache: Arc<Cache>,
    pub(super) key: Key,
}

/// Finds the frames in the bytes of a chunk; `None` if one is invalid.
pub(super) fn parse(seed: FrameSeed, chunk: &Chunk, frames: Bytes) -> Option<Content> {
    let mut positions = Vec::with_capacity(frames.len().min(chunk.frame_count as usize));
    let mut position = 0;
    while position < frames.len() {
        positions.push(position);
        position += FrameView::parse(seed, &frames[position..]).ok()?.frame_bytes();
    }
    Some(Content { frames, positions, ..Content::default() })
}

impl ColdChunk {
    pub(crate) fn offsets(&self) -> Range<Offset> {
        self.chunk.span.start.offset..self.chunk.span.end.offset
    }

    /// Tells the cache that a consumer has read up to `offset`. A chunk that it has passed is evicted first.
    pub(crate) fn note_progress(&self, offset: Offset) {
        if offset >= self.offsets().end {
            self.cache.finish(self.key);
        }
    }

    /// Reads like [`LogReader::read`](tidelog_log::LogReader::read), at most to the end of the chunk. Also returns
    /// whether it has skipped an aborted batch.
    pub(crate) fn read(
        &self,
        isolation: IsolationLevel,
        offsets: Range<Offset>,
        max_bytes: u64,
    ) -> Result<(ReadBatches, bool), ReadError> {
        let mut found = ReadBatches { batches: Vec::new(), next_offset: offsets.start };
        let mut has_skipped = false;
        let mut read_bytes = 0;
        for (number, frame) in self.batches_in(offsets.clone()) {
            if read_bytes > 0 && read_bytes + frame.frame_bytes() as u64 > max_bytes {
                return Ok((found, has_skipped));
            }
            read_bytes += frame.frame_bytes() as u64;
            found.next_offset = frame.next_offset();
            if isolation == IsolationLevel::ReadCommitted && self.chunk.is_aborted(number) {
                has_skipped = true;
            } else {
                found.batches.push(self.copy_batch(&frame)?);
            }
        }
        found.next_offset = found.next_offset.max(self.offsets().end.min(offsets.end));
        Ok((found, has_skipped))
    }

    /// Returns the append time of the batch with this offset, if the chunk has it.
    pub(crate) fn append_time_ms(&self, offset: Offset) -> Option<i64> {
        self.batches_in(offset..offset.next()).next().map(|(_, frame)| frame.header.stamp.append_time_ms)
    }

    /// Returns the entry with this index, if the chunk has it.
    pub(crate) fn entry(&self, index: RaftIndex) -> Option<Frame> {
        let (_, frame) = self.frames_after(|frame| frame.header.stamp.index < index).next()?;
        let copy = Frame::from_parts(self.seed, &frame.header.encode(), Bytes::copy_from_slice(frame.body));
        copy.ok().filter(|frame| frame.stamp().index == index)
    }

    /// Finds the first record within `offsets` whose timestamp is `timestamp` or later.
    pub(crate) fn first_record_since(
        &self,
        timestamp: i64,
        offsets: Range<Offset>,
        limits: DecodeLimits,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        for (_, frame) in self.batches_in(offsets.clone()) {
            if frame.batch().is_none_or(|batch| batch.is_control() || batch.max_timestamp() < timestamp) {
                continue;
            }
            let unreadable = |error| self.unreadable(&frame, error);
            for record in self.copy_batch(&frame)?.records(limits).map_err(unreadable)? {
                let record = record.map_err(unreadable)?;
                if record.timestamp >= timestamp && offsets.contains(&record.offset) {
                    return Ok(Some(TimestampOffset { offset: record.offset, timestamp: record.timestamp }));
                }
            }
        }
        Ok(None)
    }

    fn batches_in(&self, offsets: Range<Offset>) -> impl Iterator<Item = (usize, FrameView<'_>)> {
        self.frames_after(move |frame| frame.next_offset() <= offsets.start)
            .take_while(move |(_, frame)| frame.base_offset().max(offsets.start) < offsets.end)
            .filter(|(_, frame)| frame.header.frame_type.carries_batch())
    }

    /// Lists the frames with their numbers, from the first on that `is_passed` rejects.
    fn frames_after(&self, is_passed: impl Fn(&FrameView<'_>) -> bool) -> impl Iterator<Item = (usize, FrameView<'_>)> {
        let Content { frames, positions, .. } = &self.piece.content;
        let view =
            |position: &usize| FrameView::parse(self.seed, &frames[*position..]).expect("parsed at its download");
        let first = positions.partition_point(|position| is_passed(&view(position)));
        (first..).zip(positions[first..].iter().map(view))
    }

    fn copy_batch(&self, frame: &FrameView<'_>) -> Result<RecordBatch, ReadError> {
        RecordBatch::parse(Bytes::copy_from_slice(frame.body)).map_err(|error| self.unreadable(frame, error))
    }

    fn unreadable(&self, frame: &FrameView<'_>, error: BatchError) -> ReadError {
        ReadError::Batch { position_bytes: self.chunk.position_bytes, base_offset: frame.base_offset(), error }
    }
}
