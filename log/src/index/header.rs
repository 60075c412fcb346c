//! The first 128 bytes of both index files: the partition, the segment, and the segment's summary.
//!
//! The header is written last, when a segment is sealed or a log is closed, so a valid header proves that the entries
//! after it are complete. Layout: `docs/internals/format.md`, "Index files".

use bytes::{Buf, BufMut};
use crc32fast::hash as crc32;
use tidelog_proto::ids::{Offset, PartitionId, RaftIndex, RaftTerm, TopicId};

use crate::continuity::FrameChain;
use crate::identity::{LogIdentity, SegmentName};

/// Length of the header of an index file.
pub(crate) const INDEX_HEADER_BYTES: usize = 128;

/// Version of the index files.
const VERSION: u16 = 1;

const HAS_MAX_TIMESTAMP: u16 = 1;
const HAS_TOMBSTONES_SINCE: u16 = 1 << 1;
const IS_COMPACTED: u16 = 1 << 2;
const KNOWN_FLAGS: u16 = HAS_MAX_TIMESTAMP | HAS_TOMBSTONES_SINCE | IS_COMPACTED;

/// The totals of a segment. They are stored so that a log can be opened without reading the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentSummary {
    /// Offset after the last record.
    pub end_offset: Offset,
    /// Raft index after the last entry.
    pub end_index: RaftIndex,
    /// Term of the last entry. Undefined for an empty segment.
    pub last_term: RaftTerm,
    /// Append time of the first entry. Undefined for an empty segment.
    pub first_append_time_ms: i64,
    /// Append time of the last entry. Undefined for an empty segment.
    pub last_append_time_ms: i64,
    /// Largest record timestamp; `None` if there is no record.
    pub max_timestamp: Option<i64>,
    /// Whether compaction has rewritten the segment: entries and records may be missing.
    pub is_compacted: bool,
    /// The wall-clock time at which compaction first covered the whole segment. The segment's tombstones may be removed
    /// `delete_retention_ms` later.
    pub tombstones_since_ms: Option<i64>,
    /// Length in bytes of the segment header and all frames.
    pub log_bytes: u64,
    /// CRC-32 (crc32fast) of the segment header and all frames.
    pub log_crc: u32,
}

impl SegmentSummary {
    /// Returns the offset, index, term and append time from which the next segment must continue.
    pub(crate) fn end(&self) -> FrameChain {
        FrameChain {
            next_offset: self.end_offset,
            next_index: self.end_index,
            last_term: self.last_term,
            last_append_time_ms: self.last_append_time_ms,
        }
    }
}

/// One of the two index files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexKind {
    /// Maps offsets and Raft indexes to positions.
    Offset,
    /// Maps timestamps to offsets.
    Time,
}

impl IndexKind {
    fn magic(self) -> &'static [u8; 8] {
        match self {
            Self::Offset => b"TLINDEX1",
            Self::Time => b"TLTIMEX1",
        }
    }
}

/// Header of an index file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexHeader {
    /// The partition.
    pub identity: LogIdentity,
    /// The segment.
    pub name: SegmentName,
    /// The totals of the segment.
    pub summary: SegmentSummary,
    /// Number of entries after the header.
    pub entry_count: u32,
    /// crc32fast of the entries.
    pub entries_crc: u32,
}

