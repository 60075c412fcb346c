//! Reads ranges of offsets for a console page.

use std::collections::BTreeMap;
use std::iter::zip;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidelog_client::{Client, Consumer, DecodeLimits, IsolationLevel, Offset, OutOfRange, Position, TopicDescription};
use tidelog_command::views::error::RequestError;
use tidelog_command::views::offsets::{OffsetRange, Place};
use tidelog_command::views::partitions::{chosen, offsets_at};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::found::Places;
use crate::content::{Codec, Query, Readable, RecordFilter, Schemas, Skipped};
use crate::request::FieldError;

/// Size limits for the consumer's buffer and for a decompressed batch. Both are small, because the console runs inside
/// the broker and shares its memory.
const BUFFER_BYTES: u32 = 1024 * 1024;
const BATCH_BYTES_MAX: u32 = 17 * 1024 * 1024;

/// The time limit for reading a single record.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the lookup of all offsets may take before each partition is also asked on its own.
const LOOKUP_PATIENCE: Duration = Duration::from_millis(500);

/// The maximum number of partitions that are asked on their own at once.
const LOOKUPS_MAX: usize = 64;

/// The range of all stored records.
pub(super) const WHOLE_LOG: OffsetRange = OffsetRange { from: Place::Start, to: None };

/// The limits of a search.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) records: usize,
    pub(super) bytes: usize,
    pub(super) time: Duration,
}

/// The offsets to read in each partition: start inclusive, end exclusive.
pub(super) type Ranges = BTreeMap<u32, (Offset, Offset)>;

/// The offsets of a range, split where the oldest open transaction of each partition begins.
#[derive(Debug, Default)]
pub(super) struct Located {
    /// The offsets that a search reads.
    pub(super) stable: Ranges,
    /// The offsets after them, for the partitions that have any.
    pub(super) held_back: Ranges,
}

/// How far [`Reader::read`] got in each partition.
#[derive(Debug, Default)]
pub(super) struct Pass {
    /// The next offset to read in each partition.
    pub(super) reached: Places,
    /// The partitions whose range was read to its end.
    pub(super) whole: Vec<u32>,
    pub(super) is_out_of_time: bool,
    pub(super) problems: Vec<String>,
    pub(super) skipped: Skipped,
}

