//! Removes records from a batch for compaction. The offsets of the batch stay the same.

use std::ops::Range;

use super::compress::{UnsupportedCodec, compress};
use super::header_fields::{HeaderFields, seal_batch};
use super::records::RecordWalk;
use super::{BATCH_HEADER_BYTES, BatchError, Compression, DecodeLimits, DecompressError, Record, RecordBatch, layout};

/// The result of filtering a batch's records during compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Retained {
    /// All records are kept, so the batch stays unchanged.
    All,
    /// Only some records are kept. The variant holds a new batch with just those records.
    Some(RecordBatch),
    /// No record is kept. [`emptied`] returns a batch without records for the same offsets.
    None,
}

/// Keeps the records for which `keep` returns true, in a batch with the same offsets.
///
/// The new batch preserves the base and last offset, leader epoch, producer, sequences, timestamps and encoded records.
/// Updates the record count and the CRC, and compresses again if that saves space: with the same codec, or with LZ4 in
/// place of snappy and zstd. The max timestamp stays as an upper bound. Verifies the CRC first, so that a damaged batch
/// is not rewritten with a valid CRC.
///
/// # Errors
/// If the batch is damaged, or its records cannot be decoded within `limits`.
pub fn retain_records(
    batch: &RecordBatch,
    limits: DecodeLimits,
    mut keep: impl FnMut(&Record) -> bool,
) -> Result<Retained, BatchError> {
    batch.verify_crc()?;
    let header = batch.header();
    let records = batch.decompressed_records(limits)?;
    let mut walk = RecordWalk::new(header, records.len())?;
    let mut kept = Kept::default();
    while let Some(layout) = walk.next(&records) {
        let layout = layout?;
        if keep(&layout.record(&records, header.base_offset())) {
            kept.add(layout.whole);
        }
    }
    if kept.record_count == header.record_count() {
        return Ok(Retained::All);
    }
    if kept.record_count == 0 {
        return Ok(Retained::None);
    }
    let mut bytes = Vec::with_capacity(BATCH_HEADER_BYTES + kept.bytes);
    bytes.extend_from_slice(header.as_bytes());
    for range in kept.ranges {
        bytes.extend_from_slice(&records[range]);
    }
    rebuild(batch, bytes, kept.record_count).map(Retained::Some)
}

/// Returns the batch without its records: a header with the same offsets.
///
/// The empty batch is marked as uncompressed, as in Kafka.
///
/// # Panics
/// Never: a valid header stays valid.
#[must_use]
pub fn emptied(batch: &RecordBatch) -> RecordBatch {
    let mut bytes = batch.header().as_bytes().to_vec();
    set_records(&mut bytes, batch, Compression::None, 0);
    seal_batch(bytes).expect("a valid header stays valid")
}

/// Builds a batch from the header of `batch` and the uncompressed records in `bytes`.
fn rebuild(batch: &RecordBatch, bytes: Vec<u8>, record_count: u32) -> Result<RecordBatch, BatchError> {
    let codec = match batch.header().compression() {
        Compression::Snappy | Compression::Zstd => Compression::Lz4,
        codec => codec,
    };
    let (mut bytes, compression) = compress(codec, bytes)?;
    bytes[..BATCH_HEADER_BYTES].copy_from_slice(batch.header().as_bytes());
    set_records(&mut bytes, batch, compression, record_count);
    seal_batch(bytes)
}

fn set_records(bytes: &mut [u8], batch: &RecordBatch, compression: Compression, record_count: u32) {
    let mut fields = HeaderFields::new(bytes);
    fields.set_attributes(batch.header().attributes().with_compression(compression));
    fields.put(layout::RECORD_COUNT, record_count.to_be_bytes());
}

/// The byte ranges of the records to keep. Adjacent ranges are merged.
#[derive(Default)]
struct Kept {
    ranges: Vec<Range<usize>>,
    bytes: usize,
    record_count: u32,
}

impl Kept {
    fn add(&mut self, record: Range<usize>) {
        self.bytes += record.len();
        self.record_count += 1;
        match self.ranges.last_mut() {
            Some(last) if last.end == record.start => last.end = record.end,
            _ => self.ranges.push(record),
        }
    }
}

impl From<UnsupportedCodec> for BatchError {
    fn from(UnsupportedCodec(codec): UnsupportedCodec) -> Self {
        DecompressError::UnsupportedCodec(codec).into()
    }
}
