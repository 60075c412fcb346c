//! Searches a range of offsets or times, oldest records first.
//!
//! Partitions answer in any order, so the first records to arrive are not the oldest. A full page therefore gives up
//! its latest record for an earlier one, and the search reads each partition until its records are too late.

use std::collections::BTreeMap;

use tidelog_client::Offset;
use tidelog_command::views::error::RequestError;
use tidelog_command::views::offsets::{OffsetRange, Place};
use tidelog_command::views::unix_time::check_not_time;
use tokio::time::Instant;

use super::found::{Ended, Found, MergeTimes, Places};
use super::reader::{Limits, Located, Ranges, Reader};
use crate::content::{Query, Readable};
use crate::request::FieldError;

/// The oldest matches so far, as many as fill a page.
struct Page<R> {
    /// By the time of the merge, partition and offset: the timestamp, the size in bytes, and the rendered record.
    records: BTreeMap<(i64, u32, u64), (i64, usize, R)>,
    bytes: usize,
    limits: Limits,
    times: MergeTimes,
    /// For each partition whose further records are too late for the page: the first of their offsets.
    ends: Places,
}

/// Reads forwards until a limit is reached. A partition listed in `next` starts at that offset; the others start
/// where the range does.
pub(super) async fn find<R>(
    reader: &Reader<'_>,
    query: &Query,
    partitions: &[u32],
    range: OffsetRange,
    next: &Places,
    limits: Limits,
    render: impl Fn(&Readable) -> (R, usize),
) -> Result<Found<R>, FieldError> {
    let deadline = Instant::now() + limits.time;
    let mut found = Found::new();
    found.rest.clone_from(next);
    let mut ranges = Ranges::new();
    let Located { stable, held_back } = reader.locate(partitions, range, limits, &mut found.missing).await;
    found.held_back = held_back;
    for (field, place) in [("from", Some(range.from)), ("to", range.to)] {
        if let Some(Place::Offset(number)) = place {
            check_not_time(number, stable.values().map(|(_, end)| *end))
                .map_err(|error| FieldError::new(field, RequestError::from(error)))?;
        }
    }
    for (number, (from, end)) in stable {
        let from = next.get(&number).copied().unwrap_or(from);
        found.rest.insert(number, from);
        if from < end {
            ranges.insert(number, (from, end));
            found.offsets += end.get() - from.get();
        }
    }

    let time_filter = time_filter(range);
    let mut page = Page::new(limits);
    let mut unread = ranges.clone();
    while !unread.is_empty() {
        // A pass ends once it mostly reads records that are too late, and the next one leaves their partitions out.
        let mut too_late = 0;
        let pass = reader.read(query, time_filter.as_deref(), &unread, deadline, |readable| {
            let record = &readable.record;
            let is_added = page.add(record.partition.get(), record.offset, record.timestamp_ms, || render(&readable));
            too_late += usize::from(!is_added);
            too_late < limits.records && !unread.keys().all(|number| page.ends.contains_key(number))
        });
        let pass = pass.await?;
        let has_failed = !pass.problems.is_empty();
        found.missing.extend(pass.problems);
        found.skipped.extend(pass.skipped);
        unread.retain(|number, (from, end)| {
            *from = pass.reached[number];
            from < end && !page.ends.contains_key(number)
        });
        found.rest.extend(pass.reached);
        if pass.is_out_of_time {
            found.ended = Ended::OutOfTime;
        }
        if pass.is_out_of_time || has_failed {
            break;
        }
    }

    let is_full = page.is_full();
    found.rest.extend(page.ends);
    found.looked_at = ranges.iter().map(|(number, (from, _))| found.rest[number].get() - from.get()).sum();
    if found.ended == Ended::Complete && is_full && found.looked_at < found.offsets {
        found.ended = Ended::Full;
    }
    for ((_, number, offset), (timestamp_ms, _, row)) in page.records {
        found.records.insert((number, offset), (timestamp_ms, row));
    }
    found.follow.clone_from(&found.rest);
    Ok(found)
}

/// Returns the filter on timestamps that the records of a range pass, if it has a time as a bound.
pub(super) fn time_filter(range: OffsetRange) -> Option<String> {
    // The search ends at the log end anyway. With that end, the filter also skips late records from before the start.
    OffsetRange { to: range.to.or(Some(Place::End)), ..range }.time_filter()
}

impl<R> Page<R> {
    fn new(limits: Limits) -> Self {
        Self { records: BTreeMap::new(), bytes: 0, limits, times: MergeTimes::default(), ends: Places::new() }
    }

    fn is_full(&self) -> bool {
        self.records.len() >= self.limits.records || self.bytes >= self.limits.bytes
    }

    /// Adds the next match of a partition. Returns `false` if the page takes no more from that partition.
    fn add(&mut self, partition: u32, offset: Offset, timestamp_ms: i64, render: impl FnOnce() -> (R, usize)) -> bool {
        if self.ends.contains_key(&partition) {
            return false;
        }
        let (row, bytes) = render();
        let time_ms = self.times.next(partition, timestamp_ms);
        self.records.insert((time_ms, partition, offset.get()), (timestamp_ms, bytes, row));
        self.bytes += bytes;

        // The latest record is always the last of its partition, so dropping it leaves no gap.
        while let Some((&(_, partition, offset), &(_, bytes, _))) = self.records.last_key_value() {
            if self.records.len() <= self.limits.records && self.bytes - bytes < self.limits.bytes {
                if self.is_full() {
                    self.ends.entry(partition).or_insert(Offset::new(offset + 1));
                }
                break;
            }
            self.records.pop_last();
            self.bytes -= bytes;
            self.ends.insert(partition, Offset::new(offset));
        }
        true
    }
}
