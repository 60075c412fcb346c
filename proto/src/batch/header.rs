//! The header of a batch.

use super::{Attributes, BatchError, Compression, layout};
use crate::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};

/// The size of the header. The records follow it.
pub const BATCH_HEADER_BYTES: usize = 61;

/// The size of the batch's prefix: the fields before the attributes. The CRC does not cover the prefix.
pub const BATCH_PREFIX_BYTES: usize = 21;

/// The maximum size of a batch that decoders accept, including the header.
///
/// This is far above the `batch_bytes_max` of any topic. Its only purpose is to reject absurd sizes from a corrupt
/// length field.
pub const BATCH_BYTES_MAX: u32 = 64 * 1024 * 1024;

/// The highest value allowed for the topic config `batch_bytes_max`. The batch and its surrounding fields must fit into
/// a gRPC message of 17 MiB.
pub const TOPIC_BATCH_BYTES_MAX: u32 = 17 * 1024 * 1024 - 64 * 1024;

const _: () = assert!(TOPIC_BATCH_BYTES_MAX <= BATCH_BYTES_MAX, "decoders accept every batch of a topic");

/// The number of bytes that a batch's length field does not count: the base offset and the length field itself.
pub(super) const LENGTH_OVERHEAD_BYTES: u32 = 12;

/// The size of the smallest batch: a header without records.
pub const BATCH_BYTES_MIN: u32 = 61;

pub(super) const MAGIC: i8 = 2;

/// The base sequence of a marked batch. Without a producer, that field has no other meaning.
pub(super) const WRITE_MARK: i32 = i32::from_be_bytes(*b"once");
pub(super) const COPY_MARK: i32 = i32::from_be_bytes(*b"copy");

const _: () = assert!(layout::RECORD_COUNT + size_of::<i32>() == BATCH_HEADER_BYTES);
const _: () = assert!(layout::ATTRIBUTES == BATCH_PREFIX_BYTES);
const _: () = assert!(layout::LEADER_EPOCH == LENGTH_OVERHEAD_BYTES as usize);
const _: () = assert!(BATCH_HEADER_BYTES == BATCH_BYTES_MIN as usize);

/// A validated view of a batch's header.
///
/// Big-endian (Kafka: `DefaultRecordBatch`). The CRC-32C covers everything from the attributes to the end of the batch,
/// so a broker can set the base offset and the leader epoch without recomputing the CRC:
/// ```text
///  0  base offset i64         23  last offset delta i32    51  producer epoch i16, -1 none
///  8  length i32, total - 12  27  base timestamp i64, ms   53  base sequence i32, -1 none
/// 12  leader epoch i32        35  max timestamp i64, ms    57  record count i32
/// 16  magic i8 = 2            43  producer id i64,         61  records; if compressed, one
/// 17  crc u32                     -1 none                      blob of all of them
/// 21  attributes i16
/// ```
///
/// Guarantees: all values are in range, `last_offset()` does not overflow, and `record_count()` does not exceed the
/// number of offsets (it is lower after compaction). The CRC is not verified here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader<'a> {
    bytes: &'a [u8; BATCH_HEADER_BYTES],
    /// The attributes, already decoded from `bytes` and validated.
    attributes: Attributes,
}

/// The producer and sequence of an idempotent batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerStamp {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// The sequence of the first record; `None` for transaction markers.
    pub base_sequence: Option<Sequence>,
}

