//! The records of the append journal, and the names of its files. `docs/internals/format.md` has the layout.

use bytes::{Buf, BufMut, Bytes};
use tidelog_proto::ids::{PartitionId, RaftIndex, TopicId};

use crate::checkpoint::JournalKey;
use crate::identity::LogIdentity;

pub(super) const HEADER_BYTES: usize = 64;

const MARKER_BYTES: usize = 8;

/// The checksum follows the marker, and covers the record from here on.
const CHECKED_FROM: usize = MARKER_BYTES + 4;

const FILE_PREFIX: &str = "appends-";

/// The random number that names a file and starts each of its records. Producers do not know it, so their data never
/// pass for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Marker(pub(super) u64);

impl Marker {
    pub(super) fn file_name(self) -> String {
        format!("{FILE_PREFIX}{:016x}", self.0)
    }

    /// Parses the name of a file of the journal. Returns `None` for every other name.
    pub(super) fn of_file(name: &str) -> Option<Self> {
        let marker = Self(u64::from_str_radix(name.strip_prefix(FILE_PREFIX)?, 16).ok()?);
        (marker.file_name() == name).then_some(marker)
    }
}

/// Where the bytes of a record belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) identity: LogIdentity,
    pub(super) key: JournalKey,
    /// The first index of the segment.
    pub(super) base_index: RaftIndex,
    /// The index after the last entry in the record.
    pub(super) end_index: RaftIndex,
    pub(super) position_bytes: u32,
}

/// Whole frames, as a segment has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(super) header: RecordHeader,
    pub(super) frames: Bytes,
}

impl RecordHeader {
    /// Fills in the first [`HEADER_BYTES`] of a record. The rest of `record` holds its frames.
    pub(super) fn seal(&self, marker: Marker, record: &mut [u8]) {
        let frames_bytes = u32::try_from(record.len() - HEADER_BYTES).expect("records are small");
        let mut fields = &mut record[CHECKED_FROM..HEADER_BYTES];
        fields.put_u32_le(frames_bytes);
        fields.put_slice(self.identity.topic_id.as_bytes());
        fields.put_u32_le(self.identity.partition.get());
        fields.put_u32_le(self.position_bytes);
        fields.put_u64_le(self.key.0);
        fields.put_u64_le(self.base_index.get());
        fields.put_u64_le(self.end_index.get());
        let crc = crc32fast::hash(&record[CHECKED_FROM..]);
        let mut start = &mut record[..CHECKED_FROM];
        start.put_u64_le(marker.0);
        start.put_u32_le(crc);
    }
}

impl Record {
    pub(super) fn start_bytes(&self) -> u64 {
        self.header.position_bytes.into()
    }

    pub(super) fn end_bytes(&self) -> u64 {
        self.start_bytes() + self.frames.len() as u64
    }

    /// Decodes the record at the start of `bytes`, which start with a marker. Returns `None` if it is torn or damaged.
    fn decode(bytes: &Bytes) -> Option<Self> {
        let mut fields = bytes.get(MARKER_BYTES..HEADER_BYTES)?;
        let crc = fields.get_u32_le();
        let end = usize::try_from(fields.get_u32_le()).ok()?.checked_add(HEADER_BYTES)?;
        if crc32fast::hash(bytes.get(CHECKED_FROM..end)?) != crc {
            return None;
        }
        let mut topic_id = [0; 16];
        fields.copy_to_slice(&mut topic_id);
        // The fields are read in the order in which they are stored.
        let header = RecordHeader {
            identity: LogIdentity {
                topic_id: TopicId::new(topic_id),
                partition: PartitionId::new(fields.get_u32_le()),
            },
            position_bytes: fields.get_u32_le(),
            key: JournalKey(fields.get_u64_le()),
            base_index: RaftIndex::new(fields.get_u64_le()),
            end_index: RaftIndex::new(fields.get_u64_le()),
        };
        Some(Self { header, frames: bytes.slice(HEADER_BYTES..end) })
    }
}

/// Returns the intact records in the content of a file, also those that follow damage.
pub(super) fn find_records(marker: Marker, mut content: Bytes) -> Vec<Record> {
    let marker = marker.0.to_le_bytes();
    let mut records = Vec::new();
    while let Some(start) = content.windows(MARKER_BYTES).position(|window| window == marker) {
        content.advance(start);
        match Record::decode(&content) {
            Some(record) => {
                content.advance(HEADER_BYTES + record.frames.len());
                records.push(record);
            }
            None => content.advance(1),
        }
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARKER: Marker = Marker(0x0123_4567_89ab_cdef);

    fn record(position_bytes: u32, frames: &[u8]) -> Record {
        let header = RecordHeader {
            identity: LogIdentity { topic_id: TopicId::new([9; 16]), partition: PartitionId::new(2) },
            key: JournalKey(77),
            base_index: RaftIndex::new(5),
            end_index: RaftIndex::new(8),
            position_bytes,
        };
        Record { header, frames: Bytes::copy_from_slice(frames) }
    }

    fn encode(marker: Marker, record: &Record) -> Vec<u8> {
        let mut bytes = [&[0; HEADER_BYTES], record.frames.as_ref()].concat();
        record.header.seal(marker, &mut bytes);
        bytes
    }

    #[test]
    fn damage_to_any_byte_costs_only_its_record() {
        let records = [record(64, b"first"), record(69, b"second"), record(75, b"third")];
        let encoded = records.each_ref().map(|record| encode(MARKER, record));
        assert_eq!(find_records(MARKER, encoded.concat().into()), records);
        for place in 0..encoded[1].len() {
            let mut damaged = encoded.clone();
            damaged[1][place] ^= 0x10;
            assert_eq!(find_records(MARKER, damaged.concat().into()), [records[0].clone(), records[2].clone()]);
            let cut = [&encoded[0], &encoded[1][..place]].concat();
            assert_eq!(find_records(MARKER, cut.into()), records[..1]);
        }
    }

    #[test]
    fn record_of_another_file_inside_a_damaged_one_is_ignored() {
        let mut outer = encode(MARKER, &record(64, &encode(Marker(1), &record(64, b"forged"))));
        outer[MARKER_BYTES] ^= 1;
        assert_eq!(find_records(MARKER, outer.into()), []);
    }

    #[test]
    fn only_names_of_journal_files_are_parsed() {
        assert_eq!(Marker::of_file("appends-0123456789abcdef"), Some(MARKER));
        for wrong in ["appends-123456789abcdef", "appends-0123456789ABCDEF", "appends-0123456789abcdef.bak", "lock"] {
            assert_eq!(Marker::of_file(wrong), None, "{wrong}");
        }
    }
}
