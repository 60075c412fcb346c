//! Searches backwards from the end, newest records first.
//!
//! Partitions can only be read forwards. So the search reads a window of offsets before the end of each partition, then
//! the window before that, and so on, each larger than the last. If it finds too many records, it drops the oldest
//! ones. Once it drops a record, it stops searching that partition. The results therefore have no gaps: they include
//! every match at or after `rest`, the offset where the next page continues.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_client::Offset;
use tokio::time::Instant;

use super::found::{Ended, Found, Places};
use super::reader::{Limits, Located, Ranges, Reader, WHOLE_LOG};
use crate::content::{Query, Readable};
use crate::request::FieldError;

/// The factor by which the window of offsets grows if the previous window was read within [`FAST`].
const GROWTH: u64 = 8;
const FAST: Duration = Duration::from_millis(250);

/// The matches kept so far. Both their number and their total size are limited.
struct Kept<R> {
    /// By partition and offset: the timestamp, the size in bytes, and the rendered record.
    records: BTreeMap<u32, BTreeMap<u64, (i64, usize, R)>>,
    count: usize,
    bytes: usize,
    limits: Limits,
    /// For each partition that has had a record dropped: the offset from which no match is missing.
    floors: Places,
}

/// Reads backwards until a limit is reached. Searches only below the offsets in `before`.
pub(super) async fn find<R>(
    reader: &Reader<'_>,
    query: &Query,
    partitions: &[u32],
    before: &Places,
    limits: Limits,
    render: impl Fn(&Readable) -> (R, usize),
) -> Result<Found<R>, FieldError> {
    let deadline = Instant::now() + limits.time;
    let mut found = Found::new();
    let Located { stable, held_back } = reader.locate(partitions, WHOLE_LOG, limits, &mut found.missing).await;
    found.held_back = held_back;
    found.held_back.retain(|number, _| !before.contains_key(number));
    // The offset range of each partition that remains to be searched. Its end moves down with each window.
    let mut left = Ranges::new();
    for (number, (start, end)) in stable {
        let top = before.get(&number).map_or(end, |before| end.min(*before));
        found.offsets += end.get().saturating_sub(start.get());
        found.looked_at += end.get().saturating_sub(top.get().max(start.get()));
        found.follow.insert(number, end);
        found.rest.insert(number, top);
        left.insert(number, (start, top));
    }
    let mut kept = Kept { records: BTreeMap::new(), count: 0, bytes: 0, limits, floors: Places::new() };
    let mut window = (limits.records * 20 / partitions.len().max(1)).clamp(1, limits.records) as u64;
    loop {
        left.retain(|number, (start, top)| start < top && !kept.floors.contains_key(number));
        if left.is_empty() || kept.count >= limits.records {
            break;
        }
        let low = |(start, top): &(Offset, Offset)| Offset::new(top.get().saturating_sub(window)).max(*start);
        let ranges: Ranges = left.iter().map(|(number, range)| (*number, (low(range), range.1))).collect();
        let begun = Instant::now();
        let pass = reader.read(query, None, &ranges, deadline, |record| {
            kept.keep(&record, &render);
            true
        });
        let pass = pass.await?;
        for (number, (low, top)) in ranges {
            if pass.whole.contains(&number) {
                left.insert(number, (left[&number].0, low));
                found.rest.insert(number, low);
            } else {
                // The window was only partly read, so its newest matches may be missing. Discard its results, and treat
                // it as not searched.
                kept.drop_below(number, top);
                left.remove(&number);
            }
        }
        found.missing.extend(pass.problems);
        found.skipped.extend(pass.skipped);
        if pass.is_out_of_time {
            found.ended = Ended::OutOfTime;
            break;
        }
        window = if begun.elapsed() < FAST { window.saturating_mul(GROWTH) } else { window };
    }
    let is_full = kept.count >= limits.records || !kept.floors.is_empty();
    found.rest.extend(kept.floors);
    for (number, follow) in &found.follow {
        let top = before.get(number).map_or(*follow, |before| (*follow).min(*before));
        found.looked_at += top.get().saturating_sub(found.rest[number].get());
    }
    if found.ended == Ended::Complete && is_full && found.looked_at < found.offsets {
        found.ended = Ended::Full;
    }
    for (number, records) in kept.records {
        found.records.extend(records.into_iter().map(|(offset, (time_ms, _, row))| ((number, offset), (time_ms, row))));
    }
    Ok(found)
}

impl<R> Kept<R> {
    /// Adds a record, then drops the oldest records while the count or byte limit is exceeded.
    fn keep(&mut self, readable: &Readable, render: impl Fn(&Readable) -> (R, usize)) {
        let record = &readable.record;
        let (number, offset) = (record.partition.get(), record.offset.get());
        if self.floors.get(&number).is_some_and(|floor| offset < floor.get()) {
            return;
        }
        let (row, bytes) = render(readable);
        self.add(number, offset, (record.timestamp_ms, bytes, row));
    }

    fn add(&mut self, number: u32, offset: u64, record: (i64, usize, R)) {
        self.count += 1;
        self.bytes += record.1;
        self.records.entry(number).or_default().insert(offset, record);
        while self.count > self.limits.records || self.bytes > self.limits.bytes && self.count > 1 {
            // To leave no gaps in the results, drop only the record with the lowest kept offset in a partition.
            let firsts = self.records.iter().filter_map(|(number, records)| {
                let (offset, (time_ms, ..)) = records.first_key_value()?;
                Some((*time_ms, *number, *offset))
            });
            let Some((_, number, offset)) = firsts.min() else { return };
            self.remove(number, offset);
            self.floors.insert(number, Offset::new(offset + 1));
        }
    }

    fn remove(&mut self, number: u32, offset: u64) {
        if let Some((_, bytes, _)) = self.records.get_mut(&number).and_then(|records| records.remove(&offset)) {
            self.count -= 1;
            self.bytes -= bytes;
        }
    }

    /// Drops a partition's records whose offsets are below `end`.
    fn drop_below(&mut self, number: u32, end: Offset) {
        let records = self.records.get(&number).into_iter().flatten();
        let dropped: Vec<u64> = records.map(|(offset, _)| *offset).take_while(|offset| *offset < end.get()).collect();
        dropped.into_iter().for_each(|offset| self.remove(number, offset));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_records_are_kept_without_gaps() {
        let limits = Limits { records: 4, bytes: 100, time: Duration::ZERO };
        let mut kept = Kept { records: BTreeMap::new(), count: 0, bytes: 0, limits, floors: Places::new() };
        for (number, offset, time_ms) in [(0, 0, 10), (0, 1, 50), (0, 2, 20), (1, 0, 30), (1, 1, 40), (1, 2, 60)] {
            kept.add(number, offset, (time_ms, 1, ()));
        }
        let left: Vec<(u32, u64)> =
            kept.records.iter().flat_map(|(number, records)| records.keys().map(|offset| (*number, *offset))).collect();
        // In partition 0, offset 2 has an older timestamp than offset 1. It is kept anyway, because only the lowest
        // offset of a partition can be dropped without leaving a gap in the results.
        assert_eq!(left, [(0, 1), (0, 2), (1, 1), (1, 2)]);
        assert_eq!(kept.floors, Places::from([(0, Offset::new(1)), (1, Offset::new(1))]));
        kept.add(1, 3, (70, 99, ()));
        assert_eq!((kept.count, kept.bytes), (2, 100), "too large for more than one other");
    }
}
