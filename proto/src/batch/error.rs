//! Errors for malformed record batches.

use super::Compression;

/// The bytes are not a valid record batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The batch is truncated.
    #[error("batch needs {needed} bytes, found {available}")]
    Truncated {
        /// How many bytes the batch needs at least.
        needed: u64,
        /// The number of bytes actually present.
        available: u64,
    },
    /// Bytes follow the end of the batch.
    #[error("batch declares {declared} bytes, found {available}")]
    TrailingBytes {
        /// The declared size of the batch.
        declared: u64,
        /// The number of bytes actually present.
        available: u64,
    },
    /// The length field is smaller than a header or larger than the maximum.
    #[error("batch length field {0} is out of range")]
    LengthField(i32),
    /// The leader epoch is below -1. The only valid negative value is -1, which means "none".
    #[error("leader epoch {0} is out of range")]
    LeaderEpoch(i32),
    /// The format version is not 2.
    #[error("batch magic is {0}, not 2")]
    Magic(i8),
    /// An undefined attribute bit is set.
    #[error("batch attributes {0:#06x} hold unknown bits")]
    UnknownAttributes(u16),
    /// The codec number does not stand for any codec.
    #[error("codec number {0} is unknown")]
    UnknownCodec(u8),
    /// The base offset is negative.
    #[error("base offset {0} is negative")]
    BaseOffset(i64),
    /// The last offset delta is negative, or the last offset exceeds the maximum.
    #[error("last offset delta {last_offset_delta} is out of range at base offset {base_offset}")]
    LastOffsetDelta {
        /// The base offset.
        base_offset: i64,
        /// The invalid last offset delta.
        last_offset_delta: i32,
    },
    /// The record count is negative, or exceeds the number of offsets.
    #[error("record count {record_count} is out of range with last offset delta {last_offset_delta}")]
    RecordCount {
        /// The invalid record count.
        record_count: i32,
        /// The last offset delta: the number of offsets that the batch spans, minus one.
        last_offset_delta: i32,
    },
    /// The producer id, epoch or base sequence is out of range.
    #[error("producer id {id}, epoch {epoch}, base sequence {base_sequence} are out of range")]
    Producer {
        /// The producer id; -1 means "none".
        id: i64,
        /// The producer epoch.
        epoch: i16,
        /// The base sequence; -1 means "none".
        base_sequence: i32,
    },
    /// The CRC-32C is wrong.
    #[error("batch checksum is {stored:#010x}, computed {computed:#010x}")]
    Checksum {
        /// The stored CRC.
        stored: u32,
        /// The CRC of the bytes.
        computed: u32,
    },
    /// The records cannot be decompressed.
    #[error("{0}")]
    Decompress(#[from] DecompressError),
    /// The record count is too high for the size of the records.
    #[error("{records_bytes} bytes cannot hold {record_count} records")]
    CountAboveBytes {
        /// The record count.
        record_count: u32,
        /// The size of all encoded records.
        records_bytes: u64,
    },
    /// Bytes follow the last record.
    #[error("{0} bytes follow the last record")]
    TrailingRecordBytes(u64),
    /// A record is malformed.
    #[error("record {record} of the batch {fault}")]
    Record {
        /// The index of the record.
        record: u32,
        /// What is wrong with the record.
        fault: RecordFault,
    },
}

/// What is wrong with a malformed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordFault {
    /// The record is truncated, or a field extends past the end of the record.
    #[error("ends too soon")]
    Truncated,
    /// A varint is too large for its 32-bit or 64-bit type.
    #[error("holds an integer that is too long")]
    Varint,
    /// A length is negative. Only -1 (null) is allowed, and only in nullable fields.
    #[error("holds the length {0}")]
    Length(i32),
    /// The record's attributes byte is not zero, although the format defines no record attributes.
    #[error("has the unknown attributes {0:#04x}")]
    Attributes(u8),
    /// Adding the record's timestamp delta to the base timestamp overflows 64 bits.
    #[error("has the timestamp delta {0}, which overflows")]
    TimestampDelta(i64),
    /// The record's offset is not above the previous record's, or is above the last offset of the batch.
    #[error("has the offset delta {0}, which is out of order or range")]
    OffsetDelta(i32),
    /// The number of headers is negative, or too high for the size of the record.
    #[error("counts {0} headers")]
    HeaderCount(i32),
    /// The key of a header is not UTF-8.
    #[error("has a header key that is not UTF-8")]
    HeaderKey,
    /// Bytes follow the last header.
    #[error("has bytes after its last header")]
    TrailingBytes,
}

/// The records cannot be decompressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecompressError {
    /// The codec is not supported.
    #[error("codec {0} is not supported")]
    UnsupportedCodec(Compression),
    /// The records decompress to more bytes than the size limit or the ratio limit allows.
    #[error("records decompress to more than the limit of {output_bytes_max} bytes")]
    OutputLimit {
        /// The exceeded limit.
        output_bytes_max: u64,
    },
    /// Bytes follow the end of the compressed stream.
    #[error("{0} bytes follow the compressed records")]
    TrailingBytes(u64),
    /// The gzip stream is malformed, truncated or fails its checksum.
    #[error("gzip stream is damaged or ends too soon")]
    Gzip,
    /// The LZ4 frame is malformed.
    #[error("lz4 frame {0}")]
    Lz4(Lz4Fault),
    /// The snappy or zstd stream is malformed, truncated or fails its checksum.
    #[error("{0} stream is damaged or ends too soon")]
    Damaged(Compression),
}

/// What is wrong with a malformed LZ4 frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lz4Fault {
    /// The frame is truncated.
    #[error("ends too soon")]
    Truncated,
    /// The frame does not start with the magic number.
    #[error("has another magic")]
    Magic,
    /// The frame has an unknown version, or a reserved bit is set.
    #[error("has an unknown version or reserved bits")]
    Descriptor,
    /// The frame needs a dictionary.
    #[error("needs a dictionary")]
    Dictionary,
    /// The checksum of the frame header is wrong.
    #[error("fails its header checksum")]
    HeaderChecksum,
    /// A block exceeds the declared block size.
    #[error("has a block above its declared block size")]
    BlockBytes,
    /// A block is malformed.
    #[error("has a damaged block")]
    Block,
    /// The checksum of a block is wrong.
    #[error("fails a block checksum")]
    BlockChecksum,
    /// The content does not have the declared size.
    #[error("differs from its declared content size")]
    ContentBytes,
    /// The checksum of the content is wrong.
    #[error("fails its content checksum")]
    ContentChecksum,
}

impl From<Lz4Fault> for DecompressError {
    fn from(fault: Lz4Fault) -> Self {
        Self::Lz4(fault)
    }
}
