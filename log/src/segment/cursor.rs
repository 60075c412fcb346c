//! Iterates over a segment's frames from a given position, and reads little more than it needs.

use std::io;

use bytes::Bytes;
use tidelog_proto::frame::{FRAME_HEADER_BYTES, Frame, FrameError, FrameView, MAX_FRAME_BODY_BYTES};
use tidelog_proto::ids::RaftIndex;

use crate::continuity::{Density, FrameChain, FrameMeta};
use crate::damage::{Damage, Fault};
use crate::mapped_file::verifying;
use crate::segment::Segment;
use crate::segment::committed_end::CommittedEnd;
use crate::segment::later_frames::after_damage;
use crate::segment::scan::{ScanError, density_of};

/// Bytes per read during a search.
pub(crate) const SEEK_BYTES: u64 = 16 * 1024;

/// Bytes per slice of the mapping. It can be large, because taking a slice copies nothing.
const SLICE_BYTES: u64 = 1024 * 1024;

/// A position between two frames of a segment.
pub(crate) struct FrameCursor<'a> {
    segment: &'a Segment,
    committed: CommittedEnd,
    /// The end position of the last frame that this reader can see.
    end_bytes: u64,
    position_bytes: u64,
    chain: FrameChain,
    /// Whether compaction may have left gaps between frames. If not, the cursor reports a gap as damage.
    density: Density,
    /// Whether the position comes from an index entry and has not been checked against the frame there yet.
    is_from_index: bool,
    /// Bytes read from the segment, starting at `chunk_start_bytes`.
    chunk: Bytes,
    chunk_start_bytes: u64,
    /// Bytes per read.
    step_bytes: u64,
}

impl<'a> FrameCursor<'a> {
    pub(crate) fn new(
        segment: &'a Segment,
        committed: CommittedEnd,
        end_bytes: u64,
        (position_bytes, chain): (u64, FrameChain),
        step_bytes: u64,
    ) -> Self {
        Self {
            segment,
            committed,
            end_bytes,
            position_bytes,
            chain,
            density: density_of(segment.summary.as_ref()),
            is_from_index: false,
            chunk: Bytes::new(),
            chunk_start_bytes: position_bytes,
            step_bytes: step_bytes.max(1),
        }
    }

    /// Marks the cursor's position as coming from an index entry. The frame at that position must then match the entry
    /// exactly.
    pub(crate) fn at_index_entry(mut self) -> Self {
        self.is_from_index = true;
        self
    }

    /// Sets how many bytes the cursor reads at a time, at least `SEEK_BYTES`. Call it after seeking, to read in larger
    /// chunks.
    pub(crate) fn step(&mut self, bytes: u64) {
        self.step_bytes = bytes.max(SEEK_BYTES);
    }

    /// Returns the byte position of the next frame, and the index and offset expected there.
    pub(crate) fn position(&self) -> (u64, FrameChain) {
        (self.position_bytes, self.chain)
    }

    /// Returns the next frame's metadata, or `None` at the end. Verifies its header but not the bytes of its batch.
    ///
    /// # Errors
    /// An I/O error, or damage at this position.
    pub(crate) fn peek(&mut self) -> Result<Option<FrameMeta>, ScanError> {
        if self.position_bytes >= self.end_bytes {
            // An index entry that points past the last frame is damage only in a sealed segment. The active segment may
            // have grown since this reader took its view.
            if self.is_from_index && self.segment.summary.is_some() {
                return Err(self.damaged(Fault::IndexPosition { end_bytes: self.end_bytes }));
            }
            return Ok(None);
        }

        let density = if self.is_from_index { Density::Dense } else { self.density };
        loop {
            let rest = self.rest();
            let parse = || FrameView::parse(self.segment.context.seed, rest).map(|view| FrameMeta::of_view(&view));
            match verifying(rest, parse) {
                Ok(meta) => {
                    self.chain.check(&meta, density).map_err(|error| self.damaged(Fault::Chain(error)))?;
                    self.is_from_index = false;
                    return Ok(Some(meta));
                }
                Err(FrameError::Truncated { needed, available })
                    if self.position_bytes + available < self.end_bytes =>
                {
                    self.take_chunk(needed)?;
                }
                Err(error) => return Err(self.unreadable(error)),
            }
        }
    }

    /// Returns the error for the unreadable frame at this position. An intact frame written by a later release is
    /// reported as `Fault::LaterRelease`, not as corruption.
    fn unreadable(&mut self, error: FrameError) -> ScanError {
        let whole = FRAME_HEADER_BYTES as u64 + u64::from(MAX_FRAME_BODY_BYTES);
        if error.is_unknown()
            && let Err(unread) = self.take_chunk(whole)
        {
            return unread;
        }
        match error.is_unknown() && verifying(self.rest(), || self.segment.context.seed.vouches_for(self.rest())) {
            true => self.damaged(Fault::LaterRelease(error)),
            false => self.damaged(Fault::Frame(error)),
        }
    }

