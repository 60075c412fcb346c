//! The replay: reads a fixed range of a topic once, and can resume from a cursor.
//!
//! - `builder` and `bound`: what to replay; `resolve` turns the bounds into offsets
//! - `cursor`: what is left to replay, in a form that applications store
//! - `reads`: reads ranges of offsets, through one consumer
//! - `by_arrival` and `by_time`: the two orders of records; `merge` decides for `by_time`, and does no I/O
//! - `pacer`: when each record is due

mod bound;
mod builder;
mod by_arrival;
mod by_time;
mod cursor;
mod error;
mod merge;
mod pacer;
mod reads;
mod resolve;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use tidelog_proto::ids::Offset;
use tokio::time::{Instant, Sleep, sleep_until};

pub use self::bound::ReplayBound;
pub use self::builder::ReplayBuilder;
use self::by_arrival::ByArrival;
use self::by_time::ByTime;
pub use self::cursor::{ReplayCursor, ReplayCursorError};
pub use self::error::ReplayError;
use self::pacer::Pacer;
use self::reads::Step;
use crate::{Client, ConsumeError, ConsumedRecord};

impl Client {
    /// Returns a builder for a [`Replay`] of a topic. By default, it returns all records that the topic has now.
    pub fn replay(&self, topic: impl Into<String>) -> ReplayBuilder {
        ReplayBuilder::new(Arc::clone(&self.cluster), topic.into())
    }
}

/// Reads a fixed range of a topic as a stream of records, which ends at the end of the range.
///
/// Returns each record of the range once, and the records of a partition in offset order, also when brokers stop or
/// leaders change. A replay belongs to no group and commits nothing. To continue it in another process, store its
/// [`cursor`](Self::cursor).
///
/// ```no_run
/// use std::time::{Duration, SystemTime};
///
/// # async fn example(client: tidelog_client::Client) -> Result<(), tidelog_client::ReplayError> {
/// let an_hour_ago = SystemTime::now() - Duration::from_secs(3600);
/// let mut replay = client.replay("orders").from(an_hour_ago).merge_by_time().build().await?;
/// while let Some(record) = replay.next().await.transpose()? {
///     println!("{}/{}: {:?}", record.partition, record.offset, record.value);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Replay {
    /// The source of the records; `None` once the replay has ended.
    order: Option<Order>,
    /// The position after the last returned record. [`Step`]s name partitions by their index in it.
    cursor: ReplayCursor,
    progress: ReplayProgress,
    pacer: Pacer,
    /// The next record, if it is not due yet.
    waiting: Option<Waiting>,
    /// The deleted offsets that the last call has reported. The cursor passes them only if the application continues.
    deleted: Option<Deleted>,
}

/// How far a [`Replay`] has come.
///
/// The size of a range is known only in offsets. It has fewer records if the topic is compacted, has transactions, or
/// is filtered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplayProgress {
    /// The records that this `Replay` has returned. Those before a resume do not count.
    pub records: u64,
    /// The size of the keys and values of these records.
    pub bytes: u64,
    /// The offsets that are left to replay, in all partitions.
    pub offsets_left: u64,
    /// The offsets of the whole range, including those before a resume.
    pub offsets_total: u64,
}

#[derive(Debug)]
enum Order {
    Arrival(ByArrival),
    Time(ByTime),
}

#[derive(Debug)]
struct Waiting {
    index: usize,
    record: ConsumedRecord,
    due: Pin<Box<Sleep>>,
}

#[derive(Clone, Copy, Debug)]
struct Deleted {
    index: usize,
    end: Offset,
}

impl Replay {
    fn new(order: Option<Order>, cursor: ReplayCursor, pacer: Pacer) -> Self {
        let progress = ReplayProgress {
            records: 0,
            bytes: 0,
            offsets_left: cursor.offsets_left(),
            offsets_total: cursor.offsets_total,
        };
        Self { order, cursor, progress, pacer, waiting: None, deleted: None }
    }

    /// Returns the next record when it is due, or `None` at the end of the range.
    ///
    /// After [`ReplayError::RecordsDeleted`], the next call continues with the remaining records. Any other error ends
    /// the replay, and its cursor stays at the first record that was not returned.
    ///
    /// Cancel safe: dropping this future before it is ready loses no record.
    pub async fn next(&mut self) -> Option<Result<ConsumedRecord, ReplayError>> {
        poll_fn(|context| self.poll_paced(context)).await
    }

    /// Like [`Replay::next`], but does not wait until the record is due, and does not count it against the rate limits.
    ///
    /// Use it with [`Replay::due`] if the application drops some records, and only the others should be paced.
    pub async fn next_unpaced(&mut self) -> Option<Result<ConsumedRecord, ReplayError>> {
        if let Some(Waiting { index, record, .. }) = self.waiting.take() {
            return Some(Ok(self.pass(index, record)));
        }
        let found = poll_fn(|context| self.poll_record(context)).await?;
        Some(found.map(|(index, record)| self.pass(index, record)))
    }

