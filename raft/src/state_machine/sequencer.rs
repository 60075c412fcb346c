//! Decides whether a batch of an idempotent producer may be proposed, based on committed batches and those in flight.

use std::collections::{HashMap, VecDeque};

use tidelog_proto::batch::{ProducerStamp, RecordBatch};
use tidelog_proto::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, RaftIndex, Sequence};
use tokio::sync::oneshot;

use crate::producers::first_batches::FirstBatches;
use crate::producers::{ProducedBatch, Producer, Producers, SequenceError, Trim, Verdict};
use crate::replicated_log::{AppendedBatch, ProduceError};

/// Receives the outcome of a batch.
pub(crate) type Waiter = oneshot::Sender<Result<AppendedBatch, ProduceError>>;

/// Checks the sequence numbers of a partition's producers, taking their batches in flight into account.
///
/// A new batch is checked against `expected`, the state that its producer will have once all batches in flight are
/// committed. If Raft rejects one of them, `expected` is wrong, and a batch could be appended twice. The sequencer
/// therefore rejects all idempotent batches from then on, until no batch is in flight.
#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    committed: Producers,
    in_flight: HashMap<ProducerId, InFlight>,
    /// Set when a batch is rejected while others are in flight. New idempotent batches are refused until none is in
    /// flight.
    is_draining: bool,
    first_batches: FirstBatches,
}

#[derive(Debug)]
struct InFlight {
    expected: Producer,
    /// The producer's batches in flight, oldest first. They complete in this order, except that a batch may be rejected
    /// before earlier ones complete.
    batches: VecDeque<InFlightBatch>,
}

#[derive(Debug)]
struct InFlightBatch {
    epoch: ProducerEpoch,
    base_sequence: Sequence,
    /// The callers that retried this batch while it was in flight. They get the same outcome as the original.
    retries: Vec<Waiter>,
}

/// The producer and the sequence numbers of an idempotent batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchSequence {
    pub(crate) stamp: ProducerStamp,
    pub(crate) base_sequence: Sequence,
    pub(crate) offset_count: u32,
}

/// What the caller must do with a batch after the sequence check.
#[derive(Debug)]
pub(crate) enum Decision {
    /// Propose the batch, and report the outcome to [`Sequencer::answered`].
    Propose(Waiter),
    /// Do nothing. The batch is a retry of one that is still in flight, and its waiter will get the original's outcome.
    Wait,
    /// The batch is a retry of a committed one. Return the offset of the original.
    Duplicate(ProducedBatch),
    /// Reject the batch with this error.
    Refuse(ProduceError),
}

impl BatchSequence {
    /// Reads the batch header; `None` if the producer is not idempotent.
    pub(crate) fn of(batch: &RecordBatch) -> Option<Self> {
        let header = batch.header();
        let stamp = header.producer()?;
        let base_sequence = stamp.base_sequence?;
        Some(Self { stamp, base_sequence, offset_count: header.last_offset_delta() + 1 })
    }
}

impl InFlightBatch {
    fn is(&self, batch: BatchSequence) -> bool {
        self.epoch == batch.stamp.epoch && self.base_sequence == batch.base_sequence
    }
}

impl Sequencer {
    pub(crate) fn new(committed: Producers) -> Self {
        Self { committed, ..Self::default() }
    }

    /// Returns the producers as of the last applied entry.
    pub(crate) fn committed(&self) -> &Producers {
        &self.committed
    }

