//! Searches a range of offsets or times, oldest records first.

use tokio::time::Instant;

use super::found::{Ended, Found, Places};
use super::reader::{Limits, Ranges, Reader};
use crate::console::content::{Query, Readable};
use crate::console::request::FieldError;
use crate::views::error::RequestError;
use crate::views::offsets::{OffsetRange, Place};
use crate::views::unix_time::check_not_time;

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
    let stored = reader.ranges(partitions, range, limits, &mut found.missing).await;
    for (field, place) in [("from", Some(range.from)), ("to", range.to)] {
        if let Some(Place::Offset(number)) = place {
            check_not_time(number, stored.values().map(|(_, end)| *end))
                .map_err(|error| FieldError::new(field, RequestError::from(error)))?;
        }
    }
    for (number, (from, end)) in stored {
        let from = next.get(&number).copied().unwrap_or(from);
        found.rest.insert(number, from);
        if from < end {
            ranges.insert(number, (from, end));
            found.offsets += end.get() - from.get();
        }
    }
    if !ranges.is_empty() {
        let (mut bytes, mut is_full) = (0, false);
        let time_filter = range.time_filter();
        let pass = reader.read(query, time_filter.as_deref(), &ranges, deadline, |readable| {
            let record = &readable.record;
            let (rendered, rendered_bytes) = render(&readable);
            bytes += rendered_bytes;
            let place = (record.partition.get(), record.offset.get());
            found.records.insert(place, (record.timestamp_ms, rendered));
            is_full = found.records.len() >= limits.records || bytes >= limits.bytes;
            !is_full
        });
        let pass = pass.await?;
        for (number, (from, _)) in ranges {
            found.looked_at += pass.reached[&number].get() - from.get();
            found.rest.insert(number, pass.reached[&number]);
        }
        found.missing.extend(pass.problems);
        found.skipped.extend(pass.skipped);
        found.ended = match (is_full && found.looked_at < found.offsets, pass.is_out_of_time) {
            (true, _) => Ended::Full,
            (_, true) => Ended::OutOfTime,
            _ => found.ended,
        };
    }
    found.follow.clone_from(&found.rest);
    Ok(found)
}