impl<'a> BatchHeader<'a> {
    /// Validates the header at the start of `bytes`. Ignores the bytes after it.
    ///
    /// # Errors
    /// If there are fewer than [`BATCH_HEADER_BYTES`] bytes, or a field is out of range.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BatchError> {
        let Some(bytes) = bytes.first_chunk::<BATCH_HEADER_BYTES>() else {
            return Err(BatchError::Truncated { needed: BATCH_HEADER_BYTES as u64, available: bytes.len() as u64 });
        };
        let attributes = u16::from_be_bytes([bytes[layout::ATTRIBUTES], bytes[layout::ATTRIBUTES + 1]]);
        check_magic_and_length(bytes)?;
        let header = Self { bytes, attributes: Attributes::from_bits(attributes)? };
        header.check_offsets()?;
        header.check_producer()?;
        Ok(header)
    }

    /// Returns the header of a batch that [`BatchHeader::parse`] has accepted, without repeating its checks.
    #[inline]
    pub(crate) fn of_parsed(bytes: &'a [u8]) -> Self {
        let bytes = bytes.first_chunk().expect("a parsed batch has a header");
        let attributes = Attributes::from_bits(u16::from_be_bytes(field(bytes, layout::ATTRIBUTES)));
        Self { bytes, attributes: attributes.expect("a parsed batch has valid attributes") }
    }

    fn check_offsets(&self) -> Result<(), BatchError> {
        let leader_epoch = self.i32_at(layout::LEADER_EPOCH);
        if leader_epoch < -1 {
            return Err(BatchError::LeaderEpoch(leader_epoch));
        }
        let base_offset = self.i64_at(layout::BASE_OFFSET);
        if base_offset < 0 {
            return Err(BatchError::BaseOffset(base_offset));
        }
        let last_offset_delta = self.i32_at(layout::LAST_OFFSET_DELTA);
        if last_offset_delta < 0 || base_offset.checked_add(last_offset_delta.into()).is_none() {
            return Err(BatchError::LastOffsetDelta { base_offset, last_offset_delta });
        }
        let record_count = self.i32_at(layout::RECORD_COUNT);
        if record_count < 0 || i64::from(record_count) > i64::from(last_offset_delta) + 1 {
            return Err(BatchError::RecordCount { record_count, last_offset_delta });
        }
        Ok(())
    }

    fn check_producer(&self) -> Result<(), BatchError> {
        let id = self.i64_at(layout::PRODUCER_ID);
        let epoch = i16::from_be_bytes(self.field(layout::PRODUCER_EPOCH));
        let base_sequence = self.i32_at(layout::BASE_SEQUENCE);
        // Without a producer id (-1), do not check the epoch and sequence. They have no meaning then, and some clients
        // leave the sequence at 0.
        let in_range = match id {
            -1 => true,
            0.. => epoch >= 0 && base_sequence >= -1,
            _ => false,
        };
        if in_range { Ok(()) } else { Err(BatchError::Producer { id, epoch, base_sequence }) }
    }

    /// Returns the bytes of the header.
    #[must_use]
    pub const fn as_bytes(&self) -> &'a [u8; BATCH_HEADER_BYTES] {
        self.bytes
    }

    /// Returns the first offset of the batch. Compaction may have removed the record at that offset.
    #[must_use]
    pub fn base_offset(&self) -> Offset {
        Offset::new(self.i64_at(layout::BASE_OFFSET).cast_unsigned())
    }

    /// Returns the size of the whole batch, which is between [`BATCH_HEADER_BYTES`] and [`BATCH_BYTES_MAX`].
    #[must_use]
    pub fn total_bytes(&self) -> u32 {
        self.u32_at(layout::LENGTH) + LENGTH_OVERHEAD_BYTES
    }

    /// Returns the epoch of the leader that appended the batch, if set.
    #[must_use]
    pub fn leader_epoch(&self) -> Option<LeaderEpoch> {
        u32::try_from(self.i32_at(layout::LEADER_EPOCH)).ok().map(LeaderEpoch::new)
    }

    /// Returns the stored CRC-32C.
    #[must_use]
    pub fn crc(&self) -> u32 {
        self.u32_at(layout::CRC)
    }

    /// Returns the attributes of the batch.
    #[must_use]
    pub const fn attributes(&self) -> Attributes {
        self.attributes
    }

    /// Returns the codec of the records.
    #[must_use]
    pub fn compression(&self) -> Compression {
        self.attributes().compression()
    }

    /// Checks whether the records belong to a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes().is_transactional()
    }

    /// Checks whether the batch contains a control record, which applications never see.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes().is_control()
    }

    /// Checks whether the base timestamp is the delete horizon: the time from which tombstones may be removed.
    #[must_use]
    pub fn has_delete_horizon(&self) -> bool {
        self.attributes().has_delete_horizon()
    }

    /// Returns the distance from the base offset to the last offset.
    #[must_use]
    pub fn last_offset_delta(&self) -> u32 {
        self.u32_at(layout::LAST_OFFSET_DELTA)
    }

    /// Returns the last offset of the batch, inclusive.
    #[must_use]
    pub fn last_offset(&self) -> Offset {
        self.base_offset() + u64::from(self.last_offset_delta())
    }

    /// Returns the offset after the batch.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.last_offset().next()
    }

    /// Returns the base timestamp in milliseconds. Each record stores its timestamp as a delta from this one.
    #[must_use]
    pub fn base_timestamp(&self) -> i64 {
        self.i64_at(layout::BASE_TIMESTAMP)
    }

    /// Returns the largest timestamp in milliseconds, or the append time if the broker set it.
    #[must_use]
    pub fn max_timestamp(&self) -> i64 {
        self.i64_at(layout::MAX_TIMESTAMP)
    }

    /// Returns the producer of the batch, if it was idempotent.
    #[must_use]
    pub fn producer(&self) -> Option<ProducerStamp> {
        let id = u64::try_from(self.i64_at(layout::PRODUCER_ID)).ok()?;
        let epoch = u16::from_be_bytes(self.field(layout::PRODUCER_EPOCH));
        let base_sequence = u32::try_from(self.i32_at(layout::BASE_SEQUENCE)).ok();
        Some(ProducerStamp {
            id: ProducerId::new(id),
            epoch: ProducerEpoch::new(epoch),
            base_sequence: base_sequence.map(Sequence::new),
        })
    }

    /// Checks whether the batch has the mark with which a leader stores an idempotent write of the HTTP API.
    #[must_use]
    pub fn has_write_mark(&self) -> bool {
        self.producer().is_none() && self.i32_at(layout::BASE_SEQUENCE) == WRITE_MARK
    }

    /// Checks whether a mirror has copied the batch. Its append time then says little about when it was produced.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.producer().is_none() && self.i32_at(layout::BASE_SEQUENCE) == COPY_MARK
    }

    /// Returns the number of records, at most `last_offset_delta() + 1`.
    #[must_use]
    pub fn record_count(&self) -> u32 {
        self.u32_at(layout::RECORD_COUNT)
    }

    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        field(self.bytes, at)
    }

    fn i64_at(&self, at: usize) -> i64 {
        i64::from_be_bytes(self.field(at))
    }

    fn i32_at(&self, at: usize) -> i32 {
        i32::from_be_bytes(self.field(at))
    }

    fn u32_at(&self, at: usize) -> u32 {
        u32::from_be_bytes(self.field(at))
    }
}

fn check_magic_and_length(bytes: &[u8; BATCH_HEADER_BYTES]) -> Result<(), BatchError> {
    let magic = i8::from_be_bytes(field(bytes, layout::MAGIC));
    if magic != MAGIC {
        return Err(BatchError::Magic(magic));
    }
    let length = i32::from_be_bytes(field(bytes, layout::LENGTH));
    let total = u32::try_from(length).ok().and_then(|length| length.checked_add(LENGTH_OVERHEAD_BYTES));
    match total {
        Some(BATCH_BYTES_MIN..=BATCH_BYTES_MAX) => Ok(()),
        _ => Err(BatchError::LengthField(length)),
    }
}

/// Copies the header field at position `at`, which is one of the constants in `layout`.
fn field<const N: usize>(bytes: &[u8; BATCH_HEADER_BYTES], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[at..at + N]);
    field
}
