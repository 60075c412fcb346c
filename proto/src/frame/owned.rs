//! An owned frame, which the log appends and returns.

use bytes::{BufMut, Bytes};

use super::header::{BASE_OFFSET_BYTES, FRAME_HEADER_BYTES, MAX_FRAME_BODY_BYTES};
use super::{FrameError, FrameHeader, FrameSeed, FrameStamp, FrameType, FrameView};
use crate::batch::RecordBatch;
use crate::ids::Offset;

/// A valid frame. If it has a batch, the batch's CRC may still be unchecked, see [`Frame::verify`]. Cloning shares the
/// body.
#[derive(Clone, Debug)]
pub struct Frame {
    header: FrameHeader,
    body: Bytes,
    /// Whether the CRC of the batch is known to be valid. Ignored by comparisons.
    is_verified: bool,
}

impl PartialEq for Frame {
    fn eq(&self, other: &Self) -> bool {
        self.header == other.header && self.body == other.body
    }
}

impl Eq for Frame {}

impl Frame {
    /// Creates a frame with a producer's batch, which already has its base offset and leader epoch.
    #[must_use]
    pub fn data(seed: FrameSeed, stamp: FrameStamp, batch: RecordBatch) -> Self {
        let is_verified = batch.is_verified();
        Self { is_verified, ..Self::seal(seed, FrameType::Data, stamp, batch.into_bytes()) }
    }

    /// Creates a frame with the control batch that ends a transaction.
    #[must_use]
    pub fn transaction_marker(seed: FrameSeed, stamp: FrameStamp, batch: RecordBatch) -> Self {
        let is_verified = batch.is_verified();
        Self { is_verified, ..Self::seal(seed, FrameType::TransactionMarker, stamp, batch.into_bytes()) }
    }

    /// Creates a frame without records, which occupies no offset. `base_offset` is the log end offset before the frame.
    ///
    /// # Errors
    /// [`FrameError::BodyTooLarge`] or [`FrameError::BodyTooShort`] if the payload does not fit the type,
    /// [`FrameError::BaseOffset`] if the offset is out of range.
    ///
    /// # Panics
    /// If `frame_type` is a type that carries a batch.
    pub fn internal(
        seed: FrameSeed,
        frame_type: FrameType,
        stamp: FrameStamp,
        base_offset: Offset,
        payload: &[u8],
    ) -> Result<Self, FrameError> {
        assert!(!frame_type.carries_batch(), "{frame_type:?} frames are made from a batch");
        if base_offset > Offset::MAX {
            return Err(FrameError::BaseOffset(base_offset));
        }
        let body_bytes = u64::from(BASE_OFFSET_BYTES).saturating_add(payload.len() as u64);
        if body_bytes > u64::from(MAX_FRAME_BODY_BYTES) {
            return Err(FrameError::BodyTooLarge { body_bytes, limit: MAX_FRAME_BODY_BYTES });
        }
        let mut body = Vec::with_capacity(BASE_OFFSET_BYTES as usize + payload.len());
        body.put_u64_le(base_offset.get());
        body.put_slice(payload);
        let frame = Self::seal(seed, frame_type, stamp, body.into());
        FrameHeader::decode(&frame.header.encode())?;
        Ok(frame)
    }

    /// Creates a frame that advances the log start offset.
    ///
    /// # Errors
    /// [`FrameError::BaseOffset`] if either offset is out of range.
    pub fn log_start(
        seed: FrameSeed,
        stamp: FrameStamp,
        base_offset: Offset,
        log_start_offset: Offset,
    ) -> Result<Self, FrameError> {
        if log_start_offset > Offset::MAX {
            return Err(FrameError::BaseOffset(log_start_offset));
        }
        let payload = log_start_offset.get().to_le_bytes();
        Self::internal(seed, FrameType::LogStart, stamp, base_offset, &payload)
    }

    /// Creates a frame with a valid checksum. The size of `body` must be in range.
    fn seal(seed: FrameSeed, frame_type: FrameType, stamp: FrameStamp, body: Bytes) -> Self {
        let body_bytes = u32::try_from(body.len()).expect("bounded by the caller");
        let mut header = FrameHeader { frame_type, body_bytes, stamp, header_crc: 0 };
        header.header_crc = seed.header_crc(frame_type, &header.encode(), &body);
        Self { header, body, is_verified: !frame_type.carries_batch() }
    }

