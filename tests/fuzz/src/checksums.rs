//! Fixes lengths and checksums, so that mutated input passes validation and reaches the code behind it.
//!
//! This code follows `docs/internals/format.md` and calls nothing that is under test, so the targets can compare its results with
//! the product's.

use prost::encode_length_delimiter;
use tidelog_log::LogIdentity;

/// Length of a frame's header.
pub const FRAME_HEADER_BYTES: usize = 40;
/// Length of a batch's header.
pub const BATCH_HEADER_BYTES: usize = 61;
/// Length of a segment's header.
pub const SEGMENT_HEADER_BYTES: usize = 64;
/// Length of the header in an offset index or a time index.
pub const INDEX_HEADER_BYTES: usize = 128;
/// Length of an entry in an offset index or a time index.
pub const INDEX_ENTRY_BYTES: usize = 16;

/// The number of bytes at the start of a batch that its CRC does not cover.
const BATCH_PREFIX_BYTES: usize = 21;
const SMALL_FILE_HEADER_BYTES: usize = 16;

/// Returns the CRC-32C of a batch; `None` if it is shorter than its header.
#[must_use]
pub fn batch_crc(batch: &[u8]) -> Option<u32> {
    (batch.len() >= BATCH_HEADER_BYTES).then(|| crc32c::crc32c(&batch[BATCH_PREFIX_BYTES..]))
}

/// Sets the correct length and CRC of a batch. Ignores input that is shorter than a header.
pub fn seal_batch(batch: &mut [u8]) {
    let Some(crc) = batch_crc(batch) else { return };
    let length = u32::try_from(batch.len() - 12).expect("inputs are small");
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
}

/// Computes a frame's checksum, using the length that its header declares. Returns `None` if `frame` is too short to
/// hold all the bytes that the checksum covers.
#[must_use]
pub fn frame_crc(identity: LogIdentity, frame: &[u8]) -> Option<u32> {
    let body_bytes = u32::from_le_bytes(*frame.get(8..)?.first_chunk()?);
    let covered = if carries_batch(frame) { BATCH_PREFIX_BYTES } else { usize::try_from(body_bytes).ok()? };
    let covered = frame.get(4..FRAME_HEADER_BYTES.checked_add(covered)?)?;
    let mut seed = crc32fast::Hasher::new();
    seed.update(identity.topic_id.as_bytes());
    seed.update(&identity.partition.get().to_le_bytes());
    let mut crc = crc32fast::Hasher::new_with_initial(seed.finalize());
    crc.update(covered);
    Some(crc.finalize())
}

/// Sets the version, the flags, the length and all checksums of a frame to valid values, including those of its batch.
pub fn seal_frame(identity: LogIdentity, frame: &mut [u8]) {
    if frame.len() < FRAME_HEADER_BYTES {
        return;
    }
    let body_bytes = u32::try_from(frame.len() - FRAME_HEADER_BYTES).expect("inputs are small");
    frame[5..8].copy_from_slice(&[1, 0, 0]);
    frame[8..12].copy_from_slice(&body_bytes.to_le_bytes());
    if carries_batch(frame) {
        seal_batch(&mut frame[FRAME_HEADER_BYTES..]);
    }
    if let Some(crc) = frame_crc(identity, frame) {
        frame[..4].copy_from_slice(&crc.to_le_bytes());
    }
}

fn carries_batch(frame: &[u8]) -> bool {
    matches!(frame.get(4), Some(1 | 2))
}

/// Sets the correct checksum of a segment header.
pub fn seal_segment_header(segment: &mut [u8]) {
    if let Some(header) = segment.get_mut(..SEGMENT_HEADER_BYTES) {
        seal_header(header);
    }
}

/// Sets the correct checksum at the end of a header.
fn seal_header(header: &mut [u8]) {
    if let Some((covered, crc)) = covered_and_crc(Some(header)) {
        crc.copy_from_slice(&crc32fast::hash(covered).to_le_bytes());
    }
}

/// Sets the correct entry count and checksums of an index file.
pub fn seal_index(index: &mut [u8]) {
    let Some((header, entries)) = index.split_at_mut_checked(INDEX_HEADER_BYTES) else { return };
    for entry in entries.chunks_exact_mut(INDEX_ENTRY_BYTES) {
        let (covered, crc) = entry.split_at_mut(INDEX_ENTRY_BYTES - 4);
        crc.copy_from_slice(&crc32fast::hash(covered).to_le_bytes());
    }
    let entry_count = u32::try_from(entries.len() / INDEX_ENTRY_BYTES).expect("inputs are small");
    header[116..120].copy_from_slice(&entry_count.to_le_bytes());
    header[120..124].copy_from_slice(&crc32fast::hash(entries).to_le_bytes());
    seal_header(header);
}

/// Returns whether the length and the checksums of an index file are correct.
#[must_use]
pub fn is_sealed_index(index: &[u8]) -> bool {
    is_as_sealed(index, INDEX_HEADER_BYTES, seal_index)
}

/// Returns whether the header of an index file has a correct checksum.
#[must_use]
pub fn is_sealed_index_header(index: &[u8]) -> bool {
    let header = index.get(..INDEX_HEADER_BYTES).unwrap_or(&[]);
    is_as_sealed(header, INDEX_HEADER_BYTES, seal_header)
}

/// Sets the correct length and checksum of a checkpoint or another small file.
pub fn seal_small_file(file: &mut [u8]) {
    let Some(payload_bytes) = file.len().checked_sub(SMALL_FILE_HEADER_BYTES + 4) else { return };
    let payload_bytes = u32::try_from(payload_bytes).expect("inputs are small");
    file[12..16].copy_from_slice(&payload_bytes.to_le_bytes());
    if let Some((covered, crc)) = covered_and_crc(Some(file)) {
        crc.copy_from_slice(&crc32fast::hash(covered).to_le_bytes());
    }
}

/// Prepends the format, a correct checksum and the length to the contents of a metadata snapshot.
#[must_use]
pub fn seal_snapshot(content: &[u8]) -> Vec<u8> {
    let mut snapshot = [&[0x08, 1, 0x15][..], &crc32fast::hash(content).to_le_bytes(), &[0x1a]].concat();
    encode_length_delimiter(content.len(), &mut snapshot).expect("a vector grows");
    snapshot.extend_from_slice(content);
    snapshot
}

/// Returns whether the length and the checksum of a small file are correct.
#[must_use]
pub fn is_sealed_small_file(file: &[u8]) -> bool {
    is_as_sealed(file, SMALL_FILE_HEADER_BYTES + 4, seal_small_file)
}

fn is_as_sealed(file: &[u8], bytes_min: usize, seal: fn(&mut [u8])) -> bool {
    let mut sealed = file.to_vec();
    seal(&mut sealed);
    file.len() >= bytes_min && sealed == file
}

/// Splits off the checksum in the last 4 bytes. Returns the bytes that it covers, and the checksum.
fn covered_and_crc(bytes: Option<&mut [u8]>) -> Option<(&[u8], &mut [u8; 4])> {
    let (covered, crc) = bytes?.split_last_chunk_mut()?;
    Some((covered, crc))
}
