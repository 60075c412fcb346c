//! A borrowed frame, decoded without allocation, for the recovery scan.

use super::header::{BASE_OFFSET_BYTES, MAX_FRAME_BODY_BYTES};
use super::{FRAME_HEADER_BYTES, FrameError, FrameHeader, FrameType};
use crate::batch::{self, BATCH_PREFIX_BYTES, BatchHeader};
use crate::ids::{Offset, PartitionId, TopicId};

/// The initial value for a partition's header checksums. Each partition has its own, so frames of another partition
/// fail the checksum if they turn up in a recycled or misplaced file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameSeed(u32);

impl FrameSeed {
    /// Computes the seed: crc32fast of the topic id and the partition, u32 little-endian.
    #[must_use]
    pub fn new(topic_id: TopicId, partition: PartitionId) -> Self {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(topic_id.as_bytes());
        hasher.update(&partition.get().to_le_bytes());
        Self(hasher.finalize())
    }

    /// Checks whether `bytes` start with a frame that has a valid checksum for this partition. Also accepts frame
    /// versions that are newer than this release.
    ///
    /// This check works across versions because every frame version keeps the checksum and the body size at the same
    /// positions. The checksum always covers either the whole body or its first [`BATCH_PREFIX_BYTES`].
    #[must_use]
    pub fn vouches_for(self, bytes: &[u8]) -> bool {
        let Some((header, rest)) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>() else { return false };
        let [c0, c1, c2, c3, _, _, _, _, l0, l1, l2, l3, ..] = *header;
        let body_bytes = u32::from_le_bytes([l0, l1, l2, l3]).min(MAX_FRAME_BODY_BYTES) as usize;
        let Some(body) = rest.get(..body_bytes) else { return false };
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(&header[size_of::<u32>()..]);
        let (prefix, others) = body.split_at(BATCH_PREFIX_BYTES.min(body_bytes));
        hasher.update(prefix);
        let of_prefix = hasher.clone().finalize();
        hasher.update(others);
        let stored = u32::from_le_bytes([c0, c1, c2, c3]);
        stored == of_prefix || stored == hasher.finalize()
    }

    /// Computes a header checksum.
    ///
    /// `header` is the encoded header, whose first four bytes are ignored. If `body` is a batch, its first
    /// [`BATCH_PREFIX_BYTES`] are enough.
    pub(super) fn header_crc(self, frame_type: FrameType, header: &[u8; FRAME_HEADER_BYTES], body: &[u8]) -> u32 {
        let covered = if frame_type.carries_batch() { &body[..BATCH_PREFIX_BYTES] } else { body };
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(&header[size_of::<u32>()..]);
        hasher.update(covered);
        hasher.finalize()
    }
}

/// A borrowed frame with a valid header checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameView<'a> {
    /// The header of the frame.
    pub header: FrameHeader,
    /// The body of the frame, with exactly the declared size.
    pub body: &'a [u8],
}

impl<'a> FrameView<'a> {
    /// Parses the frame at the start of `bytes`. Ignores the bytes after it.
    ///
    /// The header checksum is verified before the declared size is used. For a frame with a batch, it covers only 57
    /// bytes. So if a `Truncated` error has a `needed` beyond the checksummed bytes, the header is valid and only the
    /// end of the frame is missing.
    ///
    /// # Errors
    /// If the bytes do not start with a complete frame of this partition with a valid body.
    pub fn parse(seed: FrameSeed, bytes: &'a [u8]) -> Result<Self, FrameError> {
        let header = FrameHeader::decode(bytes)?;
        let Some((header_bytes, rest)) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>() else {
            return Err(truncated(FRAME_HEADER_BYTES, bytes));
        };
        let body_bytes = header.body_bytes as usize;
        let covered_bytes = if header.frame_type.carries_batch() { BATCH_PREFIX_BYTES } else { body_bytes };
        let Some(covered) = rest.get(..covered_bytes) else {
            return Err(truncated(FRAME_HEADER_BYTES + covered_bytes, bytes));
        };
        let computed = seed.header_crc(header.frame_type, header_bytes, covered);
        if computed != header.header_crc {
            return Err(FrameError::HeaderChecksum { stored: header.header_crc, computed });
        }
        let Some(body) = rest.get(..body_bytes) else {
            return Err(truncated(FRAME_HEADER_BYTES + body_bytes, bytes));
        };
        let view = Self { header, body };
        view.check_body()?;
        Ok(view)
    }

