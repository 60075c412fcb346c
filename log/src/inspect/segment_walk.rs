//! Iterating over the frames of a segment file from its header to its end, including the frames after damage.

use std::io;

use tidelog_proto::frame::{FRAME_HEADER_BYTES, Frame, FrameError, FrameHeader, FrameSeed};
use tidelog_proto::ids::RaftIndex;
use tidelog_proto::segment_header::SegmentHeader;

use super::file_window::FileWindow;
use crate::continuity::{ChainError, Density, FrameChain, FrameMeta};
use crate::damage::Fault;
use crate::segment::later_frames::{
    LaterFrames, SegmentBytes, committed_end_behind, is_about_body, is_of_newer_release,
};
use crate::segment::tail::SegmentTail;

/// A position in a segment file, before a frame or before damage.
#[derive(Debug)]
pub(crate) struct SegmentWalk {
    seed: FrameSeed,
    window: FileWindow,
    density: Density,
    /// The totals of the frames before the current position, including a running checksum. That checksum matches the
    /// file unless damage was skipped.
    tail: SegmentTail,
    /// Whether entries were lost just before this position. If so, a gap before the next frame is accepted.
    is_after_damage: bool,
}

/// What the walk found at its current position.
#[derive(Debug)]
pub(crate) enum Found {
    /// A frame with valid checksums.
    Frame(FoundFrame),
    /// Bytes that are neither a valid frame nor unwritten space.
    Damage(Fault),
    /// Zeros up to the end of the file.
    Unwritten,
    /// The end of the file.
    End,
}

/// A frame with valid checksums.
#[derive(Debug)]
pub(crate) struct FoundFrame {
    pub(crate) frame: Frame,
    pub(crate) meta: FrameMeta,
    /// The continuity rule that this frame violates, if any.
    pub(crate) broken_link: Option<ChainError>,
}

impl SegmentWalk {
    /// Starts after the header of a segment file. `previous` is the end of the segment before it.
    pub(crate) fn new(window: FileWindow, header: SegmentHeader, density: Density, previous: FrameChain) -> Self {
        let seed = FrameSeed::new(header.topic_id, header.partition);
        let mut tail = SegmentTail::new(header, previous);
        tail.is_compacted = density == Density::Rising;
        Self { seed, window, density, tail, is_after_damage: false }
    }

    /// Returns the totals of the frames before the current position.
    pub(crate) fn tail(&self) -> &SegmentTail {
        &self.tail
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.window.len_bytes()
    }

    /// Sets how many bytes are read from the file at a time. `FileWindow` clamps the value to its limits.
    pub(crate) fn read_at_once(&mut self, bytes: u64) {
        self.window.read_at_once(bytes);
    }

    /// Returns the content at this position, without moving.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn look(&mut self) -> io::Result<Found> {
        let position_bytes = self.tail.position_bytes;
        if position_bytes >= self.window.len_bytes() {
            return Ok(Found::End);
        }
        let error = match self.decode()? {
            Ok(frame) => {
                let meta = FrameMeta::of_frame(&frame);
                let expected = self.tail.chain.next_index;
                let found = meta.stamp.index;
                if found.checked_add(1).is_none() {
                    return Ok(Found::Damage(Fault::Chain(ChainError::Index { expected, found })));
                }
                let density = if self.is_after_damage { Density::Rising } else { self.density };
                let broken_link = self.tail.chain.check(&meta, density).err();
                return Ok(Found::Frame(FoundFrame { frame, meta, broken_link }));
            }
            Err(error) => error,
        };
        if self.window.rest_is_unwritten(position_bytes)? {
            return Ok(Found::Unwritten);
        }
        Ok(Found::Damage(Fault::Frame(error)))
    }

    /// Moves past a frame that [`SegmentWalk::look`] returned.
    pub(crate) fn pass(&mut self, found: &FoundFrame) {
        let header = found.frame.header().encode();
        self.tail.advance(&found.meta, &[&header, found.frame.body()]);
        self.is_after_damage = false;
    }

    /// Skips the damage: moves to the next frame, or to the end of the file.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn pass_damage(&mut self) -> io::Result<()> {
        let position_bytes = self.tail.position_bytes;
        let end_bytes = self.window.len_bytes();
        let decoded = self.decode()?;
        let next_bytes = match decoded.err() {
            None => self.declared_end()?,
            Some(error) if is_about_body(&error) => self.declared_end()?,
            Some(_) => {
                let next_index = self.tail.chain.next_index;
                LaterFrames::new(self.seed, &mut self.window, position_bytes, next_index, self.density)
                    .next()?
                    .map(|frame| frame.position_bytes)
            }
        };
        self.tail.position_bytes = next_bytes.map_or(end_bytes, |next| next.min(end_bytes));
        self.is_after_damage = true;
        Ok(())
    }

    /// Returns the first uncommitted index, according to the intact frames that follow the damage at this position.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn committed_end_behind(&mut self) -> io::Result<Option<RaftIndex>> {
        let position_bytes = self.tail.position_bytes;
        let next_index = self.tail.chain.next_index;
        committed_end_behind(self.seed, &mut self.window, position_bytes, next_index)
    }

    /// Returns whether this position holds an intact frame written by a newer release. `fault` is the error from
    /// parsing the frame.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn is_of_newer_release(&mut self, fault: &Fault) -> io::Result<bool> {
        is_of_newer_release(self.seed, &mut self.window, self.tail.position_bytes, fault)
    }

    fn decode(&mut self) -> io::Result<Result<Frame, FrameError>> {
        let mut needed = FRAME_HEADER_BYTES as u64;
        loop {
            let rest = self.window.at(self.tail.position_bytes, needed)?;
            match Frame::decode(self.seed, &rest) {
                Err(FrameError::Truncated { needed: more, available }) if self.has_more(available) => needed = more,
                outcome => return Ok(outcome),
            }
        }
    }

    /// Returns whether the file has more than `available` bytes from here on.
    fn has_more(&self, available: u64) -> bool {
        self.tail.position_bytes + available < self.window.len_bytes()
    }

    /// Returns the end of the frame at this position according to its header.
    fn declared_end(&mut self) -> io::Result<Option<u64>> {
        let start = self.window.at(self.tail.position_bytes, FRAME_HEADER_BYTES as u64)?;
        let header = FrameHeader::decode(&start).ok();
        let frame_bytes = |header: FrameHeader| FRAME_HEADER_BYTES as u64 + u64::from(header.body_bytes);
        Ok(header.map(|header| self.tail.position_bytes + frame_bytes(header)))
    }
}
