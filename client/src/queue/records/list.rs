//! Lists the records of a queue with their delivery state.

use std::collections::VecDeque;
use std::ops::Range;

use tidelog_proto::api::v1::{self, queues_client};
use tidelog_proto::queue::RECORDS_PER_CALL_MAX;

use crate::queue::definition::Queue;
use crate::queue::error::QueueError;
use crate::queue::status::{RecordState, RecordStatus};
use crate::{Admin, ConsumedRecord, IsolationLevel, Offset, OffsetSpec, Position, events};

/// Selects records of a queue. All conditions must hold. The default selects all unsettled records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct RecordSelection {
    /// The partition. Default: all.
    pub partition: Option<u32>,
    /// Where the listing starts in each partition (inclusive). Default: the start of the log.
    pub from: Option<Position>,
    /// Where the listing stops in each partition (exclusive). Default: the end of the log.
    pub to: Option<Position>,
    /// The states to select. If empty, selects all unsettled records, plus dead-lettered records that block later
    /// records with the same key.
    pub states: Vec<RecordState>,
    /// A [`Filter`](crate::Filter) expression.
    pub filter: Option<String>,
    /// Selects only records held by the consumer with this member ID or client ID.
    pub member: Option<String>,
}

/// A record with its delivery state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct QueueRecord {
    /// The record.
    pub record: ConsumedRecord,
    /// Its delivery state.
    pub status: RecordStatus,
}

/// Reads selected records page by page, ordered by partition and offset.
#[derive(Debug)]
#[must_use = "nothing is read before `next` or `collect`"]
pub struct RecordPages {
    queue: Queue,
    selection: RecordSelection,
    page_size: usize,
    /// The lowest partition and offset to list.
    first: (u32, u64),
    /// The partitions still to list, as (partition, next offset, end offset). `None` until the first page is requested.
    ranges: Option<VecDeque<(u32, u64, Option<u64>)>>,
    unreadable_count: u64,
}

impl RecordSelection {
    /// Selects one record.
    #[must_use]
    pub fn record(partition: u32, offset: u64) -> Self {
        let at = |offset| Some(Position::Offset(Offset::new(offset)));
        Self { partition: Some(partition), from: at(offset), to: at(offset.saturating_add(1)), ..Self::default() }
    }
}

impl Queue {
    /// Lists records without acquiring them.
    pub fn records(&self, selection: RecordSelection) -> RecordPages {
        RecordPages {
            queue: self.clone(),
            selection,
            page_size: RECORDS_PER_CALL_MAX,
            first: (0, 0),
            ranges: None,
            unreadable_count: 0,
        }
    }

    /// Resolves `position` to an offset in each partition.
    ///
    /// # Errors
    /// If the topic is deleted, or a call fails.
    pub async fn offsets_at(&self, position: Position) -> Result<Vec<u64>, QueueError> {
        let count = self.current_topic().await?.partition_count();
        resolve_position(&self.admin(), self.topic(), 0..count, position).await
    }
}

impl RecordPages {
    /// Sets the maximum number of records in a page. Default and maximum: 1,000.
    pub fn page_size(mut self, records: u32) -> Self {
        self.page_size = (records as usize).clamp(1, RECORDS_PER_CALL_MAX);
        self
    }

    /// Resumes an earlier listing at `offset` in `partition`. All records before that position are skipped.
    pub fn resume_at(mut self, partition: u32, offset: u64) -> Self {
        self.first = (partition, offset);
        self.ranges = None;
        self
    }

