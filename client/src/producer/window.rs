//! The send window of a partition: tracks its batches from the first try to the ack, assigns their sequences, and
//! retries them in order. Does no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use tidelog_proto::batch::ProducerStamp;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, PartitionId, ProducerEpoch, ProducerId, Sequence, TopicId, TopicName};

use super::batch::{Appended, Batch, BatchNumber, Completion};
use crate::connection::backoff::{Backoff, Moment};
use crate::connection::broker_streams::StreamId;
use crate::{BrokerError, CallError, ProduceError};

/// How a partition restarts its sequence numbers after a failure. The reset waits until no batch is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reset {
    No,
    /// Continue with sequence 0 of the next producer epoch, because a batch is missing from the log and has left a gap
    /// in the sequences.
    Epoch,
    /// Continue with another producer id.
    ProducerId,
}

/// The window of one partition.
///
/// Invariant: a batch is never sent ahead of an earlier batch that still has to be sent. Normally the batches in
/// `in_flight` are older than those in `to_send`. A failure breaks that order, because the failed batch returns to
/// `to_send` while later ones are still in flight. The window then sets `is_draining`, and sends nothing until
/// `in_flight` is empty.
#[derive(Debug)]
pub(super) struct Window<T> {
    pub(super) topic: TopicName,
    /// Set if the batches must not reach a later topic with the same name.
    pub(super) topic_id: Option<TopicId>,
    pub(super) partition: PartitionId,
    is_idempotent: bool,
    /// Whether the batches belong to a transaction. The producer epoch identifies that transaction, so the window never
    /// raises the epoch. After a failure, the transaction is aborted and the window is discarded.
    is_transactional: bool,
    waits_for_room: bool,
    /// The producer id, epoch and sequence of the next batch. `None` without idempotence, or before they are assigned.
    next_stamp: Option<(ProducerId, ProducerEpoch, Sequence)>,
    /// Whether the broker has acknowledged a batch with the current producer id and epoch. Until it has, only one batch
    /// may be in flight, because a broker accepts any sequence from an unknown producer. With two in flight, it could
    /// refuse the first batch and append the second one out of order.
    is_known: bool,
    to_send: VecDeque<Batch<T>>,
    in_flight: VecDeque<Batch<T>>,
    /// The stream on which the in-flight batches were sent, if there are any.
    pub(super) stream: Option<StreamId>,
    /// The broker that got the last batch.
    pub(super) broker: Option<BrokerId>,
    is_draining: bool,
    reset: Reset,
    failures: u32,
    /// Whether a full disk has refused a batch since the timeouts were last restarted.
    has_met_full_disk: bool,
    /// The end of the retry backoff. Until then, the partition sends neither retries nor new batches.
    pub(super) retry_at: Duration,
    last_failure: Option<ProduceError>,
    /// The producer id that this partition can no longer use, if any.
    pub(super) retired: Option<ProducerId>,
}

impl<T: Default> Window<T> {
    pub(super) const fn new(
        topic: TopicName,
        partition: PartitionId,
        is_idempotent: bool,
        is_transactional: bool,
        waits_for_room: bool,
    ) -> Self {
        Self {
            topic,
            topic_id: None,
            partition,
            is_idempotent,
            is_transactional,
            waits_for_room,
            next_stamp: None,
            is_known: false,
            to_send: VecDeque::new(),
            in_flight: VecDeque::new(),
            stream: None,
            broker: None,
            is_draining: false,
            reset: Reset::No,
            failures: 0,
            has_met_full_disk: false,
            retry_at: Duration::ZERO,
            last_failure: None,
            retired: None,
        }
    }

    /// Checks that the window is empty: no batch is in flight or waiting to be sent.
    pub(super) fn is_idle(&self) -> bool {
        self.to_send.is_empty() && self.in_flight.is_empty()
    }

    /// Checks whether a batch of this partition may be sent now.
    pub(super) fn may_send(&self, now: Duration, in_flight_max: usize) -> bool {
        self.room(now, in_flight_max) > 0
    }

    /// Returns how many batches of this partition may be sent now.
    pub(super) fn room(&self, now: Duration, in_flight_max: usize) -> usize {
        if self.is_draining || self.reset != Reset::No || self.retry_at > now {
            return 0;
        }
        let in_flight_max = if self.is_idempotent && !self.is_known { 1 } else { in_flight_max };
        in_flight_max.saturating_sub(self.in_flight.len())
    }

