//! The delivery state of a queue beyond its first unsettled offsets: which later jobs are settled, and the attempts and
//! backoffs of the others.

use bytes::Bytes;
use prost::Message as _;
use tidelog_client::DeliveryState;
use tidelog_proto::api::v1::SavedRecord;
use tidelog_proto::ids::Offset;

/// The state of a queue, as the image stores it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Delivery {
    #[prost(message, repeated, tag = "1")]
    pub(crate) partitions: Vec<PartitionDelivery>,
}

/// The state of a queue in one partition. By default, records below `read_offset` are settled, and all others are new.
/// `runs` lists the exceptions.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PartitionDelivery {
    #[prost(uint64, tag = "1")]
    read_offset: u64,
    #[prost(message, repeated, tag = "2")]
    runs: Vec<Run>,
}

/// Consecutive records in the same state.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Run {
    /// The distance from the end of the previous run, or from offset 0.
    #[prost(uint64, tag = "1")]
    gap: u64,
    #[prost(uint64, tag = "2")]
    count: u64,
    #[prost(bool, tag = "3")]
    is_settled: bool,
    #[prost(uint32, tag = "4")]
    attempts: u32,
    #[prost(int64, optional, tag = "5")]
    due_ms: Option<i64>,
    #[prost(bool, tag = "6")]
    is_reset: bool,
}

/// What a promotion gives a partition of a queue.
#[derive(Debug, PartialEq)]
pub(crate) struct Resumption {
    /// The offset at which the queue continues to read.
    pub(crate) read_offset: Offset,
    /// The unsettled records before that, and the settled ones from there on.
    pub(crate) records: Vec<SavedRecord>,
}

impl Delivery {
    /// Encodes the state. Returns no bytes if the first unsettled offsets, which the metadata has, describe it fully.
    pub(crate) fn to_bytes(&self) -> Bytes {
        if self.partitions.iter().all(PartitionDelivery::is_plain) { Bytes::new() } else { self.encode_to_vec().into() }
    }

    /// Returns the state of a partition whose copy ends at `end`. `start` is the first unsettled offset in the
    /// metadata, which is at least as new as this state.
    pub(crate) fn resumption(&self, partition: usize, start: Offset, end: Offset) -> Resumption {
        let start = start.min(end);
        // A lower start means that the source has moved the queue back since.
        let Some(saved) = self.partitions.get(partition).filter(|saved| saved.first_unsettled() <= start) else {
            return Resumption { read_offset: start, records: Vec::new() };
        };
        // New records will take the offsets from `end` on, and must not inherit a state.
        let records = saved.records().filter(|record| (start.get()..end.get()).contains(&record.offset));
        Resumption { read_offset: Offset::new(saved.read_offset).clamp(start, end), records: records.collect() }
    }
}

impl PartitionDelivery {
    /// Returns a state in which exactly the records before `offset` are settled.
    pub(crate) const fn starting_at(offset: u64) -> Self {
        Self { read_offset: offset, runs: Vec::new() }
    }

    pub(crate) fn of(state: &DeliveryState) -> Self {
        let mut runs = Vec::<Run>::new();
        let mut next_offset = 0;
        for record in &state.records {
            let run = Run {
                gap: record.offset.saturating_sub(next_offset),
                count: 1,
                is_settled: record.is_settled,
                attempts: record.attempts,
                due_ms: record.due_ms,
                is_reset: record.is_reset,
            };
            match runs.last_mut() {
                Some(last) if run == (Run { gap: 0, count: 1, ..*last }) => last.count += 1,
                _ => runs.push(run),
            }
            next_offset = record.offset.saturating_add(1);
        }
        Self { read_offset: state.read_offset, runs }
    }

    pub(crate) fn first_unsettled(&self) -> Offset {
        Offset::new(self.runs.first().filter(|run| !run.is_settled).map_or(self.read_offset, |run| run.gap))
    }

    /// Checks whether no record after the first unsettled one is settled, and none has an attempt or a backoff.
    fn is_plain(&self) -> bool {
        match self.runs[..] {
            [] => true,
            [only] => only == Run { gap: only.gap, count: self.read_offset.saturating_sub(only.gap), ..Run::default() },
            _ => false,
        }
    }

    fn records(&self) -> impl Iterator<Item = SavedRecord> {
        let mut next_offset = 0_u64;
        self.runs.iter().flat_map(move |&Run { gap, count, is_settled, attempts, due_ms, is_reset }| {
            let first = next_offset.saturating_add(gap);
            next_offset = first.saturating_add(count);
            (first..next_offset).map(move |offset| SavedRecord { offset, is_settled, attempts, due_ms, is_reset })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads one letter for each offset: `-` is settled, `u` unsettled, and a digit counts its attempts. The queue has
    /// read up to the bar.
    fn delivery(letters: &str) -> Delivery {
        let mut state = DeliveryState::default();
        state.read_offset = letters.find('|').unwrap() as u64;
        for (offset, letter) in (0..).zip(letters.replace('|', "").chars()) {
            let mut record = tidelog_client::SavedRecord::default();
            record.offset = offset;
            record.is_settled = letter == '-';
            record.attempts = letter.to_digit(10).unwrap_or(0);
            state.records.extend(Some(record).filter(|it| it.is_settled == (offset >= state.read_offset)));
        }
        Delivery { partitions: vec![PartitionDelivery::of(&state)] }
    }

    fn resumed(letters: &str, start: u64, end: u64) -> (u64, Vec<u64>) {
        let stored = Delivery::decode(delivery(letters).to_bytes()).unwrap();
        let Resumption { read_offset, records } = stored.resumption(0, Offset::new(start), Offset::new(end));
        (read_offset.get(), records.iter().map(|record| record.offset).collect())
    }

    #[test]
    fn only_a_state_that_its_first_offset_does_not_describe_is_stored() {
        for (letters, is_stored) in [("--|uu", false), ("-uu|u", false), ("-u-|", true), ("-2|", true), ("|u-", true)] {
            assert_eq!(!delivery(letters).to_bytes().is_empty(), is_stored, "{letters}");
        }
    }

    #[test]
    fn state_at_and_beyond_the_end_of_the_copy_is_dropped() {
        assert_eq!(resumed("-uu--3-|u-u-", 1, 20), (7, vec![1, 2, 5, 8, 10]));
        assert_eq!(resumed("-uu--3-|u-u-", 1, 10), (7, vec![1, 2, 5, 8]));
        assert_eq!(resumed("-uu--3-|u-u-", 1, 5), (5, vec![1, 2]));
        assert_eq!(resumed("---u-|", 3, 2), (2, vec![]));
    }

    #[test]
    fn a_newer_start_wins_in_both_directions() {
        assert_eq!(resumed("-uu--3-|u-", 5, 20), (7, vec![5, 8]));
        assert_eq!(resumed("-uu--3-|u-", 8, 20), (8, vec![8]));
        assert_eq!(resumed("-uu--3-|u-", 0, 20), (0, vec![]));
    }
}
