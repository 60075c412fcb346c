//! The state of a partition's idempotent producers. It ensures that each batch is appended exactly once and in order.
//!
//! The state depends only on committed entries, so it is the same on every replica, even after a replay, a snapshot or
//! a truncation. Producers expire by the append times in the log, never by the local clock. To expire those
//! of an idle partition, or to keep within its broker's limit, the leader appends a [`Trim`].
//!
//! Source: KIP-98; Kafka's `ProducerStateManager`.

pub(crate) mod fence;
pub(crate) mod first_batches;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use tidelog_proto::batch::ProducerStamp;
use tidelog_proto::ids::{Offset, ProducerEpoch, ProducerId, RaftIndex, Sequence};

/// How many recent batches are remembered per producer. A producer may have at most this many in flight. Retrying an
/// older batch returns an error instead of the original offset.
pub const BATCHES_MAX: usize = 16;

/// How far back sequence numbers can be compared. They wrap around, so half of their range is treated as behind.
const OLD_MAX: u32 = Sequence::MAX.get() / 2;

/// Limits of the producer state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducersConfig {
    /// The maximum number of producers tracked per partition, at about 400 bytes each. At the limit, the least recently
    /// active producer is evicted.
    pub producers_max: usize,
    /// How long a producer may be inactive before it expires. Measured by the append times of the partition's entries.
    pub producer_id_expiration_ms: u64,
}

impl Default for ProducersConfig {
    fn default() -> Self {
        Self { producers_max: 10_000, producer_id_expiration_ms: 24 * 60 * 60 * 1000 }
    }
}

/// The idempotent producers of one partition, as of its last applied entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    config: ProducersConfig,
    by_id: HashMap<ProducerId, Producer>,
    /// The producers in `by_id`, keyed by the Raft index of their last batch, so the least recently active comes first.
    by_last_index: BTreeMap<RaftIndex, ProducerId>,
    /// The producers with an open transaction. They are never dropped, or a retry would be stored twice in it.
    in_transaction: BTreeSet<ProducerId>,
}

/// An entry that makes every replica drop the expired producers, and then the least recently active ones. It is stored
/// as the payload of a no-op: `"trim" | producers_kept u32`, little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trim {
    /// How many producers remain at most.
    pub(crate) producers_kept: u32,
}

impl Trim {
    const TAG: &[u8] = b"trim";

    pub(crate) fn encode(self) -> Vec<u8> {
        [Self::TAG, &self.producers_kept.to_le_bytes()].concat()
    }

    /// Returns `None` for the payload of any other no-op.
    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        Some(Self { producers_kept: u32::from_le_bytes(payload.strip_prefix(Self::TAG)?.try_into().ok()?) })
    }
}

/// The state of one producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer's current epoch. Batches of older epochs are rejected.
    pub epoch: ProducerEpoch,
    /// The Raft index of the producer's last batch.
    pub last_index: RaftIndex,
    /// The append time of the producer's last batch.
    pub last_append_time_ms: i64,
    /// The producer's latest batches in this epoch, oldest first. Holds 1 to [`BATCHES_MAX`] batches.
    pub batches: VecDeque<ProducedBatch>,
    /// How many sequence numbers right before `batches` are known to be stored. A producer may have begun at any
    /// sequence number, so a low one alone proves nothing.
    pub stored_before: u32,
}

/// A batch of an idempotent producer and its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducedBatch {
    /// The sequence number of its first record.
    pub base_sequence: Sequence,
    /// The number of offsets that the batch occupies, at least 1. It uses one sequence number per offset.
    pub offset_count: u32,
    /// The offset of its first record.
    pub base_offset: Offset,
}

/// What to do with a batch that passed the sequence check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The batch has the expected sequence number and may be appended.
    Next,
    /// The batch is a retry: answer with the offset of this earlier append.
    Repeat(ProducedBatch),
}

impl ProducedBatch {
    /// Returns the first sequence number after this batch.
    fn next_sequence(&self) -> Sequence {
        self.base_sequence.advanced_by(self.offset_count)
    }
}