    /// Checks the sequence number of a batch, assuming that all batches in flight will be committed before it.
    pub(crate) fn check(&mut self, batch: BatchSequence, waiter: Waiter) -> Decision {
        if self.is_draining {
            return Decision::Refuse(ProduceError::Behind);
        }

        let BatchSequence { stamp, base_sequence, offset_count } = batch;
        if !self.knows(stamp.id) && !self.first_batches.admit(stamp, base_sequence) {
            return Decision::Refuse(ProduceError::Behind);
        }

        let verdict = match self.in_flight.get(&stamp.id) {
            Some(in_flight) => in_flight.expected.check(&stamp, offset_count),
            None => self.committed.check(&stamp, offset_count),
        };
        match verdict {
            // `expected` includes the batches in flight, so only the committed state can say that one is stored.
            Ok(Verdict::Repeat(_)) | Err(SequenceError::Old { .. }) => {
                let retried = self
                    .in_flight
                    .get_mut(&stamp.id)
                    .and_then(|in_flight| in_flight.batches.iter_mut().find(|pending| pending.is(batch)));
                match retried {
                    Some(pending) => {
                        pending.retries.push(waiter);
                        Decision::Wait
                    }
                    // The retried batch is not in flight, so look up its offset among the committed batches.
                    None => match self.committed.check(&stamp, offset_count) {
                        Ok(Verdict::Repeat(known)) => Decision::Duplicate(known),
                        Err(error @ SequenceError::Old { .. }) => Decision::Refuse(ProduceError::Sequence(error)),
                        _ => Decision::Refuse(ProduceError::Behind),
                    },
                }
            }
            Err(error) => Decision::Refuse(ProduceError::Sequence(error)),
            Ok(Verdict::Next) => {
                let committed = self.committed.get(stamp.id);
                let in_flight = self.in_flight.entry(stamp.id).or_insert_with(|| InFlight {
                    expected: committed.cloned().unwrap_or_else(|| Producer::new(stamp.epoch)),
                    batches: VecDeque::new(),
                });
                // `Offset::ZERO` is a placeholder: the offset is not assigned yet, and sequence checks do not need it.
                in_flight
                    .expected
                    .note(stamp.epoch, ProducedBatch { base_sequence, offset_count, base_offset: Offset::ZERO });
                in_flight.batches.push_back(InFlightBatch { epoch: stamp.epoch, base_sequence, retries: Vec::new() });
                Decision::Propose(waiter)
            }
        }
    }

    /// Rejects the first attempt of an unknown producer to start above sequence 0, because the batch may have overtaken
    /// earlier ones. The producer then retries, starting with its oldest batch.
    pub(crate) fn check_oldest(&mut self, batch: BatchSequence, leader_epoch: LeaderEpoch) -> Result<(), ProduceError> {
        let BatchSequence { stamp, base_sequence, .. } = batch;
        if !self.knows(stamp.id) && self.first_batches.ask_for_retry(stamp, base_sequence, leader_epoch) {
            return Err(ProduceError::UnknownProducer);
        }
        Ok(())
    }

    /// Records a committed batch. Call it before [`Sequencer::answered`], so that a retry always finds the batch either
    /// in flight or committed.
    pub(crate) fn apply(&mut self, stamp: &ProducerStamp, batch: ProducedBatch, index: RaftIndex, append_time_ms: i64) {
        self.committed.apply(stamp, batch, index, append_time_ms);
        self.first_batches.forget(stamp.id);
    }

    /// Keeps the state of a producer while its transaction is open.
    pub(crate) fn set_in_transaction(&mut self, id: ProducerId, is_open: bool) {
        self.committed.set_in_transaction(id, is_open);
    }

    /// Checks whether a producer has a batch that is committed or in flight.
    pub(crate) fn knows(&self, id: ProducerId) -> bool {
        self.committed.get(id).is_some() || self.in_flight.contains_key(&id)
    }

    /// Applies a committed [`Trim`].
    pub(crate) fn trim(&mut self, trim: Trim, append_time_ms: i64) {
        self.committed.trim(trim, append_time_ms);
    }

    /// Refuses new idempotent batches until those in flight are answered. Call it when the fence has invalidated the
    /// batches in flight, because a new batch would be checked as if they were going to be stored.
    pub(crate) fn drain(&mut self) {
        self.is_draining = !self.in_flight.is_empty();
    }

