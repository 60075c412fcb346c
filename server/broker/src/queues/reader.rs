//! Reads and decodes the records of a partition for a queue. All reads may block.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use tidelog_log::{ReadBatches, ReadError, ReadPlace};
use tidelog_proto::api::{IsolationLevel, v1};
use tidelog_proto::batch::{Compression, Record, RecordBatch, Records};
use tidelog_proto::filter::Filter;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::Offset;
use tidelog_raft::ClusterClock;
use tidelog_raft::metadata::{ORDINARY_BATCH_BYTES_MAX, QueuePolicy};
use tidelog_raft::queues::FailureCause;
use tokio::time::Instant;

use super::first_seen::FirstSeenTimes;
use super::record::{QueuedRecord, Terms, millis};
use crate::blocking_pool::BlockingPool;
use crate::cold::{ColdChunk, ReadFailure};
use crate::limits::{MESSAGE_BYTES_MAX, ORDINARY_MESSAGE_BYTES_MAX};
use crate::partitions::hosted::HostedPartition;

/// How many bytes of batches one read requests from the log.
const READ_BYTES: u64 = 256 * 1024;

/// A read stops once it has decoded this many bytes of records.
const DECODED_BYTES_MAX: usize = 1024 * 1024;

/// Times that are this close count as the same.
const SIMULTANEOUS_MS: i64 = 2_000;

/// Maximum size of a record that can be delivered. A compressed batch can contain a larger record, but that would not
/// fit into a gRPC message.
const RECORD_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 16 * 1024;

/// The same in a topic with ordinary batches.
const ORDINARY_RECORD_BYTES_MAX: usize = ORDINARY_MESSAGE_BYTES_MAX - 16 * 1024;

/// Reads the records of one partition, and evaluates them with the filter and configs of one queue.
#[derive(Clone, Debug)]
pub(crate) struct RecordReader {
    pub(super) hosted: Arc<HostedPartition>,
    /// The chunk of the object store that a read needs. Only the reader within [`RecordReader::run`] has one.
    pub(super) chunk: Option<Box<ColdChunk>>,
    pub(super) clock: ClusterClock,
    pub(super) queue: GroupId,
    pub(super) policy: Arc<QueuePolicy>,
    pub(super) first_seen: Arc<Mutex<FirstSeenTimes>>,
    /// How often the clones of this reader have excluded a value that the filter cannot read. It spaces the warnings.
    pub(super) unreadable_count: Arc<AtomicU64>,
}

/// Consecutive records, and where the next read starts.
pub(super) type NewRecords = (Vec<QueuedRecord>, ReadPlace);

/// The result of reading specific offsets: each offset with its record, or with `None` if the log no longer has the
/// record.
pub(super) type FoundRecords = Vec<(Offset, Option<QueuedRecord>)>;

/// A batch that is being decoded.
struct OpenBatch {
    batch: RecordBatch,
    /// The batch's remaining records; `None` if the batch is malformed.
    records: Option<Records>,
    /// The first offset that has not been returned or skipped yet.
    next: Offset,
    end: Offset,
    appended: Option<AppendTime>,
}

/// When a batch was appended.
#[derive(Clone, Copy)]
struct AppendTime {
    /// The time, or an upper bound for it.
    latest_ms: i64,
    is_known: bool,
}

impl QueuedRecord {
    /// Checks whether the content is too large to be sent.
    pub(super) fn is_too_large(&self) -> bool {
        self.bytes > ORDINARY_RECORD_BYTES_MAX && matches!(self.terms.defect, Some((FailureCause::Undecodable, _)))
    }
}

impl RecordReader {
    /// Reads at most `count` records, starting at `place` and stopping before the offset `end`.
    pub(super) fn read_on(&self, mut place: ReadPlace, end: Offset, count: usize) -> Result<NewRecords, ReadFailure> {
        let from = place.offset();
        let batches = self.batches(&mut place, end, READ_BYTES)?;
        Ok(self.decode(batches, from, place, count))
    }

    /// Reads like [`RecordReader::read_on`], but only if the read is cheap enough for an async worker thread. Returns
    /// `None` if the batches are not in memory, are compressed, or must be filtered.
    pub(super) fn try_read_on(&self, mut place: ReadPlace, end: Offset, count: usize) -> Option<NewRecords> {
        if self.policy.filter.is_some() || !self.hosted.log().reader().has_in_memory(&place, READ_BYTES) {
            return None;
        }
        let from = place.offset();
        let batches = self.batches(&mut place, end, READ_BYTES).ok()?;
        let is_plain = batches.iter().all(|batch| batch.header().compression() == Compression::None);
        is_plain.then(|| self.decode(batches, from, place, count))
    }

    /// Reads the committed records at `offsets`, in that order. Stops early once their total size reaches
    /// `DECODED_BYTES_MAX`, but reads at least one.
    pub(super) fn read_each(&self, offsets: &[Offset]) -> Result<FoundRecords, ReadFailure> {
        self.read_matching(offsets, None)
    }

