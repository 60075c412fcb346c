//! The partitions and offsets that a command reads.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::ops::Range;
use std::str::FromStr;

use tidelog_client::{
    Admin, AdminError, Client, ConsumerBuilder, ErrorCode, IsolationLevel, NewTopic, Offset, OutOfRange, Position,
    TopicDescription,
};
use tidelog_proto::text::Basis;

use crate::error::CommandError;
use crate::terminal::{Counted, LocalTimestamp, warn};
use crate::views::error::RequestError;
use crate::views::offsets::{OffsetRange, Place};
use crate::views::partitions::offsets_at;
use crate::views::unix_time::check_not_time;

/// The offsets to read in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRange {
    pub topic: String,
    pub partition: u32,
    pub from: Position,
    /// The end offset (exclusive); `None` to keep reading new records indefinitely.
    pub end: Option<Offset>,
}

/// The parts of a requested offset range that are not in the log, because they are deleted or not yet written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeftOut {
    /// How many offsets at the start of the range have been deleted, summed over all partitions.
    deleted: u64,
    /// The first partition whose log ends before the range starts, given by its name and log end offset.
    short: Option<(String, Offset)>,
    /// The first partition in which an open transaction cuts the range, and its last stable offset.
    held_back: Option<(String, Offset)>,
}

/// Consecutive partitions, as in `--partitions 0-2`. Both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionSpan {
    first: u32,
    last: u32,
}

impl FromStr for PartitionSpan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let span = first.trim().parse().ok().zip(last.trim().parse().ok()).map(|(first, last)| Self { first, last });
        let span = span.filter(|span| span.first <= span.last && span.last - span.first < SPAN_MAX);
        span.ok_or_else(|| "partitions are numbers from 0, as in 0,1 or 0-2".to_owned())
    }
}

/// The maximum number of partitions in a range such as `0-2`. It is higher than the partition count of any topic.
const SPAN_MAX: u32 = 1 << 20;

/// Expands the spans into a list of partition numbers.
pub fn numbers(spans: &[PartitionSpan]) -> Vec<u32> {
    spans.iter().flat_map(|span| span.first..=span.last).collect()
}

/// Splits an argument such as `orders/0` or `orders/0-2`, the form in which messages name partitions, into the topic
/// and its partitions. Any other argument is the name of a topic.
pub fn split_partitions(argument: &str) -> (&str, Option<PartitionSpan>) {
    let split = argument.split_once('/').and_then(|(topic, span)| Some((topic, Some(span.parse().ok()?))));
    split.unwrap_or((argument, None))
}

/// If a range's times depend on this machine's clock or time zone, prints what they resolved to. Prints only at a
/// terminal.
pub fn tell_times(range: OffsetRange) {
    let shown = |place| match place {
        Place::Time(time) if time.basis != Basis::Text => Some(LocalTimestamp(time.ms)),
        _ => None,
    };
    if !io::stderr().is_terminal() {
        return;
    }
    match (shown(range.from), range.to.and_then(shown)) {
        (None, None) => {}
        (Some(from), None) => eprintln!("reading from {from}"),
        (None, Some(to)) => eprintln!("reading until {to}"),
        (Some(from), Some(to)) => eprintln!("reading from {from} until {to}"),
    }
}

impl LeftOut {
    /// Warns if the range starts beyond the end of a partition. That is a mistake if the offset was given for it alone.
    pub fn warn_of_short_log(&self) {
        if let Some((partition, end)) = &self.short {
            warn(format_args!("the range starts beyond the end of {partition}, which is offset {end}"));
        }
    }

