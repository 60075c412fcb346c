//! An owned batch.

use bytes::{Bytes, BytesMut};

use super::crc::verify_crc;
use super::{BATCH_HEADER_BYTES, BatchError, BatchHeader};

/// A record batch. Its header is valid, and its length is exactly what the header declares.
///
/// The CRC is verified only on demand, because that reads every byte. [`RecordBatch::is_verified`] remembers a
/// successful check, so that it is not repeated. Cloning shares the bytes.
#[derive(Clone, Debug)]
pub struct RecordBatch {
    bytes: Bytes,
    /// Whether the CRC is known to be valid. Ignored by comparisons.
    is_verified: bool,
}

impl PartialEq for RecordBatch {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for RecordBatch {}

impl RecordBatch {
    /// Parses `bytes` as one batch.
    ///
    /// # Errors
    /// If the header is invalid, or the number of bytes differs from the declared one.
    pub fn parse(bytes: Bytes) -> Result<Self, BatchError> {
        let declared = u64::from(BatchHeader::parse(&bytes)?.total_bytes());
        let available = bytes.len() as u64;
        if available < declared {
            return Err(BatchError::Truncated { needed: declared, available });
        }
        if available > declared {
            return Err(BatchError::TrailingBytes { declared, available });
        }
        Ok(Self { bytes, is_verified: false })
    }

    /// Parses bytes whose CRC was just computed or verified.
    pub(crate) fn parse_verified(bytes: Bytes) -> Result<Self, BatchError> {
        Ok(Self { is_verified: true, ..Self::parse(bytes)? })
    }

    /// Changes the header: in place if the bytes are not shared, otherwise in a copy. `change` must not make a valid
    /// CRC invalid, or vice versa.
    pub(super) fn with_header<E: From<BatchError>>(
        self,
        change: impl FnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<Self, E> {
        let Self { bytes, is_verified } = self;
        let mut bytes = bytes.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
        change(&mut bytes)?;
        Ok(Self { is_verified, ..Self::parse(bytes.freeze())? })
    }

    /// Returns the header of the batch.
    ///
    /// # Panics
    /// Never: parsing has validated the header.
    #[must_use]
    pub fn header(&self) -> BatchHeader<'_> {
        BatchHeader::of_parsed(&self.bytes)
    }

    /// Returns all bytes, including the header.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns all bytes, including the header.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Returns the stored records, which may be compressed.
    #[must_use]
    pub fn records_bytes(&self) -> Bytes {
        self.bytes.slice(BATCH_HEADER_BYTES..)
    }

    /// Verifies the CRC-32C, unless it is already known to be valid, and returns the batch.
    ///
    /// # Errors
    /// [`BatchError::Checksum`] if the CRC is wrong.
    pub fn verified(self) -> Result<Self, BatchError> {
        if !self.is_verified {
            self.verify_crc()?;
        }
        Ok(Self { is_verified: true, ..self })
    }

    /// Checks whether the CRC is known to be valid, because the batch was built or verified in this process.
    #[must_use]
    pub const fn is_verified(&self) -> bool {
        self.is_verified
    }

    /// Verifies the CRC-32C, which covers everything from the attributes to the end.
    ///
    /// # Errors
    /// [`BatchError::Checksum`] if the CRC is wrong.
    pub fn verify_crc(&self) -> Result<(), BatchError> {
        verify_crc(&self.bytes, self.header())
    }
}
