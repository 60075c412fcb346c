//! The parameters of one workload: record size, partition count, compression and batch size.

use std::fmt;

use tidelog_client::{Compression, ProducerBuilder};

/// Size of the values in a small batch.
const SMALL_BATCH_BYTES: usize = 16 * 1024;

/// Upper bounds for the encoding overhead in bytes, per batch and per record.
const BATCH_OVERHEAD_BYTES: usize = 64;
const RECORD_OVERHEAD_BYTES: usize = 12;

/// One combination of record size, partition count, compression and batch size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    /// Size of each record's value. Records have no key.
    pub(crate) record_bytes: usize,
    pub(crate) partitions: u32,
    pub(crate) compression: Compression,
    /// Whether batches are small. By default, the client crate fills them up to 256 KiB.
    pub(crate) has_small_batches: bool,
}

impl Shape {
    /// The workload that produces many small batches.
    pub(crate) const SMALL_BATCHES: Self =
        Self { record_bytes: 1024, partitions: 6, compression: Compression::None, has_small_batches: true };

    /// Returns every combination of record size, partition count and compression, each with the client's default batch
    /// size.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        [(100, 1), (100, 6), (1024, 1), (1024, 6)].into_iter().flat_map(|(record_bytes, partitions)| {
            let shape = |compression| Self { record_bytes, partitions, compression, has_small_batches: false };
            [Compression::None, Compression::Lz4].map(shape)
        })
    }

    /// Returns the limit of batches in flight per partition: the client's default of 8, or 11 for small batches, which
    /// makes about 64 across 6 partitions.
    pub(crate) const fn in_flight(&self) -> usize {
        if self.has_small_batches { 11 } else { 8 }
    }

    /// Applies this workload's compression and batch settings to a producer.
    pub(crate) fn configure(&self, producer: ProducerBuilder) -> ProducerBuilder {
        let producer = producer.compression(self.compression);
        if !self.has_small_batches {
            return producer;
        }
        let overhead = BATCH_OVERHEAD_BYTES + SMALL_BATCH_BYTES / self.record_bytes * RECORD_OVERHEAD_BYTES;
        let batch_bytes = u32::try_from(SMALL_BATCH_BYTES + overhead).unwrap_or(u32::MAX);
        producer.batch_bytes(batch_bytes).in_flight_max(self.in_flight())
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { record_bytes, partitions, compression, has_small_batches } = self;
        let plural = if *partitions == 1 { "" } else { "s" };
        let size = if *record_bytes < 1024 { "100 B" } else { "1 KiB" };
        let batches = if *has_small_batches { ", batches of 16 KiB" } else { "" };
        write!(f, "{size}, {partitions} partition{plural}, {}{batches}", compression.name())
    }
}