/// Reads and decodes the records of a topic.
#[derive(Debug)]
pub(super) struct Reader<'a> {
    client: &'a Client,
    topic: &'a TopicDescription,
    pub(super) codec: Codec<'a>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(client: &'a Client, topic: &'a TopicDescription, schemas: &'a Schemas) -> Self {
        Self { client, topic, codec: Codec::new(schemas, topic.name.as_str()) }
    }

    /// Returns the partition whose number is in `asked`, or all partitions if `asked` is empty.
    pub(super) fn partitions(&self, asked: &str) -> Result<Vec<u32>, FieldError> {
        let number = |text: &str| {
            text.parse().map_err(|_| FieldError::new("partition", format!("{text:?} is not the number of a partition")))
        };
        let asked = if asked.is_empty() { Vec::new() } else { vec![number(asked)?] };
        chosen(self.topic, &asked).map_err(|error| FieldError::new("partition", error))
    }

    /// Returns the offsets of `range` in each partition. A partition that does not answer is reported in `missing`,
    /// and leaves a third of the time for reading the others.
    pub(super) async fn locate(
        &self,
        partitions: &[u32],
        range: OffsetRange,
        limits: Limits,
        missing: &mut Vec<String>,
    ) -> Located {
        let deadline = Instant::now() + limits.time * 2 / 3;
        let separately = async {
            sleep(LOOKUP_PATIENCE).await;
            let look_up = |number| async move { timeout_at(deadline, self.look_up(&[number], range)).await };
            stream::iter(partitions.to_vec()).map(look_up).buffered(LOOKUPS_MAX).collect::<Vec<_>>().await
        };
        let answers = tokio::select! {
            Ok(located) = self.look_up(partitions, range) => return located,
            answers = separately => answers,
        };
        let mut located = Located::default();
        for (number, answer) in partitions.iter().zip(answers) {
            match answer {
                Ok(Ok(Located { stable, held_back })) => {
                    located.stable.extend(stable);
                    located.held_back.extend(held_back);
                }
                Ok(Err(error)) => missing.push(format!("partition {number}: {error}")),
                Err(_) => missing.push(format!("partition {number}: no leader has answered in time")),
            }
        }
        located
    }

    async fn look_up(&self, partitions: &[u32], range: OffsetRange) -> Result<Located, RequestError> {
        let admin = self.client.admin();
        let at = |place, isolation| offsets_at(&admin, self.topic.name.as_str(), partitions, place, isolation);
        // The high watermarks come first, so that records that arrive between the lookups do not count as held back.
        let mut ends = at(Place::End, IsolationLevel::ReadUncommitted).await?;
        let starts = at(range.from, IsolationLevel::ReadCommitted).await?;
        let mut stable_ends = at(Place::End, IsolationLevel::ReadCommitted).await?;
        // A time does not lower the end: timestamps may be out of order, so any later offset can still be in the range.
        if let Some(to) = range.to.filter(|to| !matches!(to, Place::Time(_) | Place::End)) {
            let limits = at(to, IsolationLevel::ReadCommitted).await?;
            for offsets in [&mut ends, &mut stable_ends] {
                zip(offsets, &limits).for_each(|(end, limit)| *end = (*end).min(*limit));
            }
        }

        let mut located = Located::default();
        for (place, &number) in partitions.iter().enumerate() {
            located.stable.insert(number, (starts[place], stable_ends[place]));
            let first_held = starts[place].max(stable_ends[place]);
            if first_held < ends[place] {
                located.held_back.insert(number, (first_held, ends[place]));
            }
        }
        Ok(located)
    }

    /// Checks whether offsets that are held back have a record that passes `time_filter`; `true` if that stays unknown.
    pub(super) async fn may_have_record(&self, held_back: &Ranges, time_filter: Option<&str>) -> bool {
        if held_back.is_empty() {
            return false;
        }
        let Ok(mut consumer) = self.consumer(IsolationLevel::ReadUncommitted, time_filter, held_back).await else {
            return true;
        };
        let is_empty = matches!(timeout(RECORD_TIMEOUT, consumer.next()).await, Ok(None));
        drop(consumer.close().await);
        !is_empty
    }

    /// Reads a single record; `None` if there is none at this offset.
    pub(super) async fn record(&self, partition: u32, offset: Offset) -> Result<Option<Readable>, FieldError> {
        let stored = self.look_up(&[partition], WHOLE_LOG).await.map_err(FieldError::form)?.stable;
        if !stored.values().any(|(start, end)| (*start..*end).contains(&offset)) {
            return Ok(None);
        }
        let mut found = None;
        let ranges = Ranges::from([(partition, (offset, Offset::new(offset.get() + 1)))]);
        let take = |readable: Readable| {
            found = Some(readable).filter(|readable| readable.record.offset == offset);
            false
        };
        let mut pass = self.read(&Query::All, None, &ranges, Instant::now() + RECORD_TIMEOUT, take).await?;
        match pass.problems.pop() {
            Some(problem) => Err(FieldError::form(problem)),
            None if pass.is_out_of_time => Err(FieldError::form("the record was not read in time; try again")),
            None => Ok(found),
        }
    }

    /// Passes the matches in each range to `take`. Stops early at the deadline, or if `take` returns false.
    /// `time_filter` is a filter on timestamps that the matches must also pass.
    pub(super) async fn read(
        &self,
        query: &Query,
        time_filter: Option<&str>,
        ranges: &Ranges,
        deadline: Instant,
        mut take: impl FnMut(Readable) -> bool,
    ) -> Result<Pass, FieldError> {
        let filter = match (query.for_brokers(&self.codec), time_filter) {
            (Some(filter), Some(times)) => Some(format!("{times} && ({filter})")),
            (filter, times) => filter.or(times).map(str::to_owned),
        };
        let mut consumer = self.consumer(IsolationLevel::ReadCommitted, filter.as_deref(), ranges).await?;
        let topic = self.topic.name.as_str();
        let (mut pass, mut is_ended, mut stopped) = (Pass::default(), false, Vec::new());
        let mut record_filter = RecordFilter::new(query, &self.codec);
        loop {
            match timeout_at(deadline, consumer.next()).await {
                Ok(Some(Ok(record))) => {
                    // The position is past this record, so the deadline must not interrupt its decoding.
                    if record_filter.pass(record).await?.is_some_and(|readable| !take(readable)) {
                        break;
                    }
                    if Instant::now() >= deadline {
                        pass.is_out_of_time = true;
                        break;
                    }
                }
                Ok(Some(Err(error))) => {
                    stopped.extend(error.partition().map(|(_, partition)| partition.get()));
                    pass.problems.push(error.to_string());
                    if error.partition().is_none() || pass.problems.len() > ranges.len() {
                        break;
                    }
                }
                Ok(None) => {
                    is_ended = true;
                    break;
                }
                Err(_) => {
                    pass.problems.extend(consumer.read_fault().map(|fault| fault.message));
                    pass.is_out_of_time = true;
                    break;
                }
            }
        }
        for (partition, (from, end)) in ranges {
            let position = consumer.position(topic, *partition).ok().flatten().unwrap_or(*from);
            let is_whole = (is_ended || position >= *end) && !stopped.contains(partition);
            if is_whole {
                pass.whole.push(*partition);
            }
            pass.reached.insert(*partition, if is_whole { *end } else { position.clamp(*from, *end) });
        }
        drop(consumer.close().await);
        Ok(Pass { skipped: record_filter.skipped, ..pass })
    }

    async fn consumer(
        &self,
        isolation: IsolationLevel,
        filter: Option<&str>,
        ranges: &Ranges,
    ) -> Result<Consumer, FieldError> {
        let limits = DecodeLimits { decompressed_bytes_max: BATCH_BYTES_MAX, ..DecodeLimits::DEFAULT };
        let mut builder = self.client.consumer().out_of_range(OutOfRange::Earliest).decode_limits(limits);
        builder = builder.isolation_level(isolation).buffer_bytes(BUFFER_BYTES);
        if let Some(filter) = filter {
            builder = builder.filter(filter);
        }
        for (partition, (from, end)) in ranges {
            builder = builder.assign_until(self.topic.name.as_str(), *partition, Position::Offset(*from), *end);
        }
        builder.build().await.map_err(FieldError::form)
    }
}