    /// Prints which part of the range is not in the log. `is_empty` means that none of the range is in the log.
    ///
    /// The text counts offsets, not records: compaction and transactions leave offsets without records.
    pub fn tell(&self, is_empty: bool) {
        if let Some((partition, end)) = &self.held_back {
            eprintln!(
                "{partition} is read only up to offset {end}, where a transaction is open; see: tidelog transaction list"
            );
        }
        if self.deleted > 0 {
            let were =
                Counted(self.deleted, "offset at the start of the range was", "offsets at the start of the range were");
            let rest = if is_empty { "nothing is left of it" } else { "reading starts at the log start" };
            eprintln!("{were} deleted (retention or delete-records); {rest}");
        } else if let Some((partition, end)) = self.short.as_ref().filter(|_| is_empty) {
            eprintln!("the range starts beyond the log end: {partition} ends at offset {end}");
        }
    }
}

/// Fetches the description of a topic that a command will produce to. If the topic is missing and the brokers have
/// `auto_create_topics` set, creates it. `partition_count` defaults to the brokers' setting.
pub async fn topic_in_use(
    client: &Client,
    topic: &str,
    partition_count: Option<u32>,
) -> Result<TopicDescription, CommandError> {
    let admin = client.admin();
    let unknown = match admin.describe_topic(topic).await.map_err(RequestError::from) {
        Ok(described) => return Ok(described),
        Err(error @ RequestError::UnknownTopic(_)) => error.into(),
        Err(error) => return Err(error.into()),
    };
    let cluster = admin.describe_cluster().await?;
    if cluster.brokers.is_empty() {
        return Err(unknown);
    }
    // The first answer counts, because any broker may be down, including the one that the metadata names as controller.
    let asked = cluster.brokers.iter().map(|broker| Box::pin(admin.describe_broker_configs(broker.id)));
    let (configs, _) = futures_util::future::select_ok(asked).await?;
    let creates = |key: &str, value: Option<&str>| key == "auto_create_topics" && value == Some("true");
    if !configs.iter().any(|config| creates(&config.key, config.value.as_deref())) {
        return Err(unknown);
    }
    let new = match partition_count {
        Some(count) => NewTopic::new(topic).partitions(count),
        None => NewTopic::new(topic),
    };
    match admin.create_topic(new).await {
        Ok(created) => {
            let partitions = Counted(created.partition_count.into(), "partition", "partitions");
            eprintln!("there was no topic {topic}; it was created with {partitions}");
        }
        // Another client created it at the same time.
        Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::TopicAlreadyExists) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(admin.describe_topic(topic).await?)
}

/// Resolves a range to offsets in each of the partitions, and leaves out those where it is empty. A bounded range is cut
/// at the current log end, so reading it always finishes. Offsets missing from the log are recorded in `left_out`.
pub async fn resolve_all(
    admin: &Admin,
    topic: &str,
    partitions: &[u32],
    range: OffsetRange,
    isolation: IsolationLevel,
    left_out: &mut LeftOut,
) -> Result<Vec<PartitionRange>, CommandError> {
    resolve_each(admin, topic, partitions, &vec![range; partitions.len()], isolation, left_out).await
}

/// Like [`resolve_all`], with one range for each partition. If a range starts at a time, all start at that time.
pub async fn resolve_each(
    admin: &Admin,
    topic: &str,
    partitions: &[u32],
    ranges: &[OffsetRange],
    isolation: IsolationLevel,
    left_out: &mut LeftOut,
) -> Result<Vec<PartitionRange>, CommandError> {
    let from = ranges.first().map_or(Place::Start, |range| range.from);
    let logs = Log::look_up(admin, topic, partitions, isolation, from).await?;
    check_no_times(ranges, &logs)?;
    Ok(logs.iter().zip(ranges).filter_map(|(log, range)| log.resolve(topic, *range, left_out)).collect())
}

/// Refuses ranges that have a time in place of an offset.
fn check_no_times(ranges: &[OffsetRange], logs: &[Log]) -> Result<(), RequestError> {
    let highest_end = logs.iter().map(|log| log.stored).max();
    for place in ranges.iter().flat_map(|range| [Some(range.from), range.to]) {
        if let Some(Place::Offset(number)) = place {
            check_not_time(number, highest_end)?;
        }
    }
    Ok(())
}

