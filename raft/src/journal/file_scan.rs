//! Reads the records of the live journal file.

use super::error::JournalFault;
use super::file_header::{FILE_HEADER_BYTES, FileHeader};
use super::groups::Groups;
use super::record::{RECORD_ALIGNMENT, SoundRecord};

/// Result of a scan.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) groups: Groups,
    /// Sequence number of the next record.
    pub(super) next_sequence: u64,
}

/// Reads all records up to the first invalid one. Ignores the remaining bytes, which come from a torn write or from an
/// earlier use of the file.
///
/// # Errors
/// Fails if the invalid record is known to have been durable: it belongs to the full copy of the state at the start of
/// the file, or a later record marks it as durable. Also fails if a record with a valid checksum is from a later
/// release or has invalid content.
pub(super) fn scan(bytes: &[u8], header: &FileHeader) -> Result<Scan, JournalFault> {
    let seed = header.seed();
    let mut scan = Scan { groups: Groups::default(), next_sequence: header.first_sequence };
    let mut position = FILE_HEADER_BYTES;
    while let Some(record) = SoundRecord::read(bytes.get(position..).unwrap_or_default(), seed)
        .filter(|record| record.stamp.sequence == scan.next_sequence)
    {
        scan.groups.apply(&record.entry(position as u64)?);
        scan.next_sequence += 1;
        position += record.len_bytes();
    }
    let position_bytes = position as u64;
    if position_bytes < header.base_end_bytes {
        return Err(JournalFault::Base { position_bytes });
    }
    let sequence = scan.next_sequence;
    match durable_end_after(bytes, position, header) {
        Some(durable_end) if durable_end > sequence => {
            Err(JournalFault::Record { position_bytes, sequence, durable_end })
        }
        _ => Ok(scan),
    }
}

/// Searches the bytes after `position` for valid records, and returns their highest `durable_end`.
fn durable_end_after(bytes: &[u8], position: usize, header: &FileHeader) -> Option<u64> {
    let seed = header.seed();
    let later = (position..bytes.len()).step_by(RECORD_ALIGNMENT).skip(1);
    later
        .filter_map(|position| SoundRecord::read(&bytes[position..], seed))
        .map(|record| record.stamp.durable_end)
        .max()
}