    /// Checks whether the partition needs a producer id before it can send.
    pub(super) fn needs_producer_id(&self) -> bool {
        self.is_idempotent && self.next_stamp.is_none()
    }

    /// Switches to this producer id and epoch, and restarts the sequence at 0.
    pub(super) fn start_epoch(&mut self, id: ProducerId, epoch: ProducerEpoch) {
        self.next_stamp = Some((id, epoch, Sequence::new(0)));
        self.is_known = false;
    }

    pub(super) fn has_to_send(&self) -> bool {
        !self.to_send.is_empty()
    }

    pub(super) fn next_bytes(&self) -> Option<usize> {
        self.to_send.front().map(|batch| batch.records.bytes().len())
    }

    /// Returns the number of the oldest batch.
    pub(super) fn oldest(&self) -> Option<BatchNumber> {
        let firsts = [self.in_flight.front(), self.to_send.front()];
        firsts.into_iter().flatten().map(|batch| batch.number).min()
    }

    /// Returns the creation time of the oldest batch whose deliveries have not timed out.
    pub(super) fn oldest_created_at(&self) -> Option<Duration> {
        let batches = self.in_flight.iter().chain(&self.to_send);
        batches.filter(|batch| !batch.is_abandoned).map(|batch| batch.created_at).min()
    }

    /// Returns the time at which the oldest batch in flight was sent.
    pub(super) fn oldest_sent_at(&self) -> Option<Duration> {
        self.in_flight.front().map(|batch| batch.sent_at)
    }

    /// Adds a new batch after all others.
    pub(super) fn push(&mut self, batch: Batch<T>) {
        self.to_send.push_back(batch);
    }

    /// Assigns a sequence to the next batch and marks it as in flight.
    ///
    /// The caller must ensure that `may_send` is true and that all batches in flight are on `stream`.
    pub(super) fn send(&mut self, now: Duration, stream: StreamId, correlation: u64) -> Option<&Batch<T>> {
        let mut batch = self.to_send.pop_front()?;
        if batch.stamp.is_none()
            && let Some((id, epoch, sequence)) = self.next_stamp
        {
            let stamp = ProducerStamp { id, epoch, base_sequence: Some(sequence) };
            let count = batch.records.header().last_offset_delta() + 1;
            batch.records = batch.records.with_producer(stamp).expect("ids and epochs are checked on receipt");
            batch.stamp = Some(stamp);
            self.next_stamp = Some((id, epoch, sequence.advanced_by(count)));
        }

        debug_assert!(self.in_flight.is_empty() || self.stream == Some(stream), "one stream at a time");
        batch.sent_at = now;
        batch.correlation = correlation;
        self.stream = Some(stream);
        self.in_flight.push_back(batch);
        self.in_flight.back()
    }

    /// Completes the batch that was just sent with `Acks::None`, as no ack will arrive.
    pub(super) fn complete_unacked(&mut self) -> Option<Completion<T>> {
        let batch = self.in_flight.pop_back()?;
        self.stream = None;
        Some(batch.finished(Ok(Appended::default())))
    }

    /// Handles an ack.
    pub(super) fn acked(
        &mut self,
        correlation: u64,
        result: Result<Appended, BrokerError>,
        moment: Moment,
        backoff: Backoff,
    ) -> Vec<Completion<T>> {
        let index = self.in_flight.iter().position(|batch| batch.correlation == correlation);
        let Some(batch) = index.and_then(|index| self.in_flight.remove(index)) else { return Vec::new() };
        let mut done = Vec::new();
        match result {
            Ok(appended) => {
                self.failures = 0;
                self.last_failure = None;
                self.is_known = true;
                done.push(batch.finished(Ok(appended)));
            }
            Err(error) => done.extend(self.refused(batch, error, moment, backoff)),
        }
        done.extend(self.settle());
        done
    }