/// Like [`resolve_all`], but a range that starts at `-N` counts from the last readable record, if aborted ones follow it.
pub async fn resolve_readable(
    client: &Client,
    topic: &str,
    partitions: &[u32],
    range: OffsetRange,
    isolation: IsolationLevel,
    left_out: &mut LeftOut,
) -> Result<Vec<PartitionRange>, CommandError> {
    let admin = client.admin();
    if isolation != IsolationLevel::ReadCommitted || !matches!(range.from, Place::BeforeEnd(1..)) {
        return resolve_all(&admin, topic, partitions, range, isolation, left_out).await;
    }
    let mut logs = Log::look_up(&admin, topic, partitions, isolation, range.from).await?;
    check_no_times(&[range], &logs)?;
    let mut backwards = Backwards::new(topic, &logs, 1);
    let mut record_ends = BTreeMap::new();
    while let Some(builder) = backwards.next_round(client.consumer(), usize::MAX) {
        let mut reader = builder.build().await?;
        while let Some(batch) = reader.next_batch().await.transpose()? {
            backwards.found(batch.partition().get());
            record_ends.insert(batch.partition().get(), batch.next_offset());
        }
    }
    for log in &mut logs {
        log.counted_end = record_ends.get(&log.partition).map_or(log.latest, |end| log.latest.min(*end));
    }
    Ok(logs.iter().filter_map(|log| log.resolve(topic, range, left_out)).collect())
}

/// The offsets of a partition by which a range is resolved.
struct Log {
    partition: u32,
    start: Offset,
    /// The high watermark.
    stored: Offset,
    /// The end for the reader's isolation level.
    latest: Offset,
    /// The offset from which `-N` counts back.
    counted_end: Offset,
    /// The offset of the time at which the range starts, if it starts at one.
    at_time: Option<Offset>,
}

impl Log {
    async fn look_up(
        admin: &Admin,
        topic: &str,
        partitions: &[u32],
        isolation: IsolationLevel,
        from: Place,
    ) -> Result<Vec<Self>, CommandError> {
        let named: Vec<_> = partitions.iter().map(|partition| (topic, *partition)).collect();
        // In this order, only an open transaction makes `latest` smaller than `stored`.
        let ranges = admin.offset_ranges(&named).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let latest = offsets_at(admin, topic, partitions, Place::End, isolation).await?;
        let at_time = match from {
            Place::Time(_) => offsets_at(admin, topic, partitions, from, isolation).await?,
            _ => Vec::new(),
        };
        let logs = ranges.iter().enumerate().map(|(place, range)| Self {
            partition: partitions[place],
            start: range.log_start_offset,
            stored: range.high_watermark,
            latest: latest[place],
            counted_end: latest[place],
            at_time: at_time.get(place).copied(),
        });
        Ok(logs.collect())
    }

    fn offset(&self, place: Place) -> Offset {
        match place {
            Place::Start => self.start,
            Place::End => self.latest,
            Place::Offset(offset) => Offset::new(offset),
            Place::AfterStart(count) => Offset::new(self.start.get().saturating_add(count)).min(self.stored),
            Place::BeforeEnd(count) => Offset::new(self.counted_end.get().saturating_sub(count)).max(self.start),
            Place::Time(_) => self.at_time.unwrap_or(self.stored),
        }
    }

