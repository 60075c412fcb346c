//! Merges the records of many partitions by timestamp.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use tidelog_client::{Client, ConsumedRecord, Consumer, Position};

use super::state::ReplayState;
use crate::error::CommandError;
use crate::session::Interrupt;

/// The total fetch buffer, which is divided among the partitions. Each partition gets at least
/// `PARTITION_BUFFER_BYTES_MIN`.
const BUFFER_BYTES: u32 = 16 * 1024 * 1024;
const PARTITION_BUFFER_BYTES_MIN: u32 = 256 * 1024;

/// Merges partitions by comparing the next record of each partition and taking the earliest. Each partition's records
/// stay in order.
#[derive(Debug)]
pub(super) struct Merge {
    /// For each partition with records left: its next record, and the consumer that reads the records after it.
    next: BTreeMap<u32, (ConsumedRecord, Consumer)>,
    /// The timestamp and partition of each record in `next`, earliest first.
    times: BinaryHeap<Reverse<(i64, u32)>>,
    /// Partitions whose next record still has to be read, each with its consumer.
    open: Vec<(u32, Consumer)>,
}

impl Merge {
    /// Starts to read the remaining records of a replay.
    pub(super) async fn start(client: &Client, topic: &str, state: &ReplayState) -> Result<Self, CommandError> {
        let left: Vec<_> = state.partitions.iter().filter(|partition| partition.next < partition.end).collect();
        let count = u32::try_from(left.len()).unwrap_or(u32::MAX).max(1);
        let buffer_bytes = (BUFFER_BYTES / count).max(PARTITION_BUFFER_BYTES_MIN);
        let mut open = Vec::with_capacity(left.len());
        for partition in left {
            let from = Position::Offset(partition.next);
            let mut builder = client.consumer().buffer_bytes(buffer_bytes);
            if let Some(filter) = &state.filter {
                builder = builder.filter(filter.as_str());
            }
            let builder = builder.assign_until(topic, partition.partition, from, partition.end);
            open.push((partition.partition, builder.build().await?));
        }
        Ok(Self { next: BTreeMap::new(), times: BinaryHeap::new(), open })
    }

    /// Returns the next record; `None` at the end, or after an interrupt.
    pub(super) async fn next(&mut self, interrupt: &mut Interrupt) -> Result<Option<ConsumedRecord>, CommandError> {
        while let Some((_, consumer)) = self.open.last_mut() {
            let record = tokio::select! {
                biased;
                record = consumer.next() => record.transpose()?,
                () = interrupt.asked() => return Ok(None),
            };
            let Some((partition, consumer)) = self.open.pop() else { break };
            if let Some(record) = record {
                self.times.push(Reverse((record.timestamp_ms, partition)));
                self.next.insert(partition, (record, consumer));
            }
        }
        let Some(Reverse((_, partition))) = self.times.pop() else { return Ok(None) };
        Ok(self.next.remove(&partition).map(|(record, consumer)| {
            self.open.push((partition, consumer));
            record
        }))
    }
}