    /// Decodes the frame at the start of `bytes` and verifies both checksums. Shares the bytes.
    ///
    /// # Errors
    /// If the bytes do not start with a complete and undamaged frame of this partition.
    pub fn decode(seed: FrameSeed, bytes: &Bytes) -> Result<Self, FrameError> {
        let view = FrameView::parse(seed, bytes)?;
        view.verify_body()?;
        Ok(Self { header: view.header, body: bytes.slice_ref(view.body), is_verified: true })
    }

    /// Decodes a frame from a separate header and body, and verifies both checksums.
    ///
    /// # Errors
    /// If `header` and `body` are not a complete and undamaged frame of this partition.
    pub fn from_parts(seed: FrameSeed, header: &[u8], body: Bytes) -> Result<Self, FrameError> {
        let view = FrameView::from_parts(seed, header, &body)?;
        view.verify_body()?;
        Ok(Self { header: view.header, body, is_verified: true })
    }

    /// Returns the frame with another commit lag. Each replica stores its own commit lag for the same entry.
    ///
    /// # Panics
    /// If `seed` is not the seed of the frame's partition.
    #[must_use]
    pub fn with_commit_lag(self, seed: FrameSeed, commit_lag: u32) -> Self {
        assert!(self.is_sealed_with(seed), "the frame belongs to another partition");
        let stamp = FrameStamp { commit_lag, ..self.stamp() };
        Self { is_verified: self.is_verified, ..Self::seal(seed, self.frame_type(), stamp, self.body) }
    }

    /// Verifies the CRC of the frame's batch. Does nothing if there is no batch, or if it is already verified.
    ///
    /// # Errors
    /// [`FrameError::Batch`] if the CRC is wrong.
    pub fn verify(&self) -> Result<(), FrameError> {
        if self.is_verified { Ok(()) } else { self.view().verify_body() }
    }

    /// Checks whether the frame belongs to the partition of `seed`.
    #[must_use]
    pub fn is_sealed_with(&self, seed: FrameSeed) -> bool {
        seed.header_crc(self.header.frame_type, &self.header.encode(), &self.body) == self.header.header_crc
    }

    /// Returns the header.
    #[must_use]
    pub const fn header(&self) -> &FrameHeader {
        &self.header
    }

    /// Returns the body.
    #[must_use]
    pub const fn body(&self) -> &Bytes {
        &self.body
    }

    /// Returns the type of the body.
    #[must_use]
    pub const fn frame_type(&self) -> FrameType {
        self.header.frame_type
    }

    /// Returns the entry's term, index, commit lag and append time.
    #[must_use]
    pub const fn stamp(&self) -> FrameStamp {
        self.header.stamp
    }

    /// Returns the offset of the frame's first record. For a frame without a batch, returns the offset that the next
    /// record in the log gets.
    #[must_use]
    pub fn base_offset(&self) -> Offset {
        self.view().base_offset()
    }

    /// Returns the offset after the frame's last record. For a frame without a batch, that is its base offset.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.view().next_offset()
    }

    /// Returns the size of the whole frame.
    #[must_use]
    pub const fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.body.len()
    }

    /// Returns the frame as a borrowed view.
    #[must_use]
    pub fn view(&self) -> FrameView<'_> {
        FrameView { header: self.header, body: &self.body }
    }

    /// Returns the batch, if the frame has one. Shares its bytes.
    ///
    /// # Panics
    /// Never: the batch was validated with the frame.
    #[must_use]
    pub fn batch(&self) -> Option<RecordBatch> {
        if !self.frame_type().carries_batch() {
            return None;
        }
        let body = self.body.clone();
        let batch = if self.is_verified { RecordBatch::parse_verified(body) } else { RecordBatch::parse(body) };
        Some(batch.expect("validated with the frame"))
    }

    /// For a frame without a batch, returns the part of the body that follows the base offset. Shares its bytes.
    #[must_use]
    pub fn payload(&self) -> Option<Bytes> {
        let payload = self.view().payload()?;
        Some(self.body.slice_ref(payload))
    }

    /// Appends the encoded frame to `buffer`.
    pub fn encode_into(&self, buffer: &mut impl BufMut) {
        buffer.put_slice(&self.header.encode());
        buffer.put_slice(&self.body);
    }
}
