//! Reads ranges of offsets for a console page.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_client::{
    Client, ConsumedRecord, ConsumerConfigError, DecodeLimits, IsolationLevel, Offset, OutOfRange, Position,
    TopicDescription,
};
use tokio::time::{Instant, timeout_at};

use super::found::Places;
use super::search::is_plain;
use super::text_search::TextSearch;
use crate::console::request::FieldError;
use crate::views::error::RequestError;
use crate::views::offsets::Place;
use crate::views::partitions::{chosen, offset_at};

/// Size limits for the consumer's buffer and for a decompressed batch. Both are small, because the console runs inside
/// the broker and shares its memory.
const BUFFER_BYTES: u32 = 1024 * 1024;
const BATCH_BYTES_MAX: u32 = 16 * 1024 * 1024;

/// The limits of a search.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) records: usize,
    pub(super) bytes: usize,
    pub(super) time: Duration,
}

/// The offsets to read in each partition: start inclusive, end exclusive.
pub(super) type Ranges = BTreeMap<u32, (Offset, Offset)>;

/// How far [`Reader::read`] got in each partition.
#[derive(Debug, Default)]
pub(super) struct Pass {
    /// The next offset to read in each partition.
    pub(super) reached: Places,
    /// The partitions whose range was read to its end.
    pub(super) whole: Vec<u32>,
    pub(super) is_out_of_time: bool,
    pub(super) problems: Vec<String>,
}

/// Reads the records of a topic that match a filter, or contain a plain text.
#[derive(Debug)]
pub(super) struct Reader<'a> {
    client: &'a Client,
    topic: &'a TopicDescription,
    filter: &'a str,
    text: &'a str,
}

impl<'a> Reader<'a> {
    /// Creates a reader. `search` is the input of the search box.
    pub(super) fn new(client: &'a Client, topic: &'a TopicDescription, search: &'a str) -> Self {
        let (filter, text) = if is_plain(search) { ("", search) } else { (search, "") };
        Self { client, topic, filter, text }
    }

    /// Returns the partition whose number is in `asked`, or all partitions if `asked` is empty.
    pub(super) fn partitions(&self, asked: &str) -> Result<Vec<u32>, FieldError> {
        let number = |text: &str| {
            text.parse().map_err(|_| FieldError::new("partition", format!("{text:?} is not the number of a partition")))
        };
        let asked = if asked.is_empty() { Vec::new() } else { vec![number(asked)?] };
        chosen(self.topic, &asked).map_err(|error| FieldError::new("partition", error))
    }

    /// Resolves a position, such as the start or a time, to an offset of a partition.
    pub(super) async fn offset(&self, partition: u32, place: Place) -> Result<Offset, RequestError> {
        let admin = self.client.admin();
        let isolation = IsolationLevel::ReadCommitted;
        offset_at(&admin, (self.topic.name.as_str(), partition), place, isolation).await
    }

    /// Reads each range to its end. Stops early at the deadline, or if `take` returns false.
    pub(super) async fn read(
        &self,
        ranges: &Ranges,
        deadline: Instant,
        mut take: impl FnMut(&ConsumedRecord) -> bool,
    ) -> Result<Pass, FieldError> {
        let limits = DecodeLimits { decompressed_bytes_max: BATCH_BYTES_MAX, ..DecodeLimits::DEFAULT };
        let mut builder = self.client.consumer().out_of_range(OutOfRange::Earliest).decode_limits(limits);
        builder = builder.isolation_level(IsolationLevel::ReadCommitted).buffer_bytes(BUFFER_BYTES);
        if !self.filter.is_empty() {
            builder = builder.filter(self.filter);
        }
        let topic = self.topic.name.as_str();
        for (partition, (from, end)) in ranges {
            builder = builder.assign_until(topic, *partition, Position::Offset(*from), *end);
        }
        let mut consumer = builder.build().await.map_err(|error| match error {
            ConsumerConfigError::Filter(error) => FieldError::new("filter", error),
            error => FieldError::form(error),
        })?;
        let (mut pass, mut is_ended, mut stopped) = (Pass::default(), false, Vec::new());
        let mut search = TextSearch::new(self.text);
        loop {
            match timeout_at(deadline, search.next(&mut consumer)).await {
                Ok(Some(Ok(record))) if take(&record) => {}
                Ok(Some(Ok(_))) => break,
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
        Ok(pass)
    }
}
