//! The partitions and offsets that a command reads.

use std::io::{self, IsTerminal};
use std::str::FromStr;

use tidelog_client::{
    Admin, AdminError, Client, ErrorCode, IsolationLevel, NewTopic, Offset, OutOfRange, Position, TopicDescription,
};
use tidelog_proto::text::Basis;

use crate::error::CommandError;
use crate::terminal::{Counted, LocalTimestamp};
use crate::views::error::RequestError;
use crate::views::offsets::{OffsetRange, Place};
use crate::views::partitions::offset_at;

/// The offsets to read in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionRange {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) from: Position,
    /// The end offset (exclusive); `None` to keep reading new records indefinitely.
    pub(crate) end: Option<Offset>,
}

/// The parts of a requested offset range that are not in the log, because they are deleted or not yet written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeftOut {
    /// How many offsets at the start of the range have been deleted, summed over all partitions.
    deleted: u64,
    /// The first partition whose log ends before the range starts, given by its name and log end offset.
    short: Option<(String, Offset)>,
    /// The first partition in which an open transaction cuts the range, and its last stable offset.
    held_back: Option<(String, Offset)>,
}

/// Consecutive partitions, as in `--partitions 0-2`. Both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionSpan {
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
pub(crate) fn numbers(spans: &[PartitionSpan]) -> Vec<u32> {
    spans.iter().flat_map(|span| span.first..=span.last).collect()
}

/// If a range's times depend on this machine's clock or time zone, prints what they resolved to. Prints only at a
/// terminal.
pub(crate) fn tell_times(range: OffsetRange) {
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
    /// Prints which part of the range is not in the log. `is_empty` means that none of the range is in the log.
    ///
    /// The text counts offsets, not records: compaction and transactions leave offsets without records.
    pub(crate) fn tell(&self, is_empty: bool) {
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
pub(crate) async fn topic_in_use(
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

/// Makes a range that starts at `-N` count from the last readable record, if aborted ones follow it.
pub(crate) async fn from_last_record(
    client: &Client,
    (topic, partition): (&str, u32),
    range: OffsetRange,
    isolation: IsolationLevel,
) -> Result<OffsetRange, CommandError> {
    if isolation != IsolationLevel::ReadCommitted || !matches!(range.from, Place::BeforeEnd(1..)) {
        return Ok(range);
    }
    let admin = client.admin();
    let start = offset_at(&admin, (topic, partition), Place::Start, isolation).await?.get();
    let end = offset_at(&admin, (topic, partition), Place::End, isolation).await?.get();
    let mut searched = end;
    let mut found = None;
    while found.is_none() && searched > start {
        let from = searched.saturating_sub(1 + end - searched).max(start);
        let builder = client.consumer().out_of_range(OutOfRange::Earliest);
        let builder =
            builder.assign_until(topic, partition, Position::Offset(Offset::new(from)), Offset::new(searched));
        let mut reader = builder.build().await?;
        while let Some(batch) = reader.next_batch().await.transpose()? {
            found = Some(batch.next_offset().get());
        }
        searched = from;
    }
    let gap = found.map_or(0, |found| end.saturating_sub(found));
    let moved = |place| match place {
        Place::BeforeEnd(count) => Place::BeforeEnd(count.saturating_add(gap)),
        place => place,
    };
    Ok(OffsetRange { from: moved(range.from), to: range.to.map(moved) })
}

/// Resolves a range to offsets of a partition; `None` if the range is empty. A bounded range is cut at the current log
/// end, so reading it always finishes. Offsets missing from the log are recorded in `left_out`.
pub(crate) async fn resolve(
    admin: &Admin,
    (topic, partition): (&str, u32),
    range: OffsetRange,
    isolation: IsolationLevel,
    left_out: &mut LeftOut,
) -> Result<Option<PartitionRange>, CommandError> {
    let at = |place| offset_at(admin, (topic, partition), place, isolation);
    let (topic, start) = (topic.to_owned(), at(Place::Start).await?);
    let Some(to) = range.to else {
        let from = match range.from {
            Place::Start => Position::Start,
            Place::End => Position::End,
            Place::Time(time) => Position::Timestamp(time.ms),
            Place::Offset(from) => {
                left_out.deleted += start.get().saturating_sub(from);
                Position::Offset(start.max(Offset::new(from)))
            }
            place => Position::Offset(at(place).await?),
        };
        return Ok(Some(PartitionRange { topic, partition, from, end: None }));
    };
    // In this order, only an open transaction makes `latest` the smaller one.
    let stored = offset_at(admin, (&topic, partition), Place::End, IsolationLevel::ReadUncommitted).await?;
    let latest = at(Place::End).await?;
    if latest < stored && !matches!(to, Place::Offset(to) if to <= latest.get()) {
        left_out.held_back.get_or_insert_with(|| (format!("{topic}/{partition}"), latest));
    }
    let from = at(range.from).await?;
    // If `to` is a time, read to the log end: timestamps may be out of order, so any later offset can still match.
    let end = if let Place::Time(_) = to { latest } else { at(to).await?.min(latest) };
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
    let from = from.max(start);
    let range = PartitionRange { topic, partition, from: Position::Offset(from), end: Some(end) };
    Ok((from < end).then_some(range))
}
