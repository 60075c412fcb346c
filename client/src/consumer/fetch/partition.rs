//! A partition of a consumer: its state, position and buffered batches. Does no I/O.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::Position;
use tidelog_proto::batch::RecordBatch;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, Offset, PartitionId, TopicId, TopicName};

use super::credit::StreamId;
use crate::connection::backoff::{Backoff, Moment};
use crate::consumer::commit_position::CommitPosition;
use crate::{AssignedPartition, BrokerError, ConsumeError};

/// The index of a partition in the fetcher's list of assigned partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Slot(pub(crate) usize);

/// A buffered batch or error that the consumer has not returned to the application yet.
#[derive(Debug)]
pub(crate) enum Ready {
    /// A batch. Its records below the offset `from` are skipped.
    Batch {
        batch: RecordBatch,
        from: Offset,
        /// The stream that delivered the batch. While buffered, the batch counts against that stream's share of the
        /// buffer.
        stream: StreamId,
    },
    /// The error that stopped the partition.
    Failed(ConsumeError),
}

/// The phase that a partition is in while the consumer reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The partition is not open at any broker. The fetcher opens it as soon as possible.
    Closed,
    /// Opened at a broker.
    Open {
        stream: StreamId,
        fetch_id: u32,
        /// Whether the broker has answered the last `open` or `seek`.
        is_confirmed: bool,
        /// When the last `open` or `seek` was sent.
        sent_at: Duration,
        /// Whether the application has changed the position, and the `seek` still has to be sent to the broker.
        must_seek: bool,
    },
    /// The broker has pushed all records below the end of the requested range.
    Finished,
    /// Stopped by an error until the application seeks.
    Failed,
    /// Revoked by the group. The slot is reused if the partition is assigned again.
    Revoked,
}

/// An assigned partition.
///
/// Invariants: `ready` holds batches in offset order, starting at `position`, and `next` is the position after the last
/// of those batches. Fetching resumes at `next` after an interruption, so no record is repeated or skipped.
#[derive(Debug)]
pub(crate) struct Assignment {
    pub(crate) topic: Arc<TopicName>,
    pub(crate) partition: PartitionId,
    /// The id that the topic had when the partition was first opened.
    pub(crate) topic_id: Option<TopicId>,
    /// The offset at which reading stops, exclusive; `None` to read indefinitely.
    pub(crate) end: Option<Offset>,
    /// The position for the next `open` or `seek`.
    pub(crate) next: Position,
    /// The offset of the next record to return; `None` until a broker has resolved the start position.
    pub(crate) position: Option<Offset>,
    /// Whether the application asked to start at the end, and `next` is the offset that was looked up for that. Cleared
    /// once a broker has opened the partition.
    pub(crate) is_at_fixed_start: bool,
    pub(crate) phase: Phase,
    /// Incremented by every `seek`, so that batches pushed before the seek can be recognised as stale.
    pub(crate) generation: u32,
    pub(crate) is_paused: bool,
    /// Whether the partition stays closed until its buffered batches are returned, to leave room for other partitions.
    pub(crate) is_yielding: bool,
    /// Whether the partition stays closed until the application has said where it starts.
    pub(crate) awaits_start: bool,
    /// Whether a group member has moved `next` by a seek to an offset that may be beyond the log end. That offset is
    /// committed only once a broker has accepted it, because the group would otherwise skip the records up to it.
    pub(crate) is_unconfirmed: bool,
    /// The error that has stopped the partition; `None` after a seek.
    pub(crate) stop_cause: Option<ConsumeError>,
    pub(crate) ready: VecDeque<Ready>,
    /// The number of consecutive failures.
    pub(crate) failures: u32,
    /// Why the broker could not read the records at `next`, until it delivers them.
    pub(crate) read_fault: Option<BrokerError>,
    /// When the backoff ends and the partition is opened again. If the last try failed only because the leader was
    /// unknown, the backoff ends early, as soon as the leader is known.
    pub(crate) retry_at: Duration,
    /// Whether the partition could not be opened because its leader was unknown.
    pub(crate) is_unrouted: bool,
    /// The broker at which the partition was last opened.
    pub(crate) broker: Option<BrokerId>,
    /// The last reported high watermark.
    pub(crate) high_watermark: Option<Offset>,
    /// How far the application has processed the partition, which determines the offset to commit; `None` without a
    /// group.
    pub(crate) progress: Option<Arc<CommitPosition>>,
    /// The progress of an earlier assignment whose records the application was still processing when this one began.
    pub(crate) former_progress: Option<Arc<CommitPosition>>,
}

