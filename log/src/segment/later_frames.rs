//! Searches for frames that follow damage. These frames show whether the damaged entries were committed.

use std::io;

use bytes::Bytes;
use tidelog_proto::batch::BATCH_PREFIX_BYTES;
use tidelog_proto::frame::{FRAME_HEADER_BYTES, FRAME_VERSION, MAX_FRAME_BODY_BYTES};
use tidelog_proto::frame::{FrameError, FrameHeader, FrameSeed, FrameStamp, FrameType, FrameView};
use tidelog_proto::ids::RaftIndex;

use crate::continuity::{Density, FrameChain, FrameMeta};
use crate::damage::Fault;

/// Smallest frame: a header and a base offset.
const FRAME_BYTES_MIN: u64 = FRAME_HEADER_BYTES as u64 + 8;

/// During the search past damage, a frame without a batch is always verified if its body is at most this large. Larger
/// bodies are subject to `CHECKED_PER_BYTE`.
const CHEAP_BODY_BYTES: u32 = 4096;

/// Limits the cost of the search past damage: for each byte that it advances, the search may checksum this many bytes
/// of large frame bodies.
const CHECKED_PER_BYTE: u64 = 16;

/// Position of `type | version | flags` in a frame header. These fields follow the checksum.
const SHAPE_AT: usize = 4;
const SHAPE_BYTES: usize = 4;

/// The bytes of a segment file, mapped or read through a window.
pub(crate) trait SegmentBytes {
    /// Returns the bytes from `position_bytes` on: at least `needed_bytes`, or all up to the end.
    ///
    /// # Errors
    /// An I/O error.
    fn at(&mut self, position_bytes: u64, needed_bytes: u64) -> io::Result<Bytes>;
}

/// Treats the buffer as the whole content of a segment file.
impl SegmentBytes for Bytes {
    fn at(&mut self, position_bytes: u64, _needed_bytes: u64) -> io::Result<Bytes> {
        let position = usize::try_from(position_bytes).unwrap_or(usize::MAX).min(self.len());
        Ok(self.slice(position..))
    }
}

/// Iterates over the frames that follow a damaged position. It searches for them at any byte position.
#[derive(Debug)]
pub(crate) struct LaterFrames<'a, B> {
    seed: FrameSeed,
    bytes: &'a mut B,
    /// The damaged position.
    start_bytes: u64,
    /// The Raft index expected at the damaged position.
    next_index: RaftIndex,
    density: Density,
    /// Where the search continues.
    at_bytes: u64,
    /// How many body bytes the search has checksummed so far in frames without a batch. Limited by `CHECKED_PER_BYTE`.
    checked_bytes: u64,
}

/// A frame found after a damaged position. Its header is intact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LaterFrame {
    pub(crate) position_bytes: u64,
    pub(crate) stamp: FrameStamp,
    /// Whether the frame's body is intact, in addition to its header.
    pub(crate) is_sound: bool,
}

/// Finds the first intact frame after the damage at the start of `bytes`, where `chain` ends. Returns its position in
/// `bytes`, and the chain that it continues.
pub(crate) fn after_damage(
    seed: FrameSeed,
    bytes: &Bytes,
    chain: FrameChain,
    density: Density,
) -> Option<(u64, FrameChain)> {
    let mut searched = bytes.clone();
    let mut later = LaterFrames::new(seed, &mut searched, 0, chain.next_index, density);
    let mut frames = std::iter::from_fn(|| later.next().ok()?);
    let found = frames.find(|it| it.is_sound && it.position_bytes > 0)?;
    // A frame inside a record, or a misplaced copy of one, is followed by the real frame with its index.
    if frames.any(|it| it.stamp.index <= found.stamp.index) {
        return None;
    }
    let view = FrameView::parse(seed, bytes.get(usize::try_from(found.position_bytes).ok()?..)?).ok()?;
    let meta = FrameMeta::of_view(&view);
    chain.check(&meta, Density::Rising).ok()?;
    Some((found.position_bytes, FrameChain { next_offset: meta.base_offset, next_index: meta.stamp.index, ..chain }))
}

impl<'a, B: SegmentBytes> LaterFrames<'a, B> {
    /// Starts at a damaged position where the entry `next_index` is expected. A frame is ignored if its index is
    /// implausible, for example if the entries before it could not fit between the damage and the frame.
    pub(crate) fn new(
        seed: FrameSeed,
        bytes: &'a mut B,
        start_bytes: u64,
        next_index: RaftIndex,
        density: Density,
    ) -> Self {
        Self { seed, bytes, start_bytes, next_index, density, at_bytes: start_bytes, checked_bytes: 0 }
    }

