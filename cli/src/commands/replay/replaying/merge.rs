//! Merges the records of many partitions by timestamp.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use tidelog_client::{Client, ConsumedRecord, Consumer, Position};

use super::state::ReplayState;
use crate::records::RunError;
use crate::records::runtime::Interrupt;
use crate::records::selector::Selector;

/// The total fetch buffer, which is divided among the partitions. Each partition gets at least
/// `PARTITION_BUFFER_BYTES_MIN`.
const BUFFER_BYTES: u32 = 16 * 1024 * 1024;
const PARTITION_BUFFER_BYTES_MIN: u32 = 256 * 1024;

/// Merges partitions by comparing the next record of each partition and taking the earliest. Each partition's records
/// stay in order.
#[derive(Debug)]
pub(crate) struct Merge {
    /// The partitions in ascending order, each with its next record if that is read, and its consumer until its end.
    sources: Vec<(Option<ConsumedRecord>, Option<Consumer>)>,
    /// The timestamp of each next record, and its place in `sources`, earliest first.
    times: BinaryHeap<Reverse<(i64, usize)>>,
    /// The places of the sources whose next record still has to be read.
    open: Vec<usize>,
}

impl Merge {
    /// Starts to read the remaining records of a replay.
    ///
    /// # Errors
    /// A consumer cannot be built.
    pub(crate) async fn start(
        client: &Client,
        topic: &str,
        state: &ReplayState,
        selector: &Selector,
    ) -> Result<Self, RunError> {
        let left: Vec<_> = state.partitions.iter().filter(|partition| partition.next < partition.end).collect();
        let count = u32::try_from(left.len()).unwrap_or(u32::MAX).max(1);
        let buffer_bytes = (BUFFER_BYTES / count).max(PARTITION_BUFFER_BYTES_MIN);
        let mut sources = Vec::with_capacity(left.len());
        let filter = selector.consumer_filter(state.filter.as_deref());
        for partition in left {
            let from = Position::Offset(partition.next);
            let mut builder = client.consumer().buffer_bytes(buffer_bytes);
            if let Some(filter) = &filter {
                builder = builder.filter(filter.as_str());
            }
            let builder = builder.assign_until(topic, partition.partition, from, partition.end);
            sources.push((None, Some(builder.build().await?)));
        }
        Ok(Self { open: (0..sources.len()).collect(), times: BinaryHeap::new(), sources })
    }

    /// Returns the next record; `None` at the end, or after an interrupt.
    pub(super) async fn next(&mut self, interrupt: &mut Interrupt) -> Result<Option<ConsumedRecord>, RunError> {
        while let Some(&place) = self.open.last() {
            let (next, source) = &mut self.sources[place];
            if let Some(consumer) = source {
                *next = tokio::select! {
                    biased;
                    record = consumer.next() => record.transpose()?,
                    () = interrupt.asked() => return Ok(None),
                };
            }
            match next {
                Some(record) => self.times.push(Reverse((record.timestamp_ms, place))),
                None => *source = None,
            }
            self.open.pop();
        }
        let Some(Reverse((_, place))) = self.times.pop() else { return Ok(None) };
        self.open.push(place);
        Ok(self.sources[place].0.take())
    }
}
