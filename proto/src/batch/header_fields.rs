//! Writes fields of a header in place, and updates the CRC.

use super::crc::{carried, compute_crc, header_crc};
use super::header::LENGTH_OVERHEAD_BYTES;
use super::{Attributes, BATCH_HEADER_BYTES, BatchError, RecordBatch, layout};

/// The bytes of a batch whose header is being written. They always include the complete header.
pub(super) struct HeaderFields<'a> {
    bytes: &'a mut [u8],
    /// The CRC of the header before the changes.
    header_crc: u32,
}

impl<'a> HeaderFields<'a> {
    /// # Panics
    /// If `bytes` is shorter than a batch header.
    pub(super) fn new(bytes: &'a mut [u8]) -> Self {
        assert!(bytes.len() >= BATCH_HEADER_BYTES, "the bytes contain a header");
        let header_crc = header_crc(bytes);
        Self { bytes, header_crc }
    }

    pub(super) fn set_attributes(&mut self, attributes: Attributes) {
        self.put(layout::ATTRIBUTES, attributes.bits().to_be_bytes());
    }

    /// Writes a big-endian field at position `at`, which is one of the constants in `layout`.
    pub(super) fn put<const N: usize>(&mut self, at: usize, field: [u8; N]) {
        self.bytes[at..at + N].copy_from_slice(&field);
    }

    /// Updates the CRC after header fields were changed, without reading the records. If the CRC was wrong before, it
    /// stays wrong, so corruption is not hidden.
    pub(super) fn reseal(mut self) {
        let records_bytes = self.bytes.len() - BATCH_HEADER_BYTES;
        let change = carried(self.header_crc ^ header_crc(self.bytes), records_bytes);
        let crc = self.bytes[layout::CRC..].first_chunk().map_or(0, |crc| u32::from_be_bytes(*crc));
        self.put(layout::CRC, (crc ^ change).to_be_bytes());
    }

    /// Recomputes and stores the CRC of the whole batch. Use it after the records have changed.
    pub(super) fn seal(mut self) {
        let crc = compute_crc(self.bytes);
        self.put(layout::CRC, crc.to_be_bytes());
    }
}

/// Fills in the length and the CRC, and returns the batch. `bytes` holds the header followed by the stored records.
///
/// # Errors
/// If the batch exceeds the maximum size, or a field of the header is out of range.
pub(super) fn seal_batch(mut bytes: Vec<u8>) -> Result<RecordBatch, BatchError> {
    let total = i32::try_from(bytes.len()).map_err(|_| BatchError::LengthField(i32::MAX))?;
    let length = total - LENGTH_OVERHEAD_BYTES.cast_signed();
    let mut fields = HeaderFields::new(&mut bytes);
    fields.put(layout::LENGTH, length.to_be_bytes());
    fields.seal();
    RecordBatch::parse_verified(bytes.into())
}