    /// Reads like [`RecordReader::read_each`], but treats records that do not match a filter as missing.
    pub(super) fn read_matching(
        &self,
        offsets: &[Offset],
        filter: Option<&Filter>,
    ) -> Result<FoundRecords, ReadFailure> {
        let (mut found, mut bytes, mut open) = (Vec::new(), 0, None::<OpenBatch>);
        for offset in offsets.iter().copied() {
            if !open.as_ref().is_some_and(|open| (open.next..open.end).contains(&offset)) {
                let batches = match self.batches(&mut ReadPlace::at(offset), offset.next(), 1) {
                    // The records before one that is damaged or in another chunk are returned. The next read gets to it.
                    Err(_) if !found.is_empty() => break,
                    batches => batches?,
                };
                open = batches.into_iter().next().map(|batch| self.open(batch));
            }
            let record = open.as_mut().and_then(|open| self.next(open, offset, filter));
            let record = record.filter(|record| record.content.offset == offset.get());
            bytes += record.as_ref().map_or(0, |record| record.bytes);
            if bytes > DECODED_BYTES_MAX && !found.is_empty() {
                break;
            }
            found.push((offset, record));
        }
        Ok(found)
    }

    /// Runs `read` on the pool. If its first record is only in the object store, it runs again with that record's chunk.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        pool: &BlockingPool,
        read: impl Fn(&Self) -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<T, ReadFailure> {
        let reader = self.clone();
        self.hosted
            .read_in(pool, move |chunk| read(&Self { chunk: chunk.cloned().map(Box::new), ..reader.clone() }))
            .await
    }

    /// Returns the first record in `range` that is meant for the queue, has this message ID, and was appended at or
    /// after `since_ms`. Reads only the records since about that time.
    pub(super) async fn find_id(
        &self,
        pool: &BlockingPool,
        range: Range<Offset>,
        hash: u128,
        since_ms: i64,
    ) -> Result<Option<Offset>, ReadFailure> {
        let Range { start, end } = range;
        let mut from = self.run(pool, move |reader| Ok(reader.start_since(start..end, since_ms)?)).await?;
        while from < end {
            let (records, next) =
                self.run(pool, move |reader| reader.read_on(ReadPlace::at(from), end, usize::MAX)).await?;
            let is_same = |(other, append_ms): (u128, i64)| other == hash && append_ms >= since_ms;
            if let Some(found) =
                records.iter().find(|it| !it.terms.is_excluded && it.terms.message_id.is_some_and(is_same))
            {
                return Ok(Some(Offset::new(found.content.offset)).filter(|offset| *offset < end));
            }
            if next.offset() <= from {
                break;
            }
            from = next.offset();
        }
        Ok(None)
    }