impl Producer {
    /// Creates a producer without batches.
    pub(crate) fn new(epoch: ProducerEpoch) -> Self {
        let batches = VecDeque::new();
        Self { epoch, last_index: RaftIndex::new(0), last_append_time_ms: i64::MIN, batches, stored_before: 0 }
    }

    /// Checks the epoch and sequence number of a batch against this producer's earlier batches.
    pub(crate) fn check(&self, stamp: &ProducerStamp, offset_count: u32) -> Result<Verdict, SequenceError> {
        // Transaction markers have no sequence number, and producers never retry them.
        let Some(base_sequence) = stamp.base_sequence else { return Ok(Verdict::Next) };
        if stamp.epoch < self.epoch {
            return Err(SequenceError::Fenced { found: stamp.epoch, current: self.epoch });
        }
        if stamp.epoch > self.epoch {
            let expected = Sequence::new(0);
            let starts = base_sequence == expected;
            return if starts { Ok(Verdict::Next) } else { Err(SequenceError::Gap { expected, found: base_sequence }) };
        }
        let is_repeat =
            |batch: &&ProducedBatch| batch.base_sequence == base_sequence && batch.offset_count == offset_count;
        if let Some(batch) = self.batches.iter().find(is_repeat) {
            return Ok(Verdict::Repeat(*batch));
        }
        let Some(expected) = self.batches.back().map(ProducedBatch::next_sequence) else {
            return Ok(Verdict::Next);
        };
        if base_sequence == expected {
            return Ok(Verdict::Next);
        }
        let behind = self.batches.front().map_or(0, |oldest| distance(base_sequence, oldest.base_sequence));
        Err(if (offset_count..=self.stored_before).contains(&behind) {
            SequenceError::Old { expected, found: base_sequence }
        } else {
            SequenceError::Gap { expected, found: base_sequence }
        })
    }

    /// Records a batch. If its producer epoch differs from the current one, all earlier batches are forgotten.
    pub(crate) fn note(&mut self, epoch: ProducerEpoch, batch: ProducedBatch) {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.batches.clear();
            self.stored_before = 0;
        }
        if self.batches.len() == BATCHES_MAX
            && let Some(oldest) = self.batches.pop_front()
        {
            let is_adjacent = self.batches.front().is_some_and(|next| next.base_sequence == oldest.next_sequence());
            let stored = self.stored_before.saturating_add(oldest.offset_count).min(OLD_MAX);
            self.stored_before = if is_adjacent { stored } else { 0 };
        }
        self.batches.push_back(batch);
    }
}

/// Returns how far `later` is ahead of `earlier`, with wraparound.
fn distance(earlier: Sequence, later: Sequence) -> u32 {
    later.get().wrapping_sub(earlier.get()) & Sequence::MAX.get()
}

/// Checks whether `sequence` comes after `other`.
fn is_after(sequence: Sequence, other: Sequence) -> bool {
    (1..=OLD_MAX).contains(&distance(other, sequence))
}

impl Producers {
    /// Creates an empty state.
    #[must_use]
    pub fn new(config: ProducersConfig) -> Self {
        Self { config, by_id: HashMap::new(), by_last_index: BTreeMap::new(), in_transaction: BTreeSet::new() }
    }

    /// Returns the state of a producer; `None` if it is unknown or expired.
    #[must_use]
    pub fn get(&self, id: ProducerId) -> Option<&Producer> {
        self.by_id.get(&id)
    }

    /// Lists the producers, starting with the least recently active.
    pub fn iter(&self) -> impl Iterator<Item = (ProducerId, &Producer)> {
        self.by_last_index.values().filter_map(|id| self.by_id.get(id).map(|producer| (*id, producer)))
    }

    /// Checks a batch. An unknown producer may start with any sequence number, since its state may have expired.
    ///
    /// # Errors
    /// The epoch is fenced, an earlier batch is missing, or the batch is a retry too old to have a known offset.
    pub fn check(&self, stamp: &ProducerStamp, offset_count: u32) -> Result<Verdict, SequenceError> {
        self.by_id.get(&stamp.id).map_or(Ok(Verdict::Next), |producer| producer.check(stamp, offset_count))
    }