    /// Records the outcome of a proposed batch. Returns the callers that retried it, which must get the same outcome.
    pub(crate) fn answered(&mut self, batch: BatchSequence, is_committed: bool) -> Vec<Waiter> {
        let id = batch.stamp.id;
        if !is_committed && self.committed.get(id).is_none() {
            self.first_batches.note_rejected(batch.stamp, batch.base_sequence);
        }

        let Some(in_flight) = self.in_flight.get_mut(&id) else { return Vec::new() };
        let index = in_flight.batches.iter().position(|pending| pending.is(batch));
        let retries = index.and_then(|index| in_flight.batches.remove(index)).map(|pending| pending.retries);
        if in_flight.batches.is_empty() {
            self.in_flight.remove(&id);
        }

        self.is_draining = (self.is_draining || !is_committed) && !self.in_flight.is_empty();
        retries.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(base_sequence: u32) -> BatchSequence {
        let base_sequence = Sequence::new(base_sequence);
        let (id, epoch) = (ProducerId::new(1), ProducerEpoch::new(0));
        BatchSequence {
            stamp: ProducerStamp { id, epoch, base_sequence: Some(base_sequence) },
            base_sequence,
            offset_count: 1,
        }
    }

    fn is_taken(sequencer: &mut Sequencer, base_sequence: u32) -> bool {
        matches!(sequencer.check(batch(base_sequence), oneshot::channel().0), Decision::Propose(_))
    }

    #[test]
    fn retry_gets_its_offset_while_later_batches_are_in_flight() {
        let mut sequencer = Sequencer::default();
        assert!(is_taken(&mut sequencer, 0) && is_taken(&mut sequencer, 1));
        let stored = ProducedBatch { base_sequence: Sequence::new(0), offset_count: 1, base_offset: Offset::new(7) };
        sequencer.apply(&batch(0).stamp, stored, RaftIndex::new(9), 0);
        sequencer.answered(batch(0), true);
        let repeated = sequencer.check(batch(0), oneshot::channel().0);
        assert!(matches!(repeated, Decision::Duplicate(known) if known == stored), "{repeated:?}");
    }

    #[test]
    fn no_batch_follows_those_that_the_fence_has_invalidated() {
        let mut sequencer = Sequencer::default();
        sequencer.drain();
        assert!(is_taken(&mut sequencer, 0), "nothing was in flight");
        sequencer.drain();
        assert!(!is_taken(&mut sequencer, 1));
        sequencer.answered(batch(0), false);
        assert!(is_taken(&mut sequencer, 0));
    }

    #[test]
    fn batch_in_flight_never_counts_as_stored() {
        let mut sequencer = Sequencer::default();
        assert!((0..40).all(|sequence| is_taken(&mut sequencer, sequence)));
        let repeated = sequencer.check(batch(0), oneshot::channel().0);
        assert!(matches!(repeated, Decision::Wait), "{repeated:?}");
    }

    #[test]
    fn retry_does_not_get_the_outcome_of_an_earlier_epoch() {
        let mut sequencer = Sequencer::default();
        let mut later = batch(0);
        later.stamp.epoch = ProducerEpoch::new(1);
        for batch in [batch(0), later, later] {
            sequencer.check(batch, oneshot::channel().0);
        }
        assert_eq!(sequencer.answered(batch(0), true).len(), 0);
        assert_eq!(sequencer.answered(later, false).len(), 1);
    }

    #[test]
    fn oldest_rejected_batch_must_come_first_whatever_the_order_of_rejections() {
        let mut sequencer = Sequencer::default();
        assert!(is_taken(&mut sequencer, 0) && is_taken(&mut sequencer, 1));
        sequencer.answered(batch(1), false);
        sequencer.answered(batch(0), false);
        assert!(!is_taken(&mut sequencer, 1));
        assert!(is_taken(&mut sequencer, 0));
    }

    #[test]
    fn rejection_ends_when_another_leader_stores_the_batch() {
        let mut sequencer = Sequencer::default();
        assert!(is_taken(&mut sequencer, 0));
        sequencer.answered(batch(0), false);
        let stored = ProducedBatch { base_sequence: Sequence::new(0), offset_count: 1, base_offset: Offset::ZERO };
        sequencer.apply(&batch(0).stamp, stored, RaftIndex::new(9), 0);
        sequencer.trim(Trim { producers_kept: 0 }, 0);
        assert!(is_taken(&mut sequencer, 1));
    }

    #[test]
    fn batch_after_a_rejected_first_one_does_not_count_as_the_first() {
        let mut sequencer = Sequencer::default();
        assert!(is_taken(&mut sequencer, 0));
        sequencer.answered(batch(0), false);
        assert!(!is_taken(&mut sequencer, 1));
        assert!(is_taken(&mut sequencer, 0));
        assert!(is_taken(&mut sequencer, 1));
    }
}