    /// Returns the next page, or `None` at the end. A page is never empty, and its records all belong to one partition.
    /// Cancel-safe.
    ///
    /// # Errors
    /// If the selection is invalid, the queue is deleted, or a call fails. The next call tries the same page again.
    pub async fn next(&mut self) -> Result<Option<Vec<QueueRecord>>, QueueError> {
        if self.ranges.is_none() {
            self.ranges = Some(self.resolve_ranges().await?);
        }
        let queue = &self.queue;
        let ranges = self.ranges.get_or_insert_default();
        while let Some(&(partition, from_offset, to_offset)) = ranges.front() {
            let request = v1::ListRecordsRequest {
                queue: queue.name().to_owned(),
                partition,
                from_offset,
                to_offset,
                states: self.selection.states.iter().map(|state| state.number()).collect(),
                filter: self.selection.filter.clone().unwrap_or_default(),
                member: self.selection.member.clone().unwrap_or_default(),
                records_max: u32::try_from(self.page_size).unwrap_or(u32::MAX),
            };
            let leader = queue.leader(partition).await?;
            let page = queue.cluster.call(leader, queues_client::LIST_RECORDS, request).await?;
            let mut records = Vec::with_capacity(page.records.len());
            for listed in page.records {
                let status = RecordStatus::read(listed.status).map_err(|error| queue.malformed(error))?;
                let record = ConsumedRecord::plain(&queue.topic, partition, listed.record.unwrap_or_default());
                records.push(QueueRecord { record, status });
            }
            self.unreadable_count += page.unreadable;
            ranges.pop_front();
            if let Some(next) = page.next_offset {
                ranges.push_front((partition, next, to_offset));
            }
            if !records.is_empty() {
                return Ok(Some(records));
            }
        }
        Ok(None)
    }

    /// Returns how many records the filter has left out so far because it needs a field of a value that is not JSON.
    /// If there are any, the listing also logs a warning when it is dropped.
    #[must_use]
    pub const fn unreadable_count(&self) -> u64 {
        self.unreadable_count
    }

    /// Returns the first `max` records.
    ///
    /// # Errors
    /// See [`RecordPages::next`].
    pub async fn collect(mut self, max: usize) -> Result<Vec<QueueRecord>, QueueError> {
        let mut records = Vec::new();
        while records.len() < max {
            self.page_size = self.page_size.min(max - records.len());
            let Some(page) = self.next().await? else { break };
            records.extend(page);
        }
        Ok(records)
    }

    async fn resolve_ranges(&self) -> Result<VecDeque<(u32, u64, Option<u64>)>, QueueError> {
        let partitions = match self.selection.partition {
            Some(partition) => self.queue.leader(partition).await.map(|_| partition..partition + 1)?,
            None => 0..self.queue.current_topic().await?.partition_count(),
        };
        let partitions = partitions.start.max(self.first.0)..partitions.end;
        let admin = self.queue.admin();
        let topic = self.queue.topic();
        let from = self.selection.from.unwrap_or(Position::Offset(Offset::ZERO));
        let starts = resolve_position(&admin, topic, partitions.clone(), from).await?;
        let mut ends = match self.selection.to {
            Some(to) => resolve_position(&admin, topic, partitions.clone(), to).await?.into_iter(),
            None => Vec::new().into_iter(),
        };
        let starts = partitions.zip(starts).map(|start| start.max(self.first));
        Ok(starts.map(|(partition, offset)| (partition, offset, ends.next())).collect())
    }
}

/// Warns of unreadable values, because the calls that collect or change selected records return no such count.
impl Drop for RecordPages {
    fn drop(&mut self) {
        if self.unreadable_count > 0 {
            events::unreadable_skipped(&self.queue.topic, self.unreadable_count);
        }
    }
}

/// Resolves `position` to an offset in each of the given partitions.
pub(crate) async fn resolve_position(
    admin: &Admin,
    topic: &str,
    partitions: Range<u32>,
    position: Position,
) -> Result<Vec<u64>, QueueError> {
    let end = OffsetSpec::Latest(IsolationLevel::ReadCommitted);
    let specs = match position {
        Position::Offset(offset) => return Ok(vec![offset.get(); partitions.len()]),
        Position::Start => vec![OffsetSpec::Earliest],
        Position::End => vec![end],
        // Fall back to the end offset if no record has this timestamp or a later one. The end is looked up first, so
        // that a record that arrives between the two lookups is not skipped.
        Position::Timestamp(ms) => vec![OffsetSpec::Latest(IsolationLevel::ReadUncommitted), OffsetSpec::Timestamp(ms)],
    };
    let mut offsets = vec![u64::MAX; partitions.len()];
    for spec in specs {
        let queries: Vec<_> = partitions.clone().map(|partition| (topic.to_owned(), partition, spec)).collect();
        let listed = admin.list_offsets(queries).await;
        for (offset, listed) in offsets.iter_mut().zip(listed) {
            *offset = listed?.offset.map_or(*offset, Offset::get).min(*offset);
        }
    }
    Ok(offsets)
}
