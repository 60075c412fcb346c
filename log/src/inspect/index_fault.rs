//! Faults of an index file.

use std::fmt;
use std::io;

use crate::index::header::SegmentSummary;
use crate::index::sparse::{OffsetEntry, TimeEntry};

/// A fault of an index file. It does not affect the segment, from which the index can be rebuilt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IndexFault {
    /// The file does not exist.
    #[error("index is missing, rebuilt on demand")]
    Missing,
    /// An I/O error.
    #[error("index cannot be read: {0}")]
    Unreadable(io::ErrorKind),
    /// The header was never written, because the segment was not sealed.
    #[error("index was never sealed, rebuilt on demand")]
    NotSealed,
    /// The file is shorter than its header.
    #[error("index header needs 128 bytes, found {available}")]
    Truncated {
        /// Length of the file.
        available: u64,
    },
    /// The magic number, version, flags or checksum of the header are wrong.
    #[error("index header: magic number, version, flags or checksum are wrong")]
    Header,
    /// The header names another partition or segment.
    #[error("index header belongs to another segment")]
    Foreign,
    /// The file does not have the length that its header implies.
    #[error("index has {file_bytes} bytes, but {expected_bytes} according to its header")]
    Length {
        /// Length of the file.
        file_bytes: u64,
        /// Length according to the number of entries in the header.
        expected_bytes: u64,
    },
    /// The offset index and the time index have different numbers of entries.
    #[error("time index has {times} entries, offset index {offsets}")]
    EntryCount {
        /// Number of entries in the time index.
        times: u32,
        /// Number of entries in the offset index.
        offsets: u32,
    },
    /// The checksum of the entries does not match.
    #[error("checksum of the entries is {computed:#010x} but {stored:#010x} is stored")]
    EntriesChecksum {
        /// The checksum in the header.
        stored: u32,
        /// The checksum computed from the entries.
        computed: u32,
    },
    /// An entry points to a position where no frame starts.
    #[error("index entry {number} ({stored}) points to no frame")]
    Nowhere {
        /// Number of the entry, from 0.
        number: u64,
        /// The entry.
        stored: IndexFileEntry,
    },
    /// An entry does not match its frame.
    #[error("index entry {number} is ({stored}), expected ({expected})")]
    Entry {
        /// Number of the entry, from 0.
        number: u64,
        /// The entry.
        stored: IndexFileEntry,
        /// The correct entry, computed from the frame.
        expected: IndexFileEntry,
    },
    /// The checksum of an entry does not match.
    #[error("index entry {number} has a wrong checksum")]
    EntryChecksum {
        /// Number of the entry, from 0.
        number: u64,
    },
    /// The summary of the segment does not match its frames.
    #[error("summary of the segment: {}", differences(.stored, .expected))]
    Summary {
        /// The summary in the header.
        stored: Box<SegmentSummary>,
        /// The summary computed from the frames.
        expected: Box<SegmentSummary>,
    },
}

/// An entry of an index file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexFileEntry {
    /// An entry of the offset index.
    Offset(OffsetEntry),
    /// An entry of the time index.
    Time(TimeEntry),
}

impl fmt::Display for IndexFileEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Offset(OffsetEntry { relative_offset, relative_index, position_bytes }) => {
                write!(f, "offset +{relative_offset}, raft index +{relative_index}, byte {position_bytes}")
            }
            Self::Time(TimeEntry { max_timestamp: i64::MIN, relative_offset }) => {
                write!(f, "no record before offset +{relative_offset}")
            }
            Self::Time(TimeEntry { max_timestamp, relative_offset }) => {
                write!(f, "largest timestamp {max_timestamp} before offset +{relative_offset}")
            }
        }
    }
}

/// Lists every field that differs between two summaries.
fn differences(stored: &SegmentSummary, expected: &SegmentSummary) -> String {
    let fields = derived_fields(stored).into_iter().zip(derived_fields(expected));
    let differing = fields.filter(|((_, stored), (_, expected))| stored != expected);
    let texts = differing.map(|((name, stored), (_, expected))| format!("{name} is {stored}, expected {expected}"));
    texts.collect::<Vec<_>>().join("; ")
}

/// Lists the fields of a summary that are derived from the frames.
fn derived_fields(summary: &SegmentSummary) -> [(&'static str, String); 8] {
    [
        ("end offset", summary.end_offset.to_string()),
        ("end index", summary.end_index.to_string()),
        ("last term", summary.last_term.to_string()),
        ("first append time", summary.first_append_time_ms.to_string()),
        ("last append time", summary.last_append_time_ms.to_string()),
        ("largest timestamp", summary.max_timestamp.map_or("none".to_owned(), |max| max.to_string())),
        ("length", summary.log_bytes.to_string()),
        ("checksum", format!("{:#010x}", summary.log_crc)),
    ]
}

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::Offset;

    use super::*;
    use crate::sample_log::SUMMARY;

    #[test]
    fn message_lists_the_wrong_fields_of_a_summary() {
        let stored = SegmentSummary { end_offset: Offset::new(9), max_timestamp: None, ..SUMMARY };
        let fault = IndexFault::Summary { stored: stored.into(), expected: SUMMARY.into() };
        assert_eq!(
            fault.to_string(),
            "summary of the segment: end offset is 9, expected 200; largest timestamp is none, expected -1"
        );
    }
}
