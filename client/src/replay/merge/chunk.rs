//! A few consecutive records of one batch, copied out of it.
//!
//! A decoded record shares the memory of its batch, and the batch that of a response. Only a copy lets the merge keep
//! the first records of a large batch and free the rest.

use std::sync::Arc;
use std::vec;

use bytes::Bytes;
use tidelog_proto::batch::{Headers, RecordView, TimestampType};
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, TopicName};

use crate::{ConsumedBatch, ConsumedRecord};

/// An estimate of what the allocator and the queues need for a chunk, or for the headers of a record.
const OVERHEAD_BYTES: usize = 128;

/// Records that wait for their turn. The merge drops a chunk as soon as it is empty.
#[derive(Debug)]
pub(super) struct Chunk {
    entries: vec::IntoIter<Entry>,
    /// The keys and values of the remaining entries, one after the other.
    payload: Bytes,
    leader_epoch: Option<LeaderEpoch>,
    timestamp_type: TimestampType,
    /// The memory that the chunk takes until it is dropped.
    pub(super) bytes: usize,
    /// The time at which the merge reaches the first record: the latest timestamp of the partition up to that record.
    pub(super) due_ms: i64,
}

/// A record without its key and value.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) offset: Offset,
    pub(super) timestamp_ms: i64,
    key_bytes: Option<u32>,
    value_bytes: Option<u32>,
    /// Boxed, so that records without headers stay small.
    headers: Option<Box<Headers>>,
}

/// Collects the records of the next chunk.
#[derive(Debug, Default)]
pub(super) struct ChunkBuilder {
    entries: Vec<Entry>,
    payload: Vec<u8>,
    bytes: usize,
    /// The latest timestamp of the collected records.
    latest_ms: Option<i64>,
}

impl Chunk {
    /// Returns the next record's entry.
    pub(super) fn first(&self) -> Option<&Entry> {
        self.entries.as_slice().first()
    }

    /// Returns the number of remaining records.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Removes and returns the next record.
    pub(super) fn pop(&mut self, topic: &Arc<TopicName>, partition: PartitionId) -> Option<ConsumedRecord> {
        let entry = self.entries.next()?;
        Some(ConsumedRecord {
            topic: Arc::clone(topic),
            partition,
            offset: entry.offset,
            leader_epoch: self.leader_epoch,
            timestamp_ms: entry.timestamp_ms,
            timestamp_type: self.timestamp_type,
            key: entry.key_bytes.map(|bytes| self.payload.split_to(bytes as usize)),
            value: entry.value_bytes.map(|bytes| self.payload.split_to(bytes as usize)),
            headers: entry.headers.map_or_else(|| Headers::from_iter([]), |headers| *headers),
        })
    }
}

impl ChunkBuilder {
    /// Checks whether a record may join the chunk. The first record always may.
    pub(super) fn has_room(&self, record: &RecordView<'_>, bytes_max: usize) -> bool {
        self.entries.is_empty() || self.bytes + bytes_of(record) <= bytes_max
    }

    pub(super) fn push(&mut self, record: RecordView<'_>) {
        self.bytes += bytes_of(&record);
        self.latest_ms = self.latest_ms.max(Some(record.timestamp));
        let mut append = |field: &[u8]| {
            self.payload.extend_from_slice(field);
            u32::try_from(field.len()).expect("the format limits a field to 2 GiB")
        };
        let key_bytes = record.key.map(&mut append);
        let value_bytes = record.value.map(&mut append);
        let headers = (record.headers.len() > 0).then(|| Box::new(record.headers.collect()));
        self.entries.push(Entry {
            offset: record.offset,
            timestamp_ms: record.timestamp,
            key_bytes,
            value_bytes,
            headers,
        });
    }

    /// Returns the collected records of `batch`, if there are any, and starts a new chunk. `latest_ms` is the latest
    /// timestamp of the partition so far, and is updated.
    pub(super) fn finish(&mut self, batch: &ConsumedBatch, latest_ms: &mut i64) -> Option<Chunk> {
        let due_ms = self.entries.first()?.timestamp_ms.max(*latest_ms);
        *latest_ms = self.latest_ms.take()?.max(*latest_ms);
        let header = batch.stored().header();
        // The chunk gets allocations of the exact size, and the builder keeps its own for the next chunk.
        let mut entries = Vec::with_capacity(self.entries.len());
        entries.append(&mut self.entries);
        let payload = Bytes::copy_from_slice(&self.payload);
        self.payload.clear();
        Some(Chunk {
            entries: entries.into_iter(),
            payload,
            leader_epoch: header.leader_epoch(),
            timestamp_type: header.attributes().timestamp_type(),
            bytes: std::mem::take(&mut self.bytes) + size_of::<Chunk>() + OVERHEAD_BYTES,
            due_ms,
        })
    }
}

/// Returns the memory that a record takes in a chunk.
fn bytes_of(record: &RecordView<'_>) -> usize {
    let length = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
    let mut bytes = size_of::<Entry>() + length(record.key) + length(record.value);
    if record.headers.len() > 0 {
        // Two lengths precede each header, and the buffer of the headers grows by doubling.
        let encoded: usize = record.headers.clone().map(|header| header.key.len() + length(header.value) + 4).sum();
        bytes += 2 * encoded + OVERHEAD_BYTES;
    }
    bytes
}
