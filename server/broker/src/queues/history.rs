//! Reads failures and results back from the log entries that committed them. The delivery state holds only the indexes
//! of these entries. The functions that take a `LogReader` may block.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_log::{LogReader, ReadError};
use tidelog_proto::frame::Frame;
use tidelog_proto::ids::{Offset, RaftIndex};
use tidelog_raft::queues::{Failure, QueueChange};

use crate::blocking_pool::BlockingPool;
use crate::cold::ReadFailure;
use crate::partitions::hosted::HostedPartition;

/// The maximum number of failures that are read for a record.
const FAILURES_MAX: usize = 8;

/// The maximum number of decoded log entries in the cache.
const DECODED_MAX: usize = 32;

/// Reads the failed deliveries of records from the log. Caches decoded log entries, because one entry can hold the
/// failures of many records.
pub(super) struct History<'a> {
    partition: &'a HostedPartition,
    pool: &'a BlockingPool,
    /// The cache. For each log entry: when it was appended, and the failures that it stores.
    decoded: BTreeMap<RaftIndex, (i64, Vec<Failure>)>,
}

impl<'a> History<'a> {
    pub(super) fn new(partition: &'a HostedPartition, pool: &'a BlockingPool) -> Self {
        Self { partition, pool, decoded: BTreeMap::new() }
    }

    /// Returns a record's most recent failures with their times, newest first. The list ends early if retention has
    /// deleted a failure's log entry.
    pub(super) async fn failures(
        &mut self,
        offset: Offset,
        mut next: Option<RaftIndex>,
    ) -> Result<Vec<(i64, Failure)>, ReadFailure> {
        if self.decoded.len() > DECODED_MAX {
            self.decoded.clear();
        }
        let mut found = Vec::new();
        while let Some(index) = next.filter(|_| found.len() < FAILURES_MAX) {
            if !self.decoded.contains_key(&index) {
                let change = self.change(index).await?;
                self.decoded.extend(change.map(|(time_ms, change)| (index, (time_ms, change.failures))));
            }
            let Some((time_ms, failures)) = self.decoded.get(&index) else { break };
            let Ok(place) = failures.binary_search_by_key(&offset, |failure| failure.offset) else { break };
            next = failures[place].previous;
            found.push((*time_ms, failures[place].clone()));
        }
        Ok(found)
    }

    /// Returns the result of a record, if the entry at `index` still exists and was appended at or after `since_ms`.
    pub(super) async fn result(
        &self,
        offset: Offset,
        index: RaftIndex,
        since_ms: i64,
    ) -> Result<Option<Bytes>, ReadFailure> {
        let results =
            self.change(index).await?.filter(|(time_ms, _)| *time_ms >= since_ms).map(|(_, change)| change.results);
        Ok(results.into_iter().flatten().find(|result| result.offset == offset).map(|result| result.value))
    }

    async fn change(&self, index: RaftIndex) -> Result<Option<(i64, QueueChange)>, ReadFailure> {
        let decode = |frame: Frame| Some((frame.stamp().append_time_ms, QueueChange::decode(&frame.payload()?).ok()?));
        Ok(self.partition.entry(self.pool, index).await?.and_then(decode))
    }
}

/// Returns the index of the first committed entry that was appended at or after `since_ms`. The search starts at
/// `from`. If there is no such entry, returns the index after the last committed one.
pub(super) fn first_entry_since(log: &LogReader, from: RaftIndex, since_ms: i64) -> Result<RaftIndex, ReadError> {
    let (mut low, mut high) = (from.get(), log.committed_end().get());
    // Usually the entry at `from` is already the answer, so the binary search probes it first.
    let mut probe = low;
    while low < high {
        if entry(log, RaftIndex::new(probe))?.is_some_and(|frame| frame.stamp().append_time_ms >= since_ms) {
            high = probe;
        } else {
            low = probe + 1;
        }
        probe = low.midpoint(high);
    }
    Ok(RaftIndex::new(low))
}

fn entry(log: &LogReader, index: RaftIndex) -> Result<Option<Frame>, ReadError> {
    match log.read_entries(index, index.next(), 1) {
        Ok(frames) => Ok(frames.into_iter().next()),
        Err(ReadError::IndexOutOfRange { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
