//! The results of a search.

use std::collections::BTreeMap;

use tidelog_client::Offset;

use super::reader::Ranges;
use crate::content::Skipped;

/// Offsets by partition.
pub(super) type Places = BTreeMap<u32, Offset>;

/// The reason why a search ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// All offsets were searched.
    Complete,
    /// The page is full.
    Full,
    OutOfTime,
}

/// The results of a search. Only the rendered form of each record is kept, so that the fetched batches can be freed.
#[derive(Debug)]
pub(super) struct Found<R> {
    /// The records with their timestamps, keyed by partition and offset.
    pub(super) records: BTreeMap<(u32, u64), (i64, R)>,
    pub(super) ended: Ended,
    /// The number of offsets in the search range, and how many of them were searched so far.
    pub(super) offsets: u64,
    pub(super) looked_at: u64,
    /// The offsets where the next page starts.
    pub(super) rest: Places,
    /// For each partition, the offset from which the "Follow" button polls for new records.
    pub(super) follow: Places,
    /// The offsets that the search leaves out, because they follow the start of an open transaction.
    pub(super) held_back: Ranges,
    /// Partitions that could not be read, with the error.
    pub(super) missing: Vec<String>,
    pub(super) skipped: Skipped,
    /// The failure of the schema registry during the search.
    pub(super) outage: Option<String>,
}

/// The times by which partitions are merged. Unlike timestamps, they never decrease within a partition.
#[derive(Debug, Default)]
pub(super) struct MergeTimes(BTreeMap<u32, i64>);

impl<R> Found<R> {
    pub(super) fn new() -> Self {
        Self {
            records: BTreeMap::new(),
            ended: Ended::Complete,
            offsets: 0,
            looked_at: 0,
            rest: Places::new(),
            follow: Places::new(),
            held_back: Ranges::new(),
            missing: Vec::new(),
            skipped: Skipped::default(),
            outage: None,
        }
    }

    /// Merges the partitions by time. Each keeps the order of its offsets, because a download may be produced again.
    pub(super) fn rows(self) -> Vec<R> {
        let mut times = MergeTimes::default();
        let timed = |((partition, _), (timestamp_ms, row))| (times.next(partition, timestamp_ms), row);
        let mut rows: Vec<_> = self.records.into_iter().map(timed).collect();
        // The sort is stable: records with equal times stay in the order of partition and offset.
        rows.sort_by_key(|(time_ms, _)| *time_ms);
        rows.into_iter().map(|(_, row)| row).collect()
    }
}

impl MergeTimes {
    /// Returns the time of a partition's next record: the latest timestamp of that partition so far.
    pub(super) fn next(&mut self, partition: u32, timestamp_ms: i64) -> i64 {
        let latest_ms = self.0.entry(partition).or_insert(timestamp_ms);
        *latest_ms = timestamp_ms.max(*latest_ms);
        *latest_ms
    }
}

/// Parses a list of `PARTITION:OFFSET` pairs, such as `0:12,1:34`.
pub(super) fn places(text: &str) -> Option<Places> {
    let end = |part: &str| {
        let (partition, offset) = part.split_once(':')?;
        let offset = Offset::new(offset.parse().ok()?);
        (offset <= Offset::MAX).then_some((partition.parse().ok()?, offset))
    };
    text.split(',').filter(|part| !part.is_empty()).map(end).collect()
}

/// Formats offsets in the form that [`places`] parses.
pub(super) fn places_text(places: &Places) -> String {
    places.iter().map(|(partition, offset)| format!("{partition}:{offset}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_by_partition_are_parsed_as_they_are_formatted() {
        let expected = Places::from([(0, Offset::new(12)), (3, Offset::ZERO)]);
        assert_eq!(places("0:12,3:0"), Some(expected.clone()));
        assert_eq!(places(&places_text(&expected)), Some(expected));
        assert_eq!(places(""), Some(Places::new()));
        for text in ["0", "0:", "x:1", "0:-1", "0:9223372036854775808"] {
            assert_eq!(places(text), None, "{text}");
        }
    }
}