    /// Parses a frame from a separate header and body. The body must have exactly the declared size.
    ///
    /// # Errors
    /// See [`FrameView::parse`].
    pub(super) fn from_parts(seed: FrameSeed, header_bytes: &[u8], body: &'a [u8]) -> Result<Self, FrameError> {
        let header = FrameHeader::decode(header_bytes)?;
        let Ok(header_bytes) = <&[u8; FRAME_HEADER_BYTES]>::try_from(header_bytes) else {
            return Err(truncated(FRAME_HEADER_BYTES, header_bytes));
        };
        if body.len() != header.body_bytes as usize {
            return Err(truncated(header.body_bytes as usize, body));
        }
        let computed = seed.header_crc(header.frame_type, header_bytes, body);
        if computed != header.header_crc {
            return Err(FrameError::HeaderChecksum { stored: header.header_crc, computed });
        }
        let view = Self { header, body };
        view.check_body()?;
        Ok(view)
    }

    fn check_body(&self) -> Result<(), FrameError> {
        if !self.header.frame_type.carries_batch() {
            let base_offset = self.internal_base_offset();
            if base_offset > Offset::MAX {
                return Err(FrameError::BaseOffset(base_offset));
            }
            return Ok(());
        }
        let batch_bytes = BatchHeader::parse(self.body)?.total_bytes();
        if batch_bytes != self.header.body_bytes {
            return Err(FrameError::LengthMismatch { frame: self.header.body_bytes, batch: batch_bytes });
        }
        Ok(())
    }

    /// Verifies the CRC-32C of the batch, which covers the part that the header checksum leaves out.
    ///
    /// # Errors
    /// [`FrameError::Batch`] if the CRC is wrong. Never for frames without a batch.
    pub fn verify_body(&self) -> Result<(), FrameError> {
        match self.batch() {
            Some(batch) => Ok(batch::verify_crc(self.body, batch)?),
            None => Ok(()),
        }
    }

    /// Returns the size of the whole frame.
    #[must_use]
    pub const fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.body.len()
    }

    /// Returns the offset of the frame's first record. For a frame without a batch, returns the offset that the next
    /// record in the log gets.
    #[must_use]
    pub fn base_offset(&self) -> Offset {
        match self.batch() {
            Some(batch) => batch.base_offset(),
            None => self.internal_base_offset(),
        }
    }

    /// Returns the offset after the frame's last record. For a frame without a batch, that is its base offset.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        match self.batch() {
            Some(batch) => batch.next_offset(),
            None => self.internal_base_offset(),
        }
    }

    /// Returns the header of the batch, if the frame has one.
    ///
    /// # Panics
    /// Never for a parsed frame.
    #[must_use]
    pub fn batch(&self) -> Option<BatchHeader<'a>> {
        if !self.header.frame_type.carries_batch() {
            return None;
        }
        Some(BatchHeader::of_parsed(self.body))
    }

    /// For a frame without a batch, returns the part of the body that follows the base offset.
    #[must_use]
    pub fn payload(&self) -> Option<&'a [u8]> {
        if self.header.frame_type.carries_batch() { None } else { self.body.get(BASE_OFFSET_BYTES as usize..) }
    }

    /// If the frame is a log start entry, returns the log start offset that it sets.
    #[must_use]
    pub fn log_start_offset(&self) -> Option<Offset> {
        if self.header.frame_type != FrameType::LogStart {
            return None;
        }
        let payload = self.payload()?.first_chunk()?;
        Some(Offset::new(u64::from_le_bytes(*payload)))
    }

    /// Returns the base offset of a frame without a batch. `FrameHeader::decode` has checked that the body is long
    /// enough to hold it.
    fn internal_base_offset(&self) -> Offset {
        let bytes = self.body.first_chunk().expect("the body has the minimum size of its type");
        Offset::new(u64::from_le_bytes(*bytes))
    }
}

fn truncated(needed: usize, bytes: &[u8]) -> FrameError {
    FrameError::Truncated { needed: needed as u64, available: bytes.len() as u64 }
}
