//! Finds the records from which dead letters were copied.
//!
//! A position does not prove the original: after a forced recovery, other records get the offsets of the lost ones.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidelog_proto::queue::DLQ_PREFIX;

use super::dead_letter::{DeadLetter, DeadLetterSource};
use super::list::RecordSelection;
use crate::queue::definition::Queue;
use crate::queue::error::QueueError;
use crate::queue::status::RecordState;
use crate::{ConsumedRecord, Offset, Position};

/// Originals that are at most this many offsets apart are read together.
const GAP_MAX: u64 = 8;

/// The maximum number of reads in flight.
const READS_MAX: usize = 8;

/// Where the original of a dead letter should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) partition: u32,
    pub(super) offset: u64,
    /// The index of the dead letter.
    pub(super) letter: usize,
}

/// Returns the places of the originals that the topic of `queue` still has.
pub(super) async fn find(queue: &Queue, topic_id: &str, letters: &[DeadLetter]) -> Result<Vec<Place>, QueueError> {
    let places = letters.iter().enumerate().filter_map(|(index, letter)| {
        let source = letter.source_in(topic_id)?;
        Some(Place { partition: source.partition, offset: source.offset, letter: index })
    });
    let mut places: Vec<Place> = places.collect();
    places.sort_unstable();
    let runs = places.chunk_by(|one, next| one.partition == next.partition && next.offset - one.offset <= GAP_MAX);
    let reads: Vec<_> = runs.map(|run| compare(queue, run, letters)).collect();
    let matching: Vec<Vec<Place>> = stream::iter(reads).buffer_unordered(READS_MAX).try_collect().await?;
    Ok(matching.concat())
}

/// Checks whether another record has the offset of a dead letter's original.
pub(super) async fn is_replaced(
    queue: &Queue,
    source: &DeadLetterSource,
    letter: &DeadLetter,
) -> Result<bool, QueueError> {
    let selection = RecordSelection {
        states: RecordState::ALL.to_vec(),
        ..RecordSelection::record(source.partition, source.offset)
    };
    let listed = queue.records(selection).collect(1).await?;
    Ok(listed.iter().any(|listed| !is_original(&listed.record, letter)))
}

/// Returns those of the sorted `places` in one partition that hold the original of their dead letter.
async fn compare(queue: &Queue, places: &[Place], letters: &[DeadLetter]) -> Result<Vec<Place>, QueueError> {
    let (Some(first), Some(last)) = (places.first(), places.last()) else { return Ok(Vec::new()) };
    let mut pages = queue.records(RecordSelection {
        partition: Some(first.partition),
        from: Some(Position::Offset(Offset::new(first.offset))),
        to: Some(Position::Offset(Offset::new(last.offset.saturating_add(1)))),
        states: RecordState::ALL.to_vec(),
        ..RecordSelection::default()
    });
    let mut matching = Vec::new();
    while let Some(page) = pages.next().await? {
        let records: BTreeMap<_, _> = page.iter().map(|listed| (listed.record.offset.get(), &listed.record)).collect();
        matching.extend(places.iter().filter(|place| {
            records.get(&place.offset).is_some_and(|record| is_original(record, &letters[place.letter]))
        }));
    }
    Ok(matching)
}

fn is_original(record: &ConsumedRecord, letter: &DeadLetter) -> bool {
    match letter.incomplete.as_deref() {
        Some("deleted") => return false,
        // The dead letters of release 0.3.0 lack the timestamp.
        Some(_) => return letter.original_timestamp_ms().is_none_or(|ms| ms == record.timestamp_ms),
        None => {}
    }
    let copy = &letter.record;
    // A dead-letter topic may replace the timestamp by the time of the copy.
    let may_be_restamped = letter.history.last().is_none_or(|failure| copy.timestamp_ms >= failure.time_ms);
    (record.timestamp_ms == copy.timestamp_ms || may_be_restamped)
        && record.key == copy.key
        && record.value == copy.value
        && own_headers(record).eq(own_headers(copy))
}

fn own_headers(record: &ConsumedRecord) -> impl Iterator<Item = (&str, Option<&[u8]>)> {
    record.headers.iter().filter(|header| !header.key.starts_with(DLQ_PREFIX)).map(|header| (header.key, header.value))
}
