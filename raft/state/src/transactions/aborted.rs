//! The offsets of a partition's aborted transactions.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use tidelog_proto::batch::BatchHeader;
use tidelog_proto::ids::{Offset, ProducerId};

use super::ProducerIdAndEpoch;

/// The ranges of offsets in which the batches of a producer are aborted.
///
/// Replicas may have different ranges, because each drops them after its own compaction. So no entry is ever applied
/// differently because of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AbortedRanges {
    /// The first offset of each range, by its producer and its exclusive end. With the epoch in the key, ranges never
    /// overlap: a late batch of an old epoch may lie within a transaction of the next.
    starts: BTreeMap<(ProducerIdAndEpoch, Offset), Offset>,
    /// Like `starts`, for ranges that hold in all epochs. Each covers a producer's aborts between two of its commits.
    runs: BTreeMap<(ProducerId, Offset), Offset>,
    /// Ranges up to this offset were dropped because compaction had removed their batches.
    pub(super) compacted_to: Offset,
}

impl AbortedRanges {
    /// The number of ranges at which a leader begins no more transactions. They take about 10 MB in a snapshot.
    pub const MAX: usize = 500_000;

    /// Checks whether a batch below the last stable offset is aborted.
    #[must_use]
    pub fn has_batch(&self, header: &BatchHeader<'_>) -> bool {
        let producer = header.producer().filter(|_| header.is_transactional());
        producer.is_some_and(|it| self.has(ProducerIdAndEpoch { id: it.id, epoch: it.epoch }, header.base_offset()))
    }

    /// Checks whether the batch of a producer that starts at `offset` is aborted.
    #[must_use]
    pub fn has(&self, producer: ProducerIdAndEpoch, offset: Offset) -> bool {
        let next = self.starts.range((Bound::Excluded((producer, offset)), Bound::Unbounded)).next();
        let run = self.runs.range((Bound::Excluded((producer.id, offset)), Bound::Unbounded)).next();
        next.is_some_and(|((of, _), start)| *of == producer && *start <= offset)
            || run.is_some_and(|((of, _), start)| *of == producer.id && *start <= offset)
    }

    /// Returns the number of ranges.
    #[must_use]
    pub fn count(&self) -> usize {
        self.starts.len() + self.runs.len()
    }

    /// Returns the offset up to which the ranges only hold for a compacted log.
    #[must_use]
    pub fn compacted_to(&self) -> Offset {
        self.compacted_to
    }

    /// Drops the ranges that end at or below the log start offset. Returns whether there were any.
    pub fn drop_deleted(&mut self, log_start_offset: Offset) -> bool {
        let before = self.count();
        self.starts.retain(|(_, end), _| *end > log_start_offset);
        self.runs.retain(|(_, end), _| *end > log_start_offset);
        self.count() < before
    }

    /// Drops the ranges whose batches compaction has removed from this replica. Returns whether there were any.
    pub fn drop_compacted(&mut self, compacted_to: Offset) -> bool {
        let has_dropped = self.drop_deleted(compacted_to);
        if has_dropped {
            self.compacted_to = self.compacted_to.max(compacted_to);
        }
        has_dropped
    }

    /// Adds the ranges of another replica, or of an earlier state.
    pub fn merge(&mut self, other: &Self) {
        other.iter().for_each(|(producer, range)| self.insert(producer, range));
        other.runs().for_each(|(producer_id, range)| self.insert_run(producer_id, range));
    }

    pub(super) fn insert(&mut self, producer: ProducerIdAndEpoch, range: Range<Offset>) {
        self.starts.insert((producer, range.end), range.start);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ProducerIdAndEpoch, Range<Offset>)> {
        self.starts.iter().map(|((producer, end), start)| (*producer, *start..*end))
    }

    /// Adds a range for all epochs, and joins it with those that it overlaps.
    pub(super) fn insert_run(&mut self, producer_id: ProducerId, mut range: Range<Offset>) {
        while let Some((&(of, end), &start)) = self.runs.range((producer_id, range.start)..).next()
            && of == producer_id
            && start <= range.end
        {
            self.runs.remove(&(of, end));
            range = range.start.min(start)..range.end.max(end);
        }
        self.runs.insert((producer_id, range.end), range.start);
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = (ProducerId, Range<Offset>)> {
        self.runs.iter().map(|((producer_id, end), start)| (*producer_id, *start..*end))
    }
}