    /// Returns the offsets of a range; `None` if it is empty.
    fn resolve(&self, topic: &str, range: OffsetRange, left_out: &mut LeftOut) -> Option<PartitionRange> {
        let Self { partition, start, stored, latest, .. } = *self;
        let from = self.offset(range.from).max(start);
        let Some(to) = range.to else {
            if let Place::Offset(named) = range.from {
                left_out.deleted += start.get().saturating_sub(named);
            }
            let from = match range.from {
                Place::Start => Position::Start,
                Place::End => Position::End,
                Place::Time(time) => Position::Timestamp(time.ms),
                _ => Position::Offset(from),
            };
            return Some(PartitionRange { topic: topic.to_owned(), partition, from, end: None });
        };
        if !matches!(to, Place::Offset(to) if to <= latest.get()) {
            self.note_held_back(topic, left_out);
        }
        // If `to` is a time, read to the log end: timestamps may be out of order, so any later offset can still match.
        let end = if let Place::Time(_) = to { latest } else { self.offset(to).min(latest) };
        let named = match (range.from, to) {
            (Place::Offset(from), _) => Some(from),
            // `:N` asks for all records before offset N. If all of them are deleted, count the deleted offsets from 0.
            (Place::Start, Place::Offset(_)) if end <= start => Some(0),
            _ => None,
        };
        if let Some(named) = named {
            left_out.deleted += start.min(end).get().saturating_sub(named);
            if named > latest.max(stored).get() {
                left_out.short.get_or_insert_with(|| (format!("{topic}/{partition}"), latest.max(stored)));
            }
        }
        let range = PartitionRange { topic: topic.to_owned(), partition, from: Position::Offset(from), end: Some(end) };
        (from < end).then_some(range)
    }

    fn note_held_back(&self, topic: &str, left_out: &mut LeftOut) {
        if self.latest < self.stored {
            left_out.held_back.get_or_insert_with(|| (format!("{topic}/{}", self.partition), self.latest));
        }
    }
}

/// Searches partitions backwards for their last records, in rounds of growing size. One round may not be enough, because
/// offsets can have gaps and a filter can reject records.
pub struct Backwards {
    topic: String,
    partitions: BTreeMap<u32, Search>,
    left_out: LeftOut,
}

/// What is left of the search in one partition.
struct Search {
    unread: Range<u64>,
    missing_records: u64,
    /// How many offsets the next round reads.
    round_offsets: u64,
}

impl Backwards {
    /// Starts a search for `count` records in each partition.
    pub async fn start(
        admin: &Admin,
        topic: &str,
        partitions: &[u32],
        count: u64,
        isolation: IsolationLevel,
    ) -> Result<Self, CommandError> {
        Ok(Self::new(topic, &Log::look_up(admin, topic, partitions, isolation, Place::End).await?, count))
    }

    fn new(topic: &str, logs: &[Log], count: u64) -> Self {
        let mut left_out = LeftOut::default();
        let mut partitions = BTreeMap::new();
        for log in logs {
            log.note_held_back(topic, &mut left_out);
            let unread = log.start.get()..log.latest.get();
            partitions.insert(log.partition, Search { unread, missing_records: count, round_offsets: count });
        }
        Self { topic: topic.to_owned(), partitions, left_out }
    }

    /// Assigns the offsets of the next round; `None` if the search is over.
    pub fn next_round(&mut self, mut builder: ConsumerBuilder, partitions_max: usize) -> Option<ConsumerBuilder> {
        self.partitions.retain(|_, search| search.missing_records > 0 && !search.unread.is_empty());
        for (partition, Search { unread, round_offsets, .. }) in self.partitions.iter_mut().take(partitions_max) {
            let end = Offset::new(unread.end);
            unread.end = unread.end.saturating_sub(*round_offsets).max(unread.start);
            builder = builder.assign_until(&self.topic, *partition, Position::Offset(Offset::new(unread.end)), end);
            *round_offsets = round_offsets.saturating_mul(4);
        }
        // Retention may delete old records meanwhile.
        (!self.partitions.is_empty()).then(|| builder.out_of_range(OutOfRange::Earliest))
    }

    /// Counts a record of a partition.
    pub fn found(&mut self, partition: u32) {
        if let Some(search) = self.partitions.get_mut(&partition) {
            search.missing_records = search.missing_records.saturating_sub(1);
        }
    }

    /// Returns what open transactions hide from the search.
    pub const fn left_out(&self) -> &LeftOut {
        &self.left_out
    }
}
