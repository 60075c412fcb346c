//! Totals of copied records, with a checksum that verifies a copy.

use crc32fast::Hasher;
use serde::{Deserialize, Serialize};
use tidelog_client::{ConsumedBatch, ConsumedRecord};
use tidelog_proto::batch::BatchError;

/// The totals of copied records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Totals {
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
    pub(crate) fn add_batch(&mut self, batch: &ConsumedBatch) -> Result<(), BatchError> {
        batch.records()?.try_for_each(|record| record.map(|record| self.add(&record)))
    }

    pub(crate) fn add(&mut self, record: &ConsumedRecord) {
        self.records += 1;
        self.bytes += bytes_of(record);
        self.checksum = self.checksum.wrapping_add(checksum_of(record));
    }
}

/// Returns the combined size of a record's key and value.
pub(crate) fn bytes_of(record: &ConsumedRecord) -> u64 {
    [&record.key, &record.value].into_iter().flatten().map(|bytes| bytes.len() as u64).sum()
}

fn checksum_of(record: &ConsumedRecord) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&record.timestamp_ms.to_le_bytes());
    let mut take = |bytes: Option<&[u8]>| {
        // Hash each field's length too, so that the checksum reflects field boundaries and distinguishes null from
        // empty.
        let length = bytes.map_or(u64::MAX, |bytes| bytes.len() as u64);
        hasher.update(&length.to_le_bytes());
        hasher.update(bytes.unwrap_or_default());
    };
    take(record.key.as_deref());
    take(record.value.as_deref());
    for header in &record.headers {
        take(Some(header.key.as_bytes()));
        take(header.value);
    }
    hasher.finalize()
}