    /// Finds the next frame, if there is one before the end.
    ///
    /// # Errors
    /// An I/O error.
    pub(crate) fn next(&mut self) -> io::Result<Option<LaterFrame>> {
        while let Some(candidate) = self.next_candidate()? {
            self.at_bytes = candidate + 1;
            let start = self.bytes.at(candidate, FRAME_HEADER_BYTES as u64)?;
            let Ok(header) = FrameHeader::decode(&start) else { continue };
            if !self.is_plausible(candidate, header.stamp.index) || !self.is_affordable(candidate, &header) {
                continue;
            }
            let parsed = self.parse(candidate)?;
            if parsed.is_err_and(|error| !is_about_body(&error)) {
                continue;
            }
            // The header is intact, so its body length is reliable even if the body is damaged. Skip the body, because
            // a record in it may contain bytes that look like a frame.
            self.at_bytes = candidate + FRAME_HEADER_BYTES as u64 + u64::from(header.body_bytes);
            let stamp = header.stamp;
            let is_sound = parsed.is_ok();
            return Ok(Some(LaterFrame { position_bytes: candidate, stamp, is_sound }));
        }
        Ok(None)
    }

    /// Reads as much of a frame as its checksums cover, and verifies them.
    fn parse(&mut self, position_bytes: u64) -> io::Result<Result<(), FrameError>> {
        let mut needed = (FRAME_HEADER_BYTES + BATCH_PREFIX_BYTES) as u64;
        loop {
            let rest = self.bytes.at(position_bytes, needed)?;
            match FrameView::parse(self.seed, &rest).and_then(|view| view.verify_body()) {
                Err(FrameError::Truncated { needed: more, .. }) if more > needed && rest.len() as u64 >= needed => {
                    needed = more;
                }
                outcome => return Ok(outcome),
            }
        }
    }

    /// Returns whether the body of a frame without a batch may be read to verify its checksum. Records may be full of
    /// bytes that look like headers of large frames, and verifying them all would take too long, so the total is
    /// limited.
    fn is_affordable(&mut self, candidate: u64, header: &FrameHeader) -> bool {
        if header.frame_type.carries_batch() || header.body_bytes <= CHEAP_BODY_BYTES {
            return true;
        }
        let allowance = u64::from(MAX_FRAME_BODY_BYTES) + CHECKED_PER_BYTE * (candidate - self.start_bytes);
        let checked = self.checked_bytes + u64::from(header.body_bytes);
        let is_affordable = checked <= allowance;
        if is_affordable {
            self.checked_bytes = checked;
        }
        is_affordable
    }

    fn is_plausible(&self, candidate: u64, index: RaftIndex) -> bool {
        let frames_between_max = (candidate - self.start_bytes) / FRAME_BYTES_MIN + 1;
        index.distance_from(self.next_index).is_some_and(|gap| match self.density {
            Density::Dense => gap <= frames_between_max,
            Density::Rising => true,
        })
    }

    /// Finds the next position where a frame may start: the bytes there have a valid frame type, version and flags.
    fn next_candidate(&mut self) -> io::Result<Option<u64>> {
        const NEEDED_BYTES: usize = SHAPE_AT + SHAPE_BYTES;
        loop {
            let window = self.bytes.at(self.at_bytes, NEEDED_BYTES as u64)?;
            let Some(shapes) = window.get(SHAPE_AT..).filter(|shapes| shapes.len() >= SHAPE_BYTES) else {
                return Ok(None);
            };
            if let Some(found) = shapes.windows(SHAPE_BYTES).position(is_shape) {
                return Ok(Some(self.at_bytes + found as u64));
            }
            // Let the next window overlap this one, because a frame header may straddle the boundary.
            self.at_bytes += (window.len() - NEEDED_BYTES + 1) as u64;
        }
    }
}

fn is_shape(shape: &[u8]) -> bool {
    matches!(shape, [number, FRAME_VERSION, 0, 0] if FrameType::from_number(*number).is_some())
}

/// Returns whether the fault is in the body only, so that the header and its length are intact.
pub(crate) fn is_about_body(error: &FrameError) -> bool {
    matches!(error, FrameError::Batch(_) | FrameError::LengthMismatch { .. } | FrameError::BaseOffset(_))
}

/// Returns the largest committed end recorded in any intact frame after `position_bytes`, or `None` if there is none. A
/// frame's committed end is the first index that the leader did not know to be committed when it wrote the frame.
///
/// `next_index` is the index expected at the damaged position.
///
/// # Errors
/// An I/O error.
pub(crate) fn committed_end_behind(
    seed: FrameSeed,
    bytes: &mut impl SegmentBytes,
    position_bytes: u64,
    next_index: RaftIndex,
) -> io::Result<Option<RaftIndex>> {
    let mut found = None;
    let mut frames = LaterFrames::new(seed, bytes, position_bytes, next_index, Density::Dense);
    while let Some(frame) = frames.next()? {
        if frame.is_sound {
            found = found.max(frame.stamp.committed_index().and_then(|committed| committed.checked_add(1)));
        }
    }
    Ok(found)
}

