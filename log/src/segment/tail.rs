//! The state of a segment up to a given position: everything needed to append from there or to seal the segment.

use crc32fast::Hasher;
use tidelog_proto::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};

use crate::continuity::{FrameChain, FrameMeta};
use crate::index::header::SegmentSummary;
use crate::index::sparse::{OffsetEntry, TimeEntry};

/// The running state at the end of a segment: its length, checksum, and next offset and index. The append path,
/// recovery and compaction all advance it frame by frame, so that they derive the same indexes, summary and checksum.
#[derive(Clone, Debug)]
pub(crate) struct SegmentTail {
    header: SegmentHeader,
    pub(crate) chain: FrameChain,
    pub(crate) position_bytes: u64,
    /// crc32fast of the file below `position_bytes`.
    log_crc: u32,
    pub(crate) first_append_time_ms: Option<i64>,
    max_timestamp: Option<i64>,
    pub(crate) is_compacted: bool,
    pub(crate) tombstones_since_ms: Option<i64>,
    /// Position of the last frame that has an index entry, or of the first frame if the index is empty.
    last_entry_position_bytes: u64,
}

/// A position in a segment, with the checksum of all bytes below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentMark {
    pub(crate) position_bytes: u64,
    pub(crate) log_crc: u32,
}

impl SegmentTail {
    /// Creates the state of an empty segment, which has only its header. `previous` is the end of the preceding
    /// segment.
    pub(crate) fn new(header: SegmentHeader, previous: FrameChain) -> Self {
        let chain = FrameChain { next_offset: header.base_offset, next_index: header.base_index, ..previous };
        let position_bytes = SEGMENT_HEADER_BYTES as u64;
        Self {
            header,
            chain,
            position_bytes,
            log_crc: crc32fast::hash(&header.encode()),
            first_append_time_ms: None,
            max_timestamp: None,
            is_compacted: false,
            tombstones_since_ms: None,
            last_entry_position_bytes: position_bytes,
        }
    }

    /// Creates the state at the end of the segment that `summary` describes. `last_entry` is the last entry of that
    /// segment's offset index.
    pub(crate) fn at_end(header: SegmentHeader, summary: &SegmentSummary, last_entry: Option<OffsetEntry>) -> Self {
        let is_empty = summary.end_index == header.base_index;
        Self {
            header,
            chain: summary.end(),
            position_bytes: summary.log_bytes,
            log_crc: summary.log_crc,
            first_append_time_ms: Some(summary.first_append_time_ms).filter(|time_ms| !is_empty && *time_ms != 0),
            max_timestamp: summary.max_timestamp,
            is_compacted: summary.is_compacted,
            tombstones_since_ms: summary.tombstones_since_ms,
            last_entry_position_bytes: last_entry
                .map_or(SEGMENT_HEADER_BYTES as u64, |entry| u64::from(entry.position_bytes)),
        }
    }

    /// Returns the segment's state just before the frame that an index entry points to. The term and append time are
    /// placeholders from `before` until the next [`SegmentTail::advance`]. The checksum is wrong until
    /// [`SegmentTail::cut_from`] is called.
    pub(crate) fn at_entry(&self, entry: OffsetEntry, time: Option<TimeEntry>, before: FrameChain) -> Self {
        Self {
            chain: FrameChain {
                next_offset: self.header.base_offset + u64::from(entry.relative_offset),
                next_index: self.header.base_index + u64::from(entry.relative_index),
                ..before
            },
            position_bytes: u64::from(entry.position_bytes),
            max_timestamp: time.map(|time| time.max_timestamp).filter(|timestamp| *timestamp != i64::MIN),
            last_entry_position_bytes: u64::from(entry.position_bytes),
            ..self.clone()
        }
    }

    /// Sets the checksum for a segment that is truncated at this position. `whole` is the segment's state before the
    /// truncation, and `rest_crc` is the checksum of the removed bytes.
    pub(crate) fn cut_from(&mut self, whole: &Self, rest_crc: u32) {
        self.log_crc = crc_before(whole.log_crc, rest_crc, whole.position_bytes - self.position_bytes);
    }

    /// Returns the offset and time index entries to add for `frame`, if any. A pair is due every `interval_bytes`.
    pub(crate) fn due_entries(&self, frame: &FrameMeta, interval_bytes: u32) -> Option<(OffsetEntry, TimeEntry)> {
        if self.position_bytes.saturating_sub(self.last_entry_position_bytes) < u64::from(interval_bytes) {
            return None;
        }
        let relative_offset = relative(frame.base_offset.get(), self.header.base_offset.get())?;
        let offset_entry = OffsetEntry {
            relative_offset,
            relative_index: relative(frame.stamp.index.get(), self.header.base_index.get())?,
            position_bytes: u32::try_from(self.position_bytes).ok()?,
        };
        let max_timestamp = self.max_timestamp.unwrap_or(i64::MIN);
        Some((offset_entry, TimeEntry { max_timestamp, relative_offset }))
    }

