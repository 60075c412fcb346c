//! Sets fields in the header of an existing batch, in place.

use super::builder::producer_fields;
use super::header::WRITE_MARK;
use super::header_fields::HeaderFields;
use super::{BatchError, BatchHeader, BuildError, ProducerStamp, RecordBatch, layout};
use crate::ids::{LeaderEpoch, Offset};

/// Sets the base offset and the leader epoch of the batch `bytes`. The CRC stays valid, because it covers neither
/// field.
///
/// # Errors
/// If the header is invalid or the base offset or the leader epoch is out of range. Nothing is written then.
pub fn assign(bytes: &mut [u8], base_offset: Offset, leader_epoch: LeaderEpoch) -> Result<(), AssignError> {
    let header = BatchHeader::parse(bytes)?;
    let last_offset_delta = header.last_offset_delta();
    let last_offset = base_offset.checked_add(last_offset_delta.into());
    if last_offset.is_none_or(|last_offset| last_offset > Offset::MAX) {
        return Err(AssignError::Offset { base_offset, last_offset_delta });
    }
    let Ok(epoch) = i32::try_from(leader_epoch.get()) else {
        return Err(AssignError::LeaderEpoch(leader_epoch));
    };
    let mut fields = HeaderFields::new(bytes);
    fields.put(layout::BASE_OFFSET, base_offset.get().to_be_bytes());
    fields.put(layout::LEADER_EPOCH, epoch.to_be_bytes());
    Ok(())
}

/// Stamps all records of the batch in `bytes` with the broker's append time.
///
/// Changes the attributes, the max timestamp and the CRC. An invalid CRC stays invalid.
///
/// # Errors
/// If the header is invalid. Nothing is written then.
pub fn stamp_log_append_time(bytes: &mut [u8], append_time_ms: i64) -> Result<(), BatchError> {
    let attributes = BatchHeader::parse(bytes)?.attributes().with_log_append_time();
    let mut fields = HeaderFields::new(bytes);
    fields.set_attributes(attributes);
    fields.put(layout::MAX_TIMESTAMP, append_time_ms.to_be_bytes());
    fields.reseal();
    Ok(())
}

impl RecordBatch {
    /// Returns this batch with a base offset and a leader epoch.
    ///
    /// Copies the bytes only if they are shared.
    ///
    /// # Errors
    /// If the last offset or the leader epoch would exceed what a batch can store.
    pub fn assigned(self, base_offset: Offset, leader_epoch: LeaderEpoch) -> Result<Self, AssignError> {
        self.with_header(|bytes| assign(bytes, base_offset, leader_epoch))
    }

    /// Returns this batch with all records stamped with the broker's append time, see [`stamp_log_append_time`].
    ///
    /// Copies the bytes only if they are shared.
    ///
    /// # Errors
    /// Never fails: the header was validated when the batch was parsed.
    pub fn with_log_append_time(self, append_time_ms: i64) -> Result<Self, BatchError> {
        self.with_header(|bytes| stamp_log_append_time(bytes, append_time_ms))
    }

    /// Returns the batch with its producer id, epoch and base sequence replaced. The CRC is updated to match.
    ///
    /// Copies the bytes only if they are shared.
    ///
    /// # Errors
    /// If the producer id, epoch or sequence is out of range.
    pub fn with_producer(self, producer: ProducerStamp) -> Result<Self, BuildError> {
        let (id, epoch, base_sequence) = producer_fields(producer).ok_or(BuildError::Producer(producer))?;
        self.with_header(|bytes| {
            let mut fields = HeaderFields::new(bytes);
            fields.put(layout::PRODUCER_ID, id.to_be_bytes());
            fields.put(layout::PRODUCER_EPOCH, epoch.to_be_bytes());
            fields.put(layout::BASE_SEQUENCE, base_sequence.to_be_bytes());
            fields.reseal();
            Ok(())
        })
    }

    /// Sets or clears [`BatchHeader::has_write_mark`], unless the batch has a producer. The CRC is updated to match.
    ///
    /// # Errors
    /// If the header is invalid.
    pub fn with_write_mark(self, is_marked: bool) -> Result<Self, BatchError> {
        if self.header().has_write_mark() == is_marked || self.header().producer().is_some() {
            return Ok(self);
        }
        let base_sequence = if is_marked { WRITE_MARK } else { -1 };
        self.with_header(|bytes| {
            let mut fields = HeaderFields::new(bytes);
            fields.put(layout::BASE_SEQUENCE, base_sequence.to_be_bytes());
            fields.reseal();
            Ok(())
        })
    }

    /// Returns the batch with its max timestamp replaced. The CRC is updated to match.
    ///
    /// Copies the bytes only if they are shared.
    pub(super) fn with_max_timestamp(self, max_timestamp: i64) -> Result<Self, BatchError> {
        self.with_header(|bytes| {
            let mut fields = HeaderFields::new(bytes);
            fields.put(layout::MAX_TIMESTAMP, max_timestamp.to_be_bytes());
            fields.reseal();
            Ok(())
        })
    }
}

/// The base offset or the leader epoch of a batch cannot be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignError {
    /// The last offset of the batch would exceed [`Offset::MAX`].
    #[error("base offset {base_offset} with last offset delta {last_offset_delta} is out of range")]
    Offset {
        /// The requested base offset.
        base_offset: Offset,
        /// The distance from the base offset to the last offset.
        last_offset_delta: u32,
    },
    /// The leader epoch exceeds the maximum in a batch, 2^31 - 1.
    #[error("leader epoch {0} is out of range")]
    LeaderEpoch(LeaderEpoch),
    /// The bytes are not a batch.
    #[error("{0}")]
    Batch(BatchError),
}

impl From<BatchError> for AssignError {
    fn from(error: BatchError) -> Self {
        Self::Batch(error)
    }
}