/// Returns whether `position_bytes` holds an intact frame whose type, version or flags are unknown to this release.
/// Such a frame is not a torn tail: truncating it would lose entries that a newer release acknowledged. `fault` is the
/// error from parsing the frame.
///
/// # Errors
/// An I/O error.
pub(crate) fn is_of_newer_release(
    seed: FrameSeed,
    bytes: &mut impl SegmentBytes,
    position_bytes: u64,
    fault: &Fault,
) -> io::Result<bool> {
    if !matches!(fault, Fault::Frame(error) if error.is_unknown()) {
        return Ok(false);
    }
    // Every version of the frame header stores the body length at the same position.
    let start = bytes.at(position_bytes, FRAME_HEADER_BYTES as u64)?;
    let Some([l0, l1, l2, l3]) = start.get(8..12) else { return Ok(false) };
    let body_bytes = u32::from_le_bytes([*l0, *l1, *l2, *l3]).min(MAX_FRAME_BODY_BYTES);
    let rest = bytes.at(position_bytes, FRAME_HEADER_BYTES as u64 + u64::from(body_bytes))?;
    Ok(seed.vouches_for(&rest))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidelog_proto::frame::Frame;
    use tidelog_proto::ids::{Offset, PartitionId, RaftTerm, TopicId};

    use super::*;

    fn seed() -> FrameSeed {
        FrameSeed::new(TopicId::new([1; 16]), PartitionId::new(0))
    }

    fn no_op(index: u64, commit_lag: u32) -> Vec<u8> {
        let stamp = FrameStamp { term: RaftTerm::new(1), index: RaftIndex::new(index), commit_lag, append_time_ms: 0 };
        let frame = Frame::internal(seed(), FrameType::NoOp, stamp, Offset::new(0), &[]).unwrap();
        let mut bytes = frame.header().encode().to_vec();
        bytes.extend_from_slice(frame.body());
        bytes
    }

    fn committed_end(seed: FrameSeed, bytes: Vec<u8>, next_index: u64) -> Option<u64> {
        let found = committed_end_behind(seed, &mut Bytes::from(bytes), 0, RaftIndex::new(next_index));
        found.unwrap().map(RaftIndex::get)
    }

    /// A segment source that returns no more bytes than requested, to test reads at window boundaries.
    struct SmallWindow(Bytes);

    impl SegmentBytes for SmallWindow {
        fn at(&mut self, position_bytes: u64, needed_bytes: u64) -> io::Result<Bytes> {
            let rest = self.0.at(position_bytes, needed_bytes)?;
            Ok(rest.slice(..rest.len().min(usize::try_from(needed_bytes).unwrap())))
        }
    }

    #[test]
    fn largest_committed_end_behind_damage_is_found() {
        let mut bytes = vec![0xff; 100];
        bytes.extend(no_op(6, 1));
        bytes.extend([7; 13]);
        bytes.extend(no_op(7, 5));
        assert_eq!(committed_end(seed(), bytes.clone(), 5), Some(6));
        let mut small_window = SmallWindow(bytes.into());
        let found = committed_end_behind(seed(), &mut small_window, 0, RaftIndex::new(5)).unwrap();
        assert_eq!(found, Some(RaftIndex::new(6)), "through a small window");
    }

    #[test]
    fn search_time_is_bounded_in_records_full_of_frame_headers() {
        let stamp = FrameStamp { term: RaftTerm::new(1), index: RaftIndex::new(5), commit_lag: 1, append_time_ms: 0 };
        let body_bytes = 8 * 1024 * 1024;
        let claim = FrameHeader { frame_type: FrameType::Membership, body_bytes, stamp, header_crc: 0 }.encode();
        let mut bytes = claim.repeat(400_000);
        bytes.extend(no_op(6, 1));
        let end = bytes.len();
        // Pad the file, so that the length in each fake frame header stays within it.
        bytes.resize(end + 1024, 0);
        assert_eq!(committed_end(seed(), bytes, 5), Some(6));
    }

    #[test]
    fn frames_of_another_partition_or_with_an_implausible_index_are_ignored() {
        let mut bytes = vec![0xff; 100];
        bytes.extend(no_op(600, 1));
        assert_eq!(committed_end(seed(), bytes, 5), None);
        let other = FrameSeed::new(TopicId::new([2; 16]), PartitionId::new(0));
        let mut bytes = vec![0xff; 100];
        bytes.extend(no_op(6, 1));
        assert_eq!(committed_end(other, bytes, 5), None);
    }

    #[test]
    fn commit_lag_above_the_index_means_no_committed_entry() {
        assert_eq!(committed_end(seed(), no_op(6, u32::MAX), 6), None);
        assert_eq!(committed_end(seed(), no_op(6_000_000_000, u32::MAX), 6_000_000_000), None, "largest lag");
    }
}