    /// Notes that the entries of [`SegmentTail::due_entries`] were added.
    pub(crate) fn entries_added(&mut self) {
        self.last_entry_position_bytes = self.position_bytes;
    }

    /// Advances the end past a frame. `pieces` holds the frame's encoded bytes, in order.
    pub(crate) fn advance(&mut self, frame: &FrameMeta, pieces: &[&[u8]]) {
        let mut crc = Hasher::new_with_initial(self.log_crc);
        for piece in pieces {
            crc.update(piece);
        }
        self.log_crc = crc.finalize();
        self.position_bytes += frame.frame_bytes;
        // The first entry of a Raft group has no append time, because every replica writes this entry itself. It must
        // not make the segment look old.
        if frame.stamp.append_time_ms != 0 {
            self.first_append_time_ms.get_or_insert(frame.stamp.append_time_ms);
        }
        self.max_timestamp = self.max_timestamp.max(frame.max_timestamp);
        self.chain.advance(frame);
    }

    /// Returns the end of the segment, with its checksum.
    pub(crate) fn mark(&self) -> SegmentMark {
        SegmentMark { position_bytes: self.position_bytes, log_crc: self.log_crc }
    }

    /// Returns whether the segment has no frame.
    pub(crate) fn is_empty(&self) -> bool {
        self.position_bytes == SEGMENT_HEADER_BYTES as u64
    }

    /// Returns whether `frame` can be indexed in this segment: its offsets and Raft index, relative to the segment's
    /// base, must fit the `u32` fields of an index entry.
    pub(crate) fn can_hold(&self, frame: &FrameMeta) -> bool {
        relative(frame.next_offset.get(), self.header.base_offset.get()).is_some()
            && relative(frame.stamp.index.get(), self.header.base_index.get()).is_some()
            && u32::try_from(self.position_bytes + frame.frame_bytes).is_ok()
    }

    pub(crate) fn summary(&self) -> SegmentSummary {
        SegmentSummary {
            end_offset: self.chain.next_offset,
            end_index: self.chain.next_index,
            last_term: self.chain.last_term,
            first_append_time_ms: self.first_append_time_ms.unwrap_or(self.chain.last_append_time_ms),
            last_append_time_ms: self.chain.last_append_time_ms,
            max_timestamp: self.max_timestamp,
            is_compacted: self.is_compacted,
            tombstones_since_ms: self.tombstones_since_ms,
            log_bytes: self.position_bytes,
            log_crc: self.log_crc,
        }
    }
}

/// Computes crc32(A) from `whole_crc` = crc32(A followed by B) and `rest_crc` = crc32(B), where B is `rest_bytes` long.
///
/// Appending n bytes multiplies the checksum of A by x^(8n), modulo the CRC polynomial. Since x^(2^32 - 1) = 1 modulo
/// that polynomial, the multiplication can be undone by appending zeros until the number of appended bytes is a
/// multiple of 2^32 - 1.
fn crc_before(whole_crc: u32, rest_crc: u32, rest_bytes: u64) -> u32 {
    const ORDER: u64 = u32::MAX as u64;
    let inverse_bytes = ORDER - rest_bytes % ORDER;
    let mut crc = Hasher::new_with_initial(whole_crc ^ rest_crc);
    crc.combine(&Hasher::new_with_initial_len(0, inverse_bytes));
    crc.finalize()
}

/// Returns `value - base` if it fits an index entry.
fn relative(value: u64, base: u64) -> Option<u32> {
    value.checked_sub(base).and_then(|distance| u32::try_from(distance).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_of_a_prefix_is_derived_from_the_whole_and_the_rest() {
        let bytes: Vec<u8> =
            (0..70_000_u32).map(|number| number.wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect();
        let whole_crc = crc32fast::hash(&bytes);
        for cut in [0, 1, 63, 64, 1000, 65_536, 69_999, 70_000] {
            let (start, rest) = bytes.split_at(cut);
            let found = crc_before(whole_crc, crc32fast::hash(rest), rest.len() as u64);
            assert_eq!(found, crc32fast::hash(start), "cut at {cut}");
        }
    }
}
