//! Kafka's RecordBatch v2, byte for byte. Batches are the unit of storage and replication, and both APIs carry them.
//!
//! - reading: [`RecordBatch`] owns the bytes, and [`BatchHeader`] is its validated header. [`RecordBatch::records`]
//!   yields [`Record`]s, or [`RecordView`]s that borrow from the batch
//! - writing: [`BatchBuilder`] encodes [`NewRecord`]s
//! - on a leader: [`validate_produced`], [`assign()`], [`stamp_log_append_time`]
//! - compaction: [`retain_records`], [`emptied`]
//! - mirrors: [`RecordBatch::detached`], [`gap`]

mod assign;
mod attributes;
#[cfg(test)]
mod batch_tests;
mod builder;
mod compress;
mod compression;
mod copy;
mod crc;
mod decompress;
mod error;
mod header;
mod header_fields;
mod layout;
mod lz4;
mod produce;
mod record;
mod record_batch;
mod records;
mod retain;
mod snappy;
mod varint;

pub use assign::{AssignError, assign, stamp_log_append_time};
pub use attributes::{Attributes, TimestampType};
pub use builder::{BatchBuilder, BuildError, PushError};
pub use compression::Compression;
pub use copy::gap;
pub(crate) use crc::verify_crc;
pub use decompress::DecodeLimits;
pub use error::{BatchError, DecompressError, Lz4Fault, RecordFault};
pub use header::{
    BATCH_BYTES_MAX, BATCH_BYTES_MIN, BATCH_HEADER_BYTES, BATCH_PREFIX_BYTES, BatchHeader, ProducerStamp,
    TOPIC_BATCH_BYTES_MAX,
};
pub use produce::{ProduceError, ProduceLimits, validate_produced};
pub use record::{Headers, HeadersIter, NewRecord, Record, RecordHeader, RecordView};
pub use record_batch::RecordBatch;
pub use records::Records;
pub use retain::{Retained, emptied, retain_records};