    /// Returns an offset before which all records of `range` are older than `since_ms`.
    fn start_since(&self, range: Range<Offset>, since_ms: i64) -> Result<Offset, ReadError> {
        let log = self.hosted.log().whole_log();
        let local_start = log.local.log_start_offset();
        let cold = log.tier.as_ref().and_then(|tier| tier.first_row_since(since_ms));
        if let Some(cold) = cold.filter(|cold| cold.offset < local_start) {
            return Ok(cold.offset.max(range.start).max(log.log_start_offset()));
        }
        let mut low = range.start.max(local_start).get();
        let mut high = range.end.get();
        while low < high {
            let middle = low.midpoint(high);
            if log.local.stored_append_time_ms(Offset::new(middle), range.end)?.is_none_or(|ms| ms >= since_ms) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(Offset::new(low))
    }

    /// Checks whether the log has a record at `offset` whose transaction was aborted.
    pub(super) fn is_aborted(&self, offset: Offset) -> Result<bool, ReadFailure> {
        match self.read_committed(&mut ReadPlace::at(offset), offset.next(), 1) {
            Err(ReadFailure::Log(_)) => Ok(false),
            read => read.map(|(_, has_skipped)| has_skipped),
        }
    }

    fn read_committed(
        &self,
        place: &mut ReadPlace,
        end: Offset,
        bytes: u64,
    ) -> Result<(ReadBatches, bool), ReadFailure> {
        self.hosted.read(self.chunk.as_deref(), IsolationLevel::ReadCommitted, place, end, bytes)
    }

    /// Reads batches of committed records. Returns none if retention has deleted them.
    fn batches(&self, place: &mut ReadPlace, end: Offset, bytes: u64) -> Result<Vec<RecordBatch>, ReadFailure> {
        match self.read_committed(place, end, bytes) {
            Ok((ReadBatches { batches, .. }, _)) => {
                Ok(batches.into_iter().filter(|batch| !batch.header().is_control()).collect())
            }
            Err(ReadFailure::Log(ReadError::OffsetOutOfRange { offset, log_start_offset, .. }))
                if offset < log_start_offset =>
            {
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }

    fn decode(&self, batches: Vec<RecordBatch>, from: Offset, after: ReadPlace, count: usize) -> NewRecords {
        let (mut records, mut bytes) = (Vec::new(), 0);
        for mut open in batches.into_iter().map(|batch| self.open(batch)) {
            while let Some(record) = self.next(&mut open, from, None) {
                if records.len() >= count || bytes >= DECODED_BYTES_MAX {
                    return (records, ReadPlace::at(Offset::new(record.content.offset)));
                }
                bytes += record.bytes;
                records.push(record);
            }
        }
        (records, after)
    }

    fn open(&self, batch: RecordBatch) -> OpenBatch {
        let next = batch.header().base_offset();
        let end = next + u64::from(batch.header().last_offset_delta()) + 1;
        OpenBatch { records: batch.records(self.hosted.decode_limits()).ok(), batch, next, end, appended: None }
    }

    /// Returns the batch's next record at or above `from`, if it matches the filter. If the rest of the batch cannot be
    /// decoded, returns that rest as one defective record at the batch's last offset.
    fn next(&self, open: &mut OpenBatch, from: Offset, filter: Option<&Filter>) -> Option<QueuedRecord> {
        if open.next >= open.end {
            return None;
        }
        if let Some(records) = &mut open.records {
            if from > open.next {
                records.skip_to(from);
            }
            if let Ok(record) = records.next()? {
                open.next = record.offset.next();
                return filter.is_none_or(|filter| filter.matches(&record)).then(|| self.queued(open, record));
            }
        }
        open.next = open.end;
        let (value, timestamp_ms) = (Some(open.batch.bytes().clone()), open.batch.header().max_timestamp());
        let content = v1::Record { offset: open.end.get() - 1, timestamp_ms, value, ..v1::Record::default() };
        let defect =
            Some((FailureCause::Undecodable, "the batch cannot be decoded; the value is the whole batch".into()));
        filter.is_none().then(|| QueuedRecord {
            bytes: content.encoded_len(),
            content,
            terms: Terms { defect, ..Terms::default() },
        })
    }

    /// Looks up when a batch was appended. After a clock was ahead, the log repeats that clock's time until it is reached.
    /// The time at which it was first seen is then the only safe bound, as it is if the batch was deleted or damaged
    /// after it was read.
    fn append_time(&self, batch: &RecordBatch) -> AppendTime {
        let header = batch.header();
        let now_ms = self.clock.now_ms();
        let cold = self.chunk.as_ref().and_then(|chunk| chunk.append_time_ms(header.base_offset()));
        let local =
            || self.hosted.log().reader().stored_append_time_ms(header.base_offset(), header.next_offset()).ok()?;
        match cold.or_else(local) {
            Some(stored_ms) if stored_ms <= now_ms + SIMULTANEOUS_MS => {
                AppendTime { latest_ms: stored_ms.min(now_ms), is_known: true }
            }
            _ => {
                let high_watermark = *self.hosted.log().high_watermark().borrow();
                let mut first_seen = self.first_seen.lock();
                first_seen.note(high_watermark, Instant::now());
                let latest_ms = now_ms - millis(first_seen.age(header.base_offset(), Instant::now()));
                AppendTime { latest_ms, is_known: header.max_timestamp() >= latest_ms - SIMULTANEOUS_MS }
            }
        }
    }

    /// Logs the 1st, 10th, 100th and so on of the excluded values that are not JSON, if the filter needs their fields.
    fn warn_of_unreadable(&self, record: &Record) {
        let count = self.unreadable_count.fetch_add(1, Ordering::Relaxed) + 1;
        if count == 10_u64.pow(count.ilog10()) {
            tracing::warn!(
                queue = %self.queue,
                partition = %self.hosted.log().identity().partition,
                offset = %record.offset,
                count,
                "queue filter skipped a value that is not JSON"
            );
        }
    }

    /// Checks whether the topic takes larger batches than ordinary ones, or did so when it got this one.
    fn allows_large_records(&self, batch: &RecordBatch) -> bool {
        u64::from(self.hosted.settings().batch_bytes_max).max(batch.bytes().len() as u64) > ORDINARY_BATCH_BYTES_MAX
    }

    fn queued(&self, open: &mut OpenBatch, mut record: Record) -> QueuedRecord {
        let append_ms = || open.appended.get_or_insert_with(|| self.append_time(&open.batch)).latest_ms;
        let mut terms = Terms::of(&record, self.queue.as_str(), &self.policy, append_ms);
        terms.is_copy = open.batch.header().is_copy();
        if open.appended.is_some_and(|appended| !appended.is_known || terms.is_copy) {
            // A record of unknown age, such as a mirrored one, may lie outside the window of deduplication.
            terms.message_id = None;
        }
        let header = open.batch.header();
        if terms.is_unreadable {
            self.warn_of_unreadable(&record);
        } else if !terms.is_excluded {
            // Copy the key and value, so that one record does not keep its whole batch in memory.
            [record.key, record.value] =
                [record.key, record.value].map(|part| part.as_deref().map(Bytes::copy_from_slice));
        }
        let content = v1::Record::from_batch(record, header.attributes().timestamp_type());
        let bytes = content.encoded_len();
        if bytes > ORDINARY_RECORD_BYTES_MAX && (bytes > RECORD_BYTES_MAX || !self.allows_large_records(&open.batch)) {
            terms.defect = Some((FailureCause::Undecodable, "the record is too large to be delivered".into()));
        }
        QueuedRecord { content, bytes, terms }
    }
}