    /// Counts a record of [`Replay::next_unpaced`] against the rate limits, and returns when it is due; `None` if it is
    /// due now.
    pub fn due(&mut self, record: &ConsumedRecord) -> Option<Instant> {
        self.pacer.due(record.timestamp_ms, bytes_of(record))
    }

    /// Returns the position after the last returned record, from which [`ReplayBuilder::resume`] continues. Store it
    /// after that record is processed.
    #[must_use]
    pub const fn cursor(&self) -> &ReplayCursor {
        &self.cursor
    }

    /// Returns how far the replay has come, without calling a broker.
    #[must_use]
    pub const fn progress(&self) -> ReplayProgress {
        self.progress
    }

    fn poll_paced(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumedRecord, ReplayError>>> {
        if self.waiting.is_none() {
            let (index, record) = match ready!(self.poll_record(context)) {
                Some(Ok(found)) => found,
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            };
            let Some(due) = self.due(&record) else { return Poll::Ready(Some(Ok(self.pass(index, record)))) };
            self.waiting = Some(Waiting { index, record, due: Box::pin(sleep_until(due)) });
        }
        match self.waiting.take_if(|waiting| waiting.due.as_mut().poll(context).is_ready()) {
            Some(Waiting { index, record, .. }) => Poll::Ready(Some(Ok(self.pass(index, record)))),
            None => Poll::Pending,
        }
    }

    /// Returns the next record with the index of its partition. The cursor does not pass the record yet.
    fn poll_record(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<(usize, ConsumedRecord), ReplayError>>> {
        // Buffered records are always ready, so give the other tasks of the thread their turn.
        ready!(tokio::task::coop::poll_proceed(context)).made_progress();
        if let Some(Deleted { index, end }) = self.deleted.take() {
            self.advance(index, end);
        }
        loop {
            let step = match &mut self.order {
                Some(Order::Arrival(order)) => ready!(order.poll_step(context)),
                Some(Order::Time(order)) => ready!(order.poll_step(context)),
                None => return Poll::Ready(None),
            };
            match step {
                Step::Record(index, record) => return Poll::Ready(Some(Ok((index, record)))),
                Step::PartitionEnded(index) => self.advance(index, self.cursor.partitions[index].end),
                Step::Failed(error) => return Poll::Ready(Some(Err(self.fail(error)))),
                Step::Ended => self.order = None,
            }
        }
    }

    /// Moves the cursor past a record that the application gets.
    fn pass(&mut self, index: usize, record: ConsumedRecord) -> ConsumedRecord {
        self.advance(index, record.offset.next());
        self.progress.records += 1;
        self.progress.bytes += bytes_of(&record);
        record
    }

    fn advance(&mut self, index: usize, to: Offset) {
        let left = &mut self.cursor.partitions[index];
        self.progress.offsets_left -= to.get() - left.next.get();
        left.next = to;
    }

    /// Converts the error of a read. Prepares to continue after deleted records, and otherwise ends the replay.
    fn fail(&mut self, error: ConsumeError) -> ReplayError {
        if let ConsumeError::OffsetOutOfRange { topic, partition, position: Some(from), range: Some(log) } = &error
            && *from < log.log_start_offset
            && let Some(index) = self.cursor.index_of(*partition)
            && let Some(order) = &mut self.order
        {
            let end = log.log_start_offset.min(self.cursor.partitions[index].end);
            match order {
                Order::Arrival(order) => order.continue_at(index, end),
                Order::Time(order) => order.continue_at(index, end),
            }
            self.deleted = Some(Deleted { index, end });
            return ReplayError::RecordsDeleted { topic: topic.clone(), partition: *partition, offsets: *from..end };
        }
        self.order = None;
        match error {
            ConsumeError::TopicRecreated { topic, .. } => ReplayError::TopicRecreated { topic },
            error => ReplayError::Consume(error),
        }
    }
}

impl Stream for Replay {
    type Item = Result<ConsumedRecord, ReplayError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_paced(context)
    }
}

impl ReplayProgress {
    /// Returns the part of the range that is done, from 0 to 1. An empty range is done.
    #[must_use]
    pub fn fraction(&self) -> f64 {
        if self.offsets_total == 0 { 1.0 } else { 1.0 - self.offsets_left as f64 / self.offsets_total as f64 }
    }
}

/// Returns the size of a record's key and value.
fn bytes_of(record: &ConsumedRecord) -> u64 {
    let key_bytes = record.key.as_ref().map_or(0, Bytes::len);
    let value_bytes = record.value.as_ref().map_or(0, Bytes::len);
    (key_bytes + value_bytes) as u64
}
