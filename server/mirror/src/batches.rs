//! Turns a fetch into the batches of the copy.
//!
//! Only committed records are copied. Every other offset becomes part of a *gap*, a batch without records, because a
//! Raft log must be dense.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use bytes::Bytes;
use tidelog_broker::limits::BATCH_BYTES_CEILING;
use tidelog_kafka::codec::fetch::PartitionData;
use tidelog_proto::batch::{self, BatchError, DecodeLimits, RecordBatch, Retained, retain_records};
use tidelog_proto::ids::{LeaderEpoch, Offset};

/// Has no limit for the compression ratio, because the source may have accepted batches that exceed Tidelog's.
pub(crate) const DECODE_LIMITS: DecodeLimits = DecodeLimits { ratio_max: u32::MAX, ..DecodeLimits::DEFAULT };

/// The longest run of offsets without records. It is bounded because the copy needs a segment for every 2^32 of them.
const GAP_MAX: u64 = 1 << 42;

/// The committed records in the response to a fetch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Committed {
    /// The batches with committed records, without their producers.
    pub(crate) batches: Vec<RecordBatch>,
    /// The offset at which the next fetch starts. It also lies beyond aborted batches and transaction markers.
    pub(crate) next_offset: Offset,
    /// Whether the response skips offsets, so that compaction may have removed records.
    pub(crate) has_holes: bool,
    /// The highest leader epoch of the source's batches.
    pub(crate) leader_epoch: u32,
}

/// A batch of the source that the copy cannot take.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Uncopyable {
    #[error("the source's batch at offset {0} has format {1}, but a mirror needs format 2 of Kafka 0.11")]
    OldFormat(Offset, u8),
    #[error("the source's batch at offset {0} has {1} bytes, more than the {max} that Tidelog takes", max = BATCH_BYTES_CEILING)]
    TooLarge(Offset, usize),
    #[error("the source's batch at offset {0} is damaged: {1}")]
    Damaged(Offset, BatchError),
    #[error("the source has diverged: its batch at offset {0} overlaps the end of the copy")]
    Overlap(Offset),
    #[error("the source has no record in the more than 2^42 offsets before {0}, which Tidelog cannot store")]
    LongGap(Offset),
}

impl Committed {
    /// Reads a response to a fetch at `position`. Stops before a batch that cannot be copied, and fails if that is the
    /// first one.
    pub(crate) fn read(response: &PartitionData, position: Offset) -> Result<Self, Uncopyable> {
        let mut found = Self { batches: Vec::new(), next_offset: position, has_holes: false, leader_epoch: 0 };
        match found.add_all(response) {
            Err(error) if found.next_offset == position => Err(error),
            _ => Ok(found),
        }
    }

    /// Adds the committed batches. As in Kafka's consumer, a producer's batches count as aborted from the first offset
    /// that the response lists for it up to its abort marker.
    fn add_all(&mut self, response: &PartitionData) -> Result<(), Uncopyable> {
        let mut aborted: Vec<_> = response.aborted_transactions.iter().flatten().collect();
        aborted.sort_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
        let mut aborting = BTreeSet::new();
        let mut rest = response.records.0.first().cloned().unwrap_or_default();

        while let Some(batch) = take_batch(&mut rest, self.next_offset)? {
            let header = batch.header();
            let base_offset = header.base_offset();
            let next_offset = header.next_offset();
            let damaged = |error| Uncopyable::Damaged(base_offset, error);

            while let Some(begun) = aborted.pop_if(|it| it.first_offset <= header.last_offset().get().cast_signed()) {
                aborting.insert(begun.producer_id.cast_unsigned());
            }
            let producer = header.producer().map(|producer| producer.id.get());
            if header.is_control() && is_abort_marker(&batch).map_err(damaged)? {
                aborting.retain(|id| Some(*id) != producer);
            }
            if next_offset <= self.next_offset {
                continue;
            }

            self.leader_epoch = self.leader_epoch.max(header.leader_epoch().map_or(0, LeaderEpoch::get));
            self.has_holes |= base_offset > self.next_offset || header.record_count() <= header.last_offset_delta();
            let is_aborted = header.is_transactional() && producer.is_some_and(|id| aborting.contains(&id));
            if !header.is_control() && !is_aborted && header.record_count() > 0 {
                if batch.bytes().len() > BATCH_BYTES_CEILING as usize {
                    return Err(Uncopyable::TooLarge(base_offset, batch.bytes().len()));
                }
                self.batches
                    .extend(batch.detached().and_then(|it| from_offset(it, self.next_offset)).map_err(damaged)?);
            }
            self.next_offset = next_offset;
        }
        Ok(())
    }

    /// Returns the batches and gaps that continue a log which ends at `end`. A gap follows the last batch too, because
    /// groups commit offsets beyond the marker of a transaction.
    pub(crate) fn dense(self, mut end: Offset) -> Result<Vec<RecordBatch>, Uncopyable> {
        let mut dense = Vec::with_capacity(self.batches.len());
        for batch in self.batches {
            fill(&mut dense, end, batch.header().base_offset())?;
            end = batch.header().next_offset();
            dense.push(batch);
        }
        fill(&mut dense, end, self.next_offset)?;
        Ok(dense)
    }
}

/// Appends gaps for the offsets `from..to`.
fn fill(dense: &mut Vec<RecordBatch>, mut from: Offset, to: Offset) -> Result<(), Uncopyable> {
    if to.get().checked_sub(from.get()).ok_or(Uncopyable::Overlap(to))? > GAP_MAX {
        return Err(Uncopyable::LongGap(to));
    }
    while from < to {
        let gap = batch::gap(from..to).ok_or(Uncopyable::LongGap(to))?;
        from = gap.header().next_offset();
        dense.push(gap);
    }
    Ok(())
}

/// Splits off the next batch, and verifies its checksum; `None` if the response ends within it.
fn take_batch(rest: &mut Bytes, position: Offset) -> Result<Option<RecordBatch>, Uncopyable> {
    // Every format begins with `offset u64 | length u32 | 4 bytes | format u8`.
    let Some(&[.., a, b, c, d, _, _, _, _, format]) = rest.first_chunk::<17>() else { return Ok(None) };
    let length = (u32::from_be_bytes([a, b, c, d]) as usize).saturating_add(12);
    if length > rest.len() {
        return Ok(None);
    }
    if format < 2 {
        return Err(Uncopyable::OldFormat(position, format));
    }
    let batch = RecordBatch::parse(rest.split_to(length)).and_then(RecordBatch::verified);
    batch.map(Some).map_err(|error| Uncopyable::Damaged(position, error))
}

fn is_abort_marker(batch: &RecordBatch) -> Result<bool, BatchError> {
    let marker = batch.records(DECODE_LIMITS)?.next().transpose()?;
    // The key is `version u16 | type u16`.
    Ok(marker.and_then(|marker| marker.key).is_some_and(|key| key.get(2..4) == Some(&[0, 0])))
}

/// Drops the records below `first`. A log can start within a batch.
fn from_offset(batch: RecordBatch, first: Offset) -> Result<Option<RecordBatch>, BatchError> {
    if batch.header().base_offset() >= first {
        return Ok(Some(batch));
    }
    Ok(match retain_records(&batch, DECODE_LIMITS, |record| record.offset >= first)? {
        Retained::All => Some(batch),
        Retained::Some(rest) => Some(rest),
        Retained::None => None,
    })
}
