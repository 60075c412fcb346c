//! Totals of copied records, with a checksum that verifies a copy.

use crc32fast::Hasher;
use serde::{Deserialize, Serialize};
use tidelog_client::{ConsumedBatch, ConsumedRecord, Offset};
use tidelog_proto::batch::{BatchError, DecodeLimits, Headers, RecordBatch};

/// The totals of copied records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Totals {
    /// The number of records.
    pub records: u64,
    /// The total size of keys and values.
    pub bytes: u64,
    /// The sum of one CRC-32 per record, computed over its timestamp, key, value and headers. The sum does not depend
    /// on how the records are ordered or partitioned.
    pub checksum: u32,
}

impl Totals {
    /// Adds the records of a batch.
    ///
    /// # Errors
    /// The batch cannot be decoded.
    pub fn add_batch(&mut self, batch: &ConsumedBatch) -> Result<(), BatchError> {
        batch.records()?.try_for_each(|record| record.map(|record| self.add(&record)))
    }

    /// Adds the records of a stored batch, from the offset `start` on.
    ///
    /// # Errors
    /// The batch cannot be decoded.
    pub fn add_stored(&mut self, batch: &RecordBatch, start: Offset) -> Result<(), BatchError> {
        for record in batch.records(DecodeLimits::DEFAULT)? {
            let record = record?;
            if record.offset >= start {
                self.add_parts(record.timestamp, record.key.as_deref(), record.value.as_deref(), &record.headers);
            }
        }
        Ok(())
    }

    pub fn add(&mut self, record: &ConsumedRecord) {
        self.add_parts(record.timestamp_ms, record.key.as_deref(), record.value.as_deref(), &record.headers);
    }

    fn add_parts(&mut self, timestamp_ms: i64, key: Option<&[u8]>, value: Option<&[u8]>, headers: &Headers) {
        self.records += 1;
        self.bytes += [key, value].into_iter().flatten().map(|bytes| bytes.len() as u64).sum::<u64>();
        self.checksum = self.checksum.wrapping_add(checksum_of(timestamp_ms, key, value, headers));
    }
}

/// Returns the combined size of a record's key and value.
pub fn bytes_of(record: &ConsumedRecord) -> u64 {
    [&record.key, &record.value].into_iter().flatten().map(|bytes| bytes.len() as u64).sum()
}

fn checksum_of(timestamp_ms: i64, key: Option<&[u8]>, value: Option<&[u8]>, headers: &Headers) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&timestamp_ms.to_le_bytes());
    let mut take = |bytes: Option<&[u8]>| {
        // Hash each field's length too, so that the checksum reflects field boundaries and distinguishes null from
        // empty.
        let length = bytes.map_or(u64::MAX, |bytes| bytes.len() as u64);
        hasher.update(&length.to_le_bytes());
        hasher.update(bytes.unwrap_or_default());
    };
    take(key);
    take(value);
    for header in headers {
        take(Some(header.key.as_bytes()));
        take(header.value);
    }
    hasher.finalize()
}