    /// Verifies the batch, if any, of the frame that was peeked at.
    fn verify(&self) -> Result<(), ScanError> {
        let verify = || FrameView::parse(self.segment.context.seed, self.rest()).and_then(|view| view.verify_body());
        verifying(self.rest(), verify).map_err(|error| self.damaged(Fault::Frame(error)))
    }

    /// Returns the buffered bytes from the current position on.
    fn rest(&self) -> &[u8] {
        let skip = usize::try_from(self.position_bytes - self.chunk_start_bytes).unwrap_or(usize::MAX);
        self.chunk.get(skip..).unwrap_or(&[])
    }

    /// Returns the frame that was peeked at, with all checksums verified, and advances past it.
    ///
    /// # Errors
    /// The frame is damaged.
    pub(crate) fn take(&mut self, meta: &FrameMeta) -> Result<Frame, ScanError> {
        let skip = usize::try_from(self.position_bytes - self.chunk_start_bytes).unwrap_or(usize::MAX);
        let rest = if skip <= self.chunk.len() { self.chunk.slice(skip..) } else { Bytes::new() };
        let frame = verifying(&rest, || Frame::decode(self.segment.context.seed, &rest));
        let frame = frame.map_err(|error| self.damaged(Fault::Frame(error)))?;
        self.skip(meta);
        Ok(frame)
    }

    /// Advances past the frame that was peeked at.
    pub(crate) fn skip(&mut self, meta: &FrameMeta) {
        self.position_bytes += meta.frame_bytes;
        self.chain.advance(meta);
    }

    /// Skips frames as long as the predicate `passed` returns true. Returns the first frame that is not skipped, or
    /// `None` at the end.
    ///
    /// The batch checksum is verified before a frame is skipped, because `passed` may rely on the last offset and the
    /// largest timestamp. The frame's header checksum covers neither.
    ///
    /// # Errors
    /// See [`FrameCursor::peek`].
    pub(crate) fn seek(&mut self, passed: impl Fn(&FrameMeta) -> bool) -> Result<Option<FrameMeta>, ScanError> {
        while let Some(meta) = self.peek()? {
            if !passed(&meta) {
                return Ok(Some(meta));
            }
            self.verify()?;
            self.skip(&meta);
        }
        Ok(None)
    }

    /// Like [`FrameCursor::seek`], but also skips damaged frames, if `is_before` accepts their end. Otherwise they would
    /// hide the intact frames up to the next index entry.
    ///
    /// # Errors
    /// An I/O error, or damage that may include the wanted frame.
    pub(crate) fn seek_past_damage(
        &mut self,
        passed: impl Fn(&FrameMeta) -> bool,
        is_before: impl Fn(&FrameChain) -> bool,
    ) -> Result<(), ScanError> {
        loop {
            let damage = match self.seek(&passed) {
                Err(ScanError::Damaged(damage)) if matches!(damage.fault, Fault::Frame(_)) => damage,
                sought => return sought.map(drop),
            };
            self.take_chunk(SLICE_BYTES + u64::from(MAX_FRAME_BODY_BYTES))?;
            let search = || after_damage(self.segment.context.seed, &self.chunk, self.chain, self.density);
            let found = verifying(&self.chunk, search).filter(|(_, chain)| is_before(chain));
            let (skipped_bytes, chain) = found.ok_or(ScanError::Damaged(damage))?;
            self.position_bytes += skipped_bytes;
            self.chain = chain;
        }
    }

    /// Buffers at least `needed` bytes from the current position on, or all remaining bytes if there are fewer.
    fn take_chunk(&mut self, needed: u64) -> Result<(), ScanError> {
        let start = self.position_bytes;
        let least = self.end_bytes.min(start.saturating_add(needed));
        let is_committed = self.committed.covers(self.segment, least);
        let step_bytes = if is_committed { self.step_bytes.max(SLICE_BYTES) } else { self.step_bytes };
        let mut end = self.end_bytes.min(start.saturating_add(needed.max(step_bytes)));
        if is_committed && !self.committed.covers(self.segment, end) {
            end = self.committed.position_bytes;
        }

        let chunk = if is_committed { self.segment.slice(start..end) } else { self.segment.copy(start..end) };
        self.chunk = chunk.map_err(|error| match self.segment.summary {
            // A committed, sealed segment is never truncated, so a file that ends early is damaged.
            Some(summary) if is_committed && error.kind() == io::ErrorKind::UnexpectedEof => {
                self.damaged(Fault::EndsEarly { durable: RaftIndex::new(summary.end_index.get().saturating_sub(1)) })
            }
            _ => ScanError::io(self.segment.log_path(), error),
        })?;
        self.chunk_start_bytes = start;
        Ok(())
    }

    pub(crate) fn damaged(&self, fault: Fault) -> ScanError {
        self.segment.discard_mapping();
        ScanError::Damaged(Damage::at(self.segment.log_path(), self.position_bytes, &self.chain, fault))
    }
}