    /// Completes or retries a refused batch.
    fn refused(
        &mut self,
        mut batch: Batch<T>,
        error: BrokerError,
        moment: Moment,
        backoff: Backoff,
    ) -> Option<Completion<T>> {
        let is_oldest = self.to_send.front().is_none_or(|waiting| batch.number < waiting.number);
        let retry_after = error.requested_delay(self.failures + 1);
        let topic = self.topic.clone();
        let partition = self.partition;
        let may_be_stored = batch.may_be_stored;
        let failure = ProduceError::Refused { topic, partition, error: error.clone(), may_be_stored };
        let is_full = matches!(error.code, Some(ErrorCode::QueueStateFull | ErrorCode::DiskFull));
        self.has_met_full_disk |= error.code == Some(ErrorCode::DiskFull);

        match error.code {
            // Both codes mean that this try has not stored the batch. A true duplicate is acknowledged with its offset,
            // because a broker remembers as many batches as a window has in flight.
            Some(ErrorCode::OutOfOrderSequence | ErrorCode::DuplicateSequence) if self.is_idempotent => {
                // The broker lacks an earlier batch. That is expected if an earlier batch has just failed. But if this
                // is the oldest unacknowledged batch, the broker has lost acknowledged records, and a new epoch is
                // needed. `may_be_stored` stays as it is, because an earlier try may still be in flight.
                if is_oldest && self.is_transactional {
                    return Some(batch.finished(Err(failure)));
                } else if is_oldest {
                    self.reset = self.reset.max(Reset::Epoch);
                }
            }
            _ if error.is_retriable() && (self.waits_for_room || !is_full) => {
                batch.may_be_stored |= error.leaves_open();
            }
            code => {
                if self.is_idempotent {
                    let is_fenced = code == Some(ErrorCode::InvalidProducerEpoch);
                    self.reset = self.reset.max(if is_fenced { Reset::ProducerId } else { Reset::Epoch });
                }
                return Some(batch.finished(Err(failure)));
            }
        }

        // Keep only the first error of a series, because the later batches in flight fail as a consequence of it.
        if !self.is_draining {
            self.last_failure = Some(failure);
        }
        self.retry_later(batch, moment, backoff, retry_after)
    }

    /// Puts a batch back into `to_send`. It is sent again once no batch is in flight.
    fn retry_later(
        &mut self,
        batch: Batch<T>,
        moment: Moment,
        backoff: Backoff,
        retry_after: Option<Duration>,
    ) -> Option<Completion<T>> {
        if !self.is_draining {
            self.is_draining = true;
            self.failures = self.failures.saturating_add(1);
            self.retry_at = backoff.next_try(retry_after, self.failures, moment);
        }

        // The deliveries of an abandoned batch have timed out already. It is not retried, and its result reaches no
        // caller.
        if batch.is_abandoned {
            self.skip_sequence();
            return Some(batch.finished(Ok(Appended::default())));
        }
        let index = self.to_send.partition_point(|waiting| waiting.number < batch.number);
        self.to_send.insert(index, batch);
        None
    }

    /// Schedules a new producer epoch. This is needed after a batch with an assigned sequence is given up, because that
    /// leaves a gap in the sequences.
    fn skip_sequence(&mut self) {
        if self.is_idempotent {
            self.reset = self.reset.max(Reset::Epoch);
        }
    }

    /// Handles the loss of the stream: the outcome of all batches in flight is unknown.
    pub(super) fn stream_lost(&mut self, error: &CallError, moment: Moment, backoff: Backoff) -> Vec<Completion<T>> {
        let topic = self.topic.clone();
        let partition = self.partition;
        self.last_failure = Some(ProduceError::Call { topic, partition, error: error.clone() });
        let mut done = Vec::new();
        for mut batch in std::mem::take(&mut self.in_flight) {
            batch.may_be_stored = true;
            done.extend(self.retry_later(batch, moment, backoff, None));
        }
        done.extend(self.settle());
        done
    }

    /// Restarts the delivery timeout of all batches at `now`, if a full disk has refused one since the last call.
    /// Returns whether it did.
    pub(super) fn restart_timeouts_after_full_disk(&mut self, now: Duration) -> bool {
        if self.has_met_full_disk {
            self.to_send.iter_mut().chain(&mut self.in_flight).for_each(|batch| batch.created_at = now);
        }
        std::mem::take(&mut self.has_met_full_disk)
    }

    /// Fails the deliveries of batches that were created at or before `deadline`.
    pub(super) fn expire(&mut self, deadline: Duration, after: Duration) -> Vec<Completion<T>> {
        let mut done = Vec::new();
        while let Some(batch) = self.to_send.pop_front_if(|batch| batch.created_at <= deadline) {
            if batch.stamp.is_some() {
                self.skip_sequence();
            }
            let error = self.timed_out(after, batch.may_be_stored);
            done.push(batch.finished(Err(error)));
        }

        // A batch in flight stays in the window until it is answered, because later batches depend on its outcome. Only
        // its deliveries fail now.
        let error = self.timed_out(after, true);
        for batch in &mut self.in_flight {
            if batch.created_at <= deadline && !batch.is_abandoned {
                batch.is_abandoned = true;
                let tokens = std::mem::take(&mut batch.tokens);
                let buffered_bytes = batch.buffered_bytes;
                batch.buffered_bytes = 0;
                done.push(Completion { tokens, buffered_bytes, result: Err(error.clone()) });
            }
        }
        done.extend(self.settle());
        done
    }