impl Assignment {
    pub(crate) fn new(topic: Arc<TopicName>, partition: PartitionId, start: Position, end: Option<Offset>) -> Self {
        Self {
            topic,
            partition,
            topic_id: None,
            end,
            next: start,
            position: offset_of(start),
            is_at_fixed_start: false,
            phase: Phase::Closed,
            generation: 0,
            is_paused: false,
            is_yielding: false,
            awaits_start: false,
            is_unconfirmed: false,
            stop_cause: None,
            ready: VecDeque::new(),
            failures: 0,
            read_fault: None,
            retry_at: Duration::ZERO,
            is_unrouted: false,
            broker: None,
            high_watermark: None,
            progress: None,
            former_progress: None,
        }
    }

    pub(crate) fn named(&self) -> AssignedPartition {
        AssignedPartition { topic: Arc::clone(&self.topic), partition: self.partition }
    }

    /// Returns the error that has stopped the partition, if it is stopped.
    pub(crate) fn stopped_by(&self) -> Option<&ConsumeError> {
        self.stop_cause.as_ref().filter(|_| self.phase == Phase::Failed)
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        let bytes = |ready: &Ready| match ready {
            Ready::Batch { batch, .. } => batch.bytes().len(),
            Ready::Failed(_) => 0,
        };
        self.ready.iter().map(bytes).sum()
    }

    /// Replaces a start at the end by the offset that was looked up for it.
    pub(crate) fn fix_start(&mut self, end: Offset) {
        self.next = Position::Offset(end);
        self.position = Some(end);
        self.is_at_fixed_start = true;
        self.progress.iter().for_each(|progress| progress.reset(Some(end)));
    }

    /// Once the buffer is empty, moves the position past the fetched offsets that have no record for the application:
    /// aborted, filtered or compacted ones. It stops at `end`.
    pub(crate) fn pass_gap(&mut self) {
        let fetched = if self.phase == Phase::Finished { self.end } else { offset_of(self.next) };
        if let Some(fetched) = fetched.filter(|_| self.ready.is_empty()) {
            self.position = self.position.max(Some(self.end.map_or(fetched, |end| fetched.min(end))));
        }
    }

    /// Notes that the broker has pushed all records below `end`.
    pub(crate) fn finish(&mut self) {
        self.phase = Phase::Finished;
        self.pass_gap();
    }

    /// Checks whether the consumer wants more records of the partition now.
    pub(crate) const fn is_wanted(&self) -> bool {
        matches!(self.phase, Phase::Closed | Phase::Open { .. }) && !self.is_paused
    }

    /// Checks whether the partition is wanted, and the last try to read it has failed. The first try of a group member
    /// does not count, because it only starts the lookup of the leader.
    pub(crate) const fn is_failing(&self) -> bool {
        self.is_wanted() && (self.failures > 1 || (self.failures == 1 && self.broker.is_some()))
    }

    /// Checks whether the next offset to fetch has reached `end`.
    pub(crate) fn is_past_end(&self) -> bool {
        offset_of(self.next).zip(self.end).is_some_and(|(next, end)| next >= end)
    }

    /// Checks whether the partition has stopped and its buffer is empty, so that it has nothing more to return.
    pub(crate) fn is_finished(&self) -> bool {
        self.is_stopped() && self.ready.is_empty()
    }

    /// Checks whether the partition is finished, failed or revoked, so that the fetcher does not open it again.
    pub(crate) const fn is_stopped(&self) -> bool {
        matches!(self.phase, Phase::Finished | Phase::Failed | Phase::Revoked)
    }

    /// Notes that a broker has opened the partition. If its records could not be read, the backoff keeps growing,
    /// because opening does not show that they can be read now.
    pub(crate) fn note_opened(&mut self, high_watermark: Offset) {
        if self.read_fault.is_none() || offset_of(self.next) >= Some(high_watermark) {
            self.clear_failures();
        }
        self.is_at_fixed_start = false;
        self.high_watermark = Some(high_watermark);
    }

    fn clear_failures(&mut self) {
        self.failures = 0;
        self.read_fault = None;
    }

    /// Counts a failure, and schedules the next try to open the partition.
    pub(crate) fn retry_later(&mut self, error: Option<&BrokerError>, backoff: Backoff, moment: Moment) {
        self.failures = self.failures.saturating_add(1);
        if let Some(error) = error {
            let is_unreadable = matches!(error.code, Some(ErrorCode::StorageError | ErrorCode::CorruptLog));
            self.read_fault = is_unreadable.then(|| error.clone());
        }
        let requested = error.and_then(|error| error.requested_delay(self.failures));
        self.retry_at = backoff.next_try(requested, self.failures, moment);
    }