impl IndexHeader {
    pub(crate) fn encode(&self, kind: IndexKind) -> [u8; INDEX_HEADER_BYTES] {
        let summary = &self.summary;
        let flags = (u16::from(summary.max_timestamp.is_some()) * HAS_MAX_TIMESTAMP)
            | (u16::from(summary.tombstones_since_ms.is_some()) * HAS_TOMBSTONES_SINCE)
            | (u16::from(summary.is_compacted) * IS_COMPACTED);
        let mut header = [0; INDEX_HEADER_BYTES];
        let (covered, crc) = header.split_at_mut(INDEX_HEADER_BYTES - 4);
        let mut bytes = &mut *covered;
        bytes.put_slice(kind.magic());
        bytes.put_u16_le(VERSION);
        bytes.put_u16_le(flags);
        bytes.put_u32_le(self.identity.partition.get());
        bytes.put_slice(self.identity.topic_id.as_bytes());
        self.name.put_into(&mut bytes);
        bytes.put_u64_le(summary.end_offset.get());
        bytes.put_u64_le(summary.end_index.get());
        bytes.put_u64_le(summary.last_term.get());
        bytes.put_i64_le(summary.first_append_time_ms);
        bytes.put_i64_le(summary.last_append_time_ms);
        bytes.put_i64_le(summary.max_timestamp.unwrap_or(0));
        bytes.put_i64_le(summary.tombstones_since_ms.unwrap_or(0));
        bytes.put_u64_le(summary.log_bytes);
        bytes.put_u32_le(summary.log_crc);
        bytes.put_u32_le(self.entry_count);
        bytes.put_u32_le(self.entries_crc);
        crc.copy_from_slice(&crc32(covered).to_le_bytes());
        header
    }

    /// Decodes a header. Returns `None` for an invalid one: an index is a cache, so damage causes a rebuild, not an
    /// error.
    pub(crate) fn decode(kind: IndexKind, bytes: &[u8; INDEX_HEADER_BYTES]) -> Option<Self> {
        let (covered, crc) = bytes.split_last_chunk::<4>()?;
        let (magic, mut fields) = covered.split_first_chunk::<8>()?;
        let version = fields.get_u16_le();
        let flags = fields.get_u16_le();
        let is_known = magic == kind.magic() && version == VERSION && flags & !KNOWN_FLAGS == 0;
        if !is_known || u32::from_le_bytes(*crc) != crc32(covered) {
            return None;
        }
        let partition = PartitionId::new(fields.get_u32_le());
        let mut topic_id = [0; 16];
        fields.copy_to_slice(&mut topic_id);
        // The fields are read in the order in which they are stored.
        Some(Self {
            identity: LogIdentity { topic_id: TopicId::new(topic_id), partition },
            name: SegmentName::take_from(&mut fields),
            summary: SegmentSummary {
                end_offset: Offset::new(fields.get_u64_le()),
                end_index: RaftIndex::new(fields.get_u64_le()),
                last_term: RaftTerm::new(fields.get_u64_le()),
                first_append_time_ms: fields.get_i64_le(),
                last_append_time_ms: fields.get_i64_le(),
                // An absent time takes its bytes too.
                max_timestamp: (flags & HAS_MAX_TIMESTAMP != 0).then_some(fields.get_i64_le()),
                tombstones_since_ms: (flags & HAS_TOMBSTONES_SINCE != 0).then_some(fields.get_i64_le()),
                is_compacted: flags & IS_COMPACTED != 0,
                log_bytes: fields.get_u64_le(),
                log_crc: fields.get_u32_le(),
            },
            entry_count: fields.get_u32_le(),
            entries_crc: fields.get_u32_le(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample_log::SUMMARY;

    fn header() -> IndexHeader {
        IndexHeader {
            identity: LogIdentity { topic_id: TopicId::new([7; 16]), partition: PartitionId::new(3) },
            name: SegmentName { base_offset: Offset::new(100), base_index: RaftIndex::new(50) },
            summary: SUMMARY,
            entry_count: 9,
            entries_crc: 0x0bad_cafe,
        }
    }

    #[test]
    fn header_survives_encoding() {
        let bytes = header().encode(IndexKind::Offset);
        assert_eq!(IndexHeader::decode(IndexKind::Offset, &bytes), Some(header()));
        assert_eq!(IndexHeader::decode(IndexKind::Time, &bytes), None, "the other index file");
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let bytes = header().encode(IndexKind::Time);
        for bit in 0..INDEX_HEADER_BYTES * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(IndexHeader::decode(IndexKind::Time, &flipped), None, "bit {bit}");
        }
    }
}