    /// Fails all batches, whether they are in flight or not.
    pub(super) fn discard(self, error: impl Fn(TopicName, PartitionId) -> ProduceError) -> Vec<Completion<T>> {
        let failed = |batch: Batch<T>| batch.finished(Err(error(self.topic.clone(), self.partition)));
        self.in_flight.into_iter().chain(self.to_send).map(failed).collect()
    }

    /// Describes why the partition's batches wait.
    pub(super) fn obstacle(&self) -> String {
        let silent = || format!("waiting for the leader of {}/{}", self.topic, self.partition);
        self.last_failure.as_ref().map_or_else(silent, ToString::to_string)
    }

    fn timed_out(&self, after: Duration, may_be_stored: bool) -> ProduceError {
        let cause = self.last_failure.clone().map(Box::new);
        ProduceError::TimedOut { topic: self.topic.clone(), partition: self.partition, after, may_be_stored, cause }
    }

    /// Applies a pending reset as soon as no batch is in flight.
    fn settle(&mut self) -> Vec<Completion<T>> {
        if !self.in_flight.is_empty() {
            return Vec::new();
        }
        self.is_draining = false;
        self.stream = None;

        let reset = std::mem::replace(&mut self.reset, Reset::No);
        if reset == Reset::No || self.is_transactional {
            return Vec::new();
        }

        self.is_known = false;
        let retiring = self.next_stamp.map(|(id, ..)| id);
        self.next_stamp = self.next_stamp.and_then(|(id, epoch, _)| {
            let next = epoch.get().checked_add(1).filter(|next| *next <= i16::MAX.unsigned_abs());
            let next = next.filter(|_| reset == Reset::Epoch)?;
            Some((id, ProducerEpoch::new(next), Sequence::new(0)))
        });
        if self.next_stamp.is_none() {
            self.retired = retiring;
        }

        // In the new epoch the broker cannot recognise retries, so batches that may be stored are not sent again.
        let (unknown, known): (Vec<_>, Vec<_>) = self.to_send.drain(..).partition(|batch| batch.may_be_stored);
        self.to_send = known.into();
        for batch in &mut self.to_send {
            batch.stamp = None;
        }
        let topic = &self.topic;
        let partition = self.partition;
        let failed =
            |batch: Batch<T>| batch.finished(Err(ProduceError::OutcomeUnknown { topic: topic.clone(), partition }));
        unknown.into_iter().map(failed).collect()
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord};

    use super::super::batch::Slot;
    use super::*;

    fn batch(may_be_stored: bool) -> Batch<()> {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&NewRecord::default()).unwrap();
        Batch {
            slot: Slot(0),
            number: BatchNumber(0),
            records: builder.finish().unwrap(),
            stamp: None,
            trace: None,
            expected_offset: None,
            tokens: (),
            buffered_bytes: 0,
            created_at: Duration::ZERO,
            sent_at: Duration::ZERO,
            correlation: 0,
            may_be_stored,
            is_abandoned: false,
        }
    }

    #[test]
    fn batch_is_never_confirmed_without_its_offset() {
        for may_be_stored in [false, true] {
            let mut window = Window::new(TopicName::new("t").unwrap(), PartitionId::new(0), true, false, true);
            window.start_epoch(ProducerId::new(1), ProducerEpoch::new(0));
            window.push(batch(may_be_stored));
            window.send(Duration::ZERO, StreamId(0), 1);
            let error = BrokerError::of_code(ErrorCode::DuplicateSequence, String::new());
            let done = window.acked(1, Err(error), Moment::random(Duration::ZERO), Backoff::DEFAULT);
            if may_be_stored {
                assert!(matches!(done[0].result, Err(ProduceError::OutcomeUnknown { .. })), "{done:?}");
            } else {
                assert!(done.is_empty() && window.has_to_send(), "{done:?}");
            }
        }
    }
}