    /// Stops the partition with an error, which is returned after the buffered batches.
    pub(crate) fn fail(&mut self, error: impl FnOnce(TopicName, PartitionId) -> ConsumeError) {
        self.phase = Phase::Failed;
        let error = error(TopicName::clone(&self.topic), self.partition);
        self.stop_cause = Some(error.clone());
        self.ready.push_back(Ready::Failed(error));
    }

    /// Adds a pushed batch to the buffer, unless it has no records in the requested range. Returns whether it was
    /// added.
    pub(crate) fn take(&mut self, batch: RecordBatch, stream: StreamId) -> bool {
        let header = batch.header();
        let from = offset_of(self.next).unwrap_or_else(|| header.base_offset());
        let next = header.next_offset();
        if next <= from {
            return false;
        }

        self.clear_failures();
        let is_after_end = self.end.is_some_and(|end| header.base_offset() >= end);
        let has_records = header.record_count() > 0 && !header.is_control();
        self.next = Position::Offset(next);
        if is_after_end || !has_records {
            if !is_after_end {
                self.progress.iter().for_each(|progress| progress.pass(next));
            }
            self.pass_gap();
            return false;
        }

        self.progress.iter().for_each(|progress| progress.found(next));
        self.ready.push_back(Ready::Batch { batch, from, stream });
        true
    }

    /// Skips records that the broker's filter has left out.
    pub(crate) fn skip_to(&mut self, next: Offset) {
        if offset_of(self.next).is_none_or(|before| before >= next) {
            return;
        }
        self.next = Position::Offset(next);
        self.clear_failures();
        self.progress.iter().for_each(|progress| progress.pass(next));
        self.pass_gap();
    }

    /// Checks whether a member has no position to commit until a broker has opened the partition.
    pub(crate) fn lacks_start(&self) -> bool {
        let is_new = self.progress.as_ref().is_some_and(|progress| progress.committed().is_none());
        self.is_unconfirmed || (offset_of(self.next).is_none() && is_new)
    }

    /// Changes the position. The caller drops the buffered batches.
    pub(crate) fn seek(&mut self, to: Position) {
        self.next = to;
        self.is_at_fixed_start = false;
        self.awaits_start = false;
        self.stop_cause = None;
        self.position = offset_of(to);
        if let Some(progress) = &self.progress {
            let known_end = self.high_watermark.max(progress.committed()).max(progress.done());
            self.is_unconfirmed = self.position > known_end;
            if !self.is_unconfirmed {
                progress.reset(self.position);
            }
        }
        self.clear_failures();
        self.retry_at = Duration::ZERO;
        self.generation = self.generation.wrapping_add(1);

        match &mut self.phase {
            Phase::Open { must_seek, .. } => *must_seek = true,
            Phase::Revoked => {}
            Phase::Closed | Phase::Finished | Phase::Failed => {
                self.phase = Phase::Closed;
                if self.progress.is_none() {
                    // Forget the topic id, so that the seek refers to the new topic if the topic was recreated. A group
                    // member keeps the id that its coordinator assigned.
                    self.topic_id = None;
                }
            }
        }
    }
}

/// Returns the offset of a `Position::Offset`, and `None` for other positions.
pub(crate) const fn offset_of(position: Position) -> Option<Offset> {
    match position {
        Position::Offset(offset) => Some(offset),
        Position::Earliest | Position::Latest | Position::Timestamp(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each retry opened the partition, which reset the backoff and hid the outage.
    #[test]
    fn a_failing_read_counts_until_the_position_moves() {
        let topic = Arc::new(TopicName::new("t").unwrap());
        let mut assignment = Assignment::new(topic, PartitionId::new(0), Position::Offset(Offset::ZERO), None);
        let error = BrokerError::of_code(ErrorCode::StorageError, "the store is down");
        for _ in 0..3 {
            assignment.retry_later(Some(&error), Backoff::DEFAULT, Moment { now: Duration::ZERO, spread: 0.5 });
            assignment.note_opened(Offset::new(9));
        }
        assert_eq!(assignment.failures, 3);
        assert!(assignment.is_failing() && assignment.read_fault.is_some());
        assignment.skip_to(Offset::new(1));
        assert!(!assignment.is_failing() && assignment.read_fault.is_none());
    }
}