    /// Records a committed batch. Does not check the batch, because the leader did so before the append.
    ///
    /// `index` and `append_time_ms` must not be below those of earlier entries.
    pub fn apply(&mut self, stamp: &ProducerStamp, batch: ProducedBatch, index: RaftIndex, append_time_ms: i64) {
        self.forget_before(append_time_ms);
        let producer =
            self.by_id.entry(stamp.id).or_insert_with(|| Producer { last_index: index, ..Producer::new(stamp.epoch) });
        self.by_last_index.remove(&producer.last_index);
        producer.note(stamp.epoch, batch);
        producer.last_index = index;
        producer.last_append_time_ms = append_time_ms;
        self.by_last_index.insert(index, stamp.id);
        if self.by_id.len() > self.config.producers_max {
            self.forget_first();
        }
    }

    /// Applies a committed [`Trim`], and releases the memory of the dropped producers.
    pub(crate) fn trim(&mut self, trim: Trim, append_time_ms: i64) {
        self.forget_before(append_time_ms);
        while self.by_id.len() > trim.producers_kept as usize && self.forget_first() {}
        self.by_id.shrink_to(2 * self.by_id.len());
    }

    pub(crate) fn set_in_transaction(&mut self, id: ProducerId, is_open: bool) {
        if is_open {
            self.in_transaction.insert(id);
        } else {
            self.in_transaction.remove(&id);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.by_id.len()
    }

    /// Returns whether a producer has been expired for a twentieth of the expiration time at `now_ms`. The margin lets
    /// one [`Trim`] expire many producers, and spares it on a partition whose batches expire them.
    pub(crate) fn has_long_expired(&self, now_ms: i64) -> bool {
        let expiration_ms = self.config.producer_id_expiration_ms;
        self.first_to_forget().is_some_and(|(_, first)| {
            let age_ms = u64::try_from(now_ms.saturating_sub(first.last_append_time_ms));
            age_ms.is_ok_and(|age_ms| age_ms >= expiration_ms.saturating_add(expiration_ms / 20))
        })
    }

    /// Adds a producer from a snapshot. Must be called in the order of [`Producers::iter`].
    pub fn restore(&mut self, id: ProducerId, producer: Producer) {
        self.by_last_index.insert(producer.last_index, id);
        self.by_id.insert(id, producer);
    }

    /// Removes the producers that have expired by `now_ms`. That time comes from a log entry, not from the local clock.
    fn forget_before(&mut self, now_ms: i64) {
        let expiration_ms = self.config.producer_id_expiration_ms;
        let expires = |producer: &Producer| {
            let age_ms = now_ms.saturating_sub(producer.last_append_time_ms);
            u64::try_from(age_ms).is_ok_and(|age_ms| age_ms >= expiration_ms)
        };
        while self.first_to_forget().is_some_and(|(_, first)| expires(first)) {
            self.forget_first();
        }
    }

    fn first_to_forget(&self) -> Option<(ProducerId, &Producer)> {
        self.iter().find(|(id, _)| !self.in_transaction.contains(id))
    }

    /// Returns whether there was a producer that may be dropped.
    fn forget_first(&mut self) -> bool {
        let Some((id, index)) = self.first_to_forget().map(|(id, first)| (id, first.last_index)) else { return false };
        self.by_last_index.remove(&index);
        self.by_id.remove(&id).is_some()
    }
}

/// The sequence number or the epoch of a batch is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SequenceError {
    /// A newer producer epoch has fenced this one.
    #[error("producer epoch {found} is fenced by epoch {current}")]
    Fenced {
        /// The epoch of the batch.
        found: ProducerEpoch,
        /// The newest epoch of the producer.
        current: ProducerEpoch,
    },
    /// The batch is neither the next one, nor known to be stored.
    #[error("sequence number {found} is out of order, expected {expected}")]
    Gap {
        /// The next sequence number.
        expected: Sequence,
        /// The sequence number of the batch.
        found: Sequence,
    },
    /// The partition has stored all sequence numbers of the batch, but no longer knows its offset.
    #[error("sequence number {found} was appended long before the expected {expected}")]
    Old {
        /// The next sequence number.
        expected: Sequence,
        /// The sequence number of the batch.
        found: Sequence,
    },
}
