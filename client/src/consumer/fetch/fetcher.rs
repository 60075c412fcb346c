//! Decides which partitions a consumer reads from which brokers, and in which order it returns their batches. Does no
//! I/O.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::{IsolationLevel, Position};
use tidelog_proto::batch::{BatchError, DecodeLimits, RecordBatch};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::filter::Filter;
use tidelog_proto::ids::{Offset, PartitionId, TopicName};

use super::credit::{Credit, StreamId};
use super::partition::{Assignment, Phase, Ready, Slot, offset_of};
use super::step::{CloseReason, FetchEvent, FetchStep, FetchStreams, Stale};
use crate::connection::backoff::{Backoff, Moment};
use crate::connection::former_leader::Unanswered;
use crate::consumer::commit_position::CommitPosition;
use crate::consumer::filter::ConsumerFilter;
use crate::metadata::Route;
use crate::{BrokerError, ConsumeError, ConsumedBatch, OutOfRange};

#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchSettings {
    pub(crate) buffer_bytes: u32,
    pub(crate) isolation: IsolationLevel,
    pub(crate) out_of_range: OutOfRange,
    pub(crate) decode_limits: DecodeLimits,
    pub(crate) backoff: Backoff,
    /// How long the broker may take to answer an `open` command before the stream counts as stuck.
    pub(crate) open_timeout: Duration,
}

/// The state machine that tracks a consumer's partitions, their buffered batches and the flow control credit.
#[derive(Debug)]
pub(crate) struct Fetcher {
    settings: FetchSettings,
    /// Records that do not match this filter are skipped.
    pub(crate) filter: Option<Arc<ConsumerFilter>>,
    /// Whether a group assigns the partitions. The stream of records then never ends by itself.
    pub(crate) is_member: bool,
    /// Whether a stream stays open without partitions, because the next ones follow soon.
    pub(crate) keeps_idle_streams: bool,
    assignments: Vec<Assignment>,
    pub(crate) credit: Credit,
    /// Maps each fetch id to its partition. A fetch id identifies an open partition in the messages of a `Fetch`
    /// stream.
    by_fetch_id: HashMap<u32, Slot>,
    next_fetch_id: u32,
    /// The fetch ids that still have to be closed at their broker, because they are no longer needed.
    to_close: Vec<(StreamId, u32)>,
    /// The partitions that may have a buffered batch or error. [`Fetcher::pop`] looks at no others.
    filled: BTreeSet<Slot>,
    /// Whether the application says where each assigned partition starts.
    asks_for_starts: bool,
    /// The partitions for which the start hook may still have to be called.
    to_ask: BTreeSet<Slot>,
    /// The paused partitions that were lost with a session, and are paused again when they come back.
    lost_pauses: BTreeSet<Slot>,
    /// The index of the partition whose turn it is to return a batch.
    turn: usize,
}

impl Fetcher {
    /// Creates a fetcher for these partitions. An empty list means that a consumer group assigns the partitions later.
    pub(crate) fn new(settings: FetchSettings, assignments: Vec<Assignment>, filter: Option<Filter>) -> Self {
        Self {
            settings,
            filter: filter.map(ConsumerFilter::new),
            is_member: assignments.is_empty(),
            keeps_idle_streams: false,
            assignments,
            credit: Credit::new(settings.buffer_bytes),
            by_fetch_id: HashMap::new(),
            next_fetch_id: 0,
            to_close: Vec::new(),
            filled: BTreeSet::new(),
            asks_for_starts: false,
            to_ask: BTreeSet::new(),
            lost_pauses: BTreeSet::new(),
            turn: 0,
        }
    }

    /// Adds a partition that the group assigned to this member.
    pub(crate) fn assign(&mut self, mut new: Assignment) -> Slot {
        let is_match = |it: &Assignment| it.topic == new.topic && it.partition == new.partition;
        let index = self.assignments.iter().position(is_match);
        let slot = Slot(index.unwrap_or(self.assignments.len()));
        new.is_paused = self.lost_pauses.remove(&slot);
        new.awaits_start = self.asks_for_starts;
        if new.awaits_start {
            self.to_ask.insert(slot);
        }

        match self.assignments.get_mut(slot.0) {
            None => self.assignments.push(new),
            Some(old) => {
                // Use a new generation, so that responses still in flight for the previous assignment are ignored.
                new.generation = old.generation.wrapping_add(1);
                new.former_progress = old.former_progress.iter().chain(&old.progress).find(|it| it.is_held()).cloned();
                *old = new;
            }
        }
        slot
    }

    /// Sets whether partitions wait for [`Fetcher::take_start`]. It applies to those that are assigned already.
    pub(crate) fn ask_for_starts(&mut self, asks: bool) {
        self.asks_for_starts = asks;
        for (index, assignment) in self.assignments.iter_mut().enumerate() {
            assignment.awaits_start = asks;
            if asks {
                self.to_ask.insert(Slot(index));
            }
        }
    }

    /// Returns a partition for which the start hook can be called now. A partition must wait while records of its
    /// earlier assignment are still being processed, because their results would change the answer.
    pub(crate) fn next_to_ask(&mut self) -> Option<Slot> {
        let is_busy = |it: &Assignment| it.former_progress.as_ref().is_some_and(|former| former.is_held());
        loop {
            let slot = self.to_ask.iter().copied().find(|slot| !is_busy(&self.assignments[slot.0]))?;
            self.to_ask.remove(&slot);
            let assignment = &self.assignments[slot.0];
            if assignment.awaits_start && assignment.phase == Phase::Closed {
                return Some(slot);
            }
        }
    }

    /// Starts a partition where the application has said, or stops it with the application's error.
    pub(crate) fn take_start(&mut self, slot: Slot, generation: u32, answer: Result<Option<Position>, BrokerError>) {
        let assignment = &mut self.assignments[slot.0];
        if assignment.generation != generation || assignment.phase != Phase::Closed || !assignment.awaits_start {
            return;
        }
        assignment.awaits_start = false;
        match answer {
            Ok(None) => {}
            Ok(Some(start)) => assignment.seek(start),
            Err(error) => {
                assignment.fail(|topic, partition| ConsumeError::Refused { topic, partition, error });
                self.filled.insert(slot);
            }
        }
    }

    /// Remembers which partitions are paused, before they are lost with the session.
    pub(crate) fn keep_pauses(&mut self) {
        let paused = self.assignments.iter().enumerate().filter(|(_, it)| it.is_paused && it.phase != Phase::Revoked);
        self.lost_pauses.extend(paused.map(|(index, _)| Slot(index)));
    }

    /// Ends the pause of a partition that was lost with the session.
    pub(crate) fn resume_lost(&mut self, topic: &str, partition: u32) {
        let is_match = |it: &Assignment| it.topic.as_str() == topic && it.partition.get() == partition;
        self.lost_pauses.retain(|slot| !is_match(&self.assignments[slot.0]));
    }

    /// Gives a slot to another partition or range, and drops its buffered batches. The new assignment is opened under
    /// a new fetch id, so responses still in flight for the old one are ignored.
    pub(crate) fn reassign(&mut self, slot: Slot, new: Assignment) {
        self.drop_ready(slot);
        self.stop(slot, Phase::Closed);
        self.assignments[slot.0] = new;
    }

    /// Stops reading a revoked partition and drops its buffered batches.
    pub(crate) fn revoke(&mut self, slot: Slot) {
        self.drop_ready(slot);
        self.stop(slot, Phase::Revoked);
        self.assignments[slot.0].progress.iter().for_each(|progress| progress.revoke());
    }

    /// Returns the slot (the index in `assignments`) of a partition; `None` if the partition is not assigned.
    pub(crate) fn slot(&self, topic: &str, partition: u32) -> Option<Slot> {
        let is_match = |it: &Assignment| {
            it.topic.as_str() == topic && it.partition.get() == partition && it.phase != Phase::Revoked
        };
        self.assignments.iter().position(is_match).map(Slot)
    }

    /// Returns the progress of a group member in a partition, also if that is revoked.
    pub(crate) fn progress(&self, topic: &TopicName, partition: PartitionId) -> Option<&CommitPosition> {
        self.assignments.iter().find(|it| *it.topic == *topic && it.partition == partition)?.progress.as_deref()
    }

    pub(crate) fn assignment(&self, slot: Slot) -> &Assignment {
        &self.assignments[slot.0]
    }

    pub(crate) fn assignments(&self) -> &[Assignment] {
        &self.assignments
    }

    /// Checks whether every partition has reached its end or failed, so that only a seek could yield more records.
    /// Always false for a group member.
    pub(crate) fn is_finished(&self) -> bool {
        !self.is_member && self.assignments.iter().all(Assignment::is_finished)
    }

    /// Returns the requests to send now, the streams to close, and the topics whose leaders must be looked up.
    pub(crate) fn step(&mut self, moment: Moment, streams: &mut impl FetchStreams) -> FetchStep {
        let mut step = FetchStep::default();
        self.to_close.retain(|(stream, fetch_id)| {
            let is_open = self.credit.is_open(*stream);
            let closes = is_open && streams.has_room(*stream);
            if closes {
                step.close(*stream, *fetch_id);
            }
            is_open && !closes
        });

        for index in 0..self.assignments.len() {
            self.step_partition(Slot(index), moment, streams, &mut step);
        }
        if !self.keeps_idle_streams {
            self.end_idle_streams(&mut step);
        }

        self.credit.set_shares(streams.broker_count().min(self.assignments.len()));
        for stream in self.credit.streams().collect::<Vec<_>>() {
            let is_sending = step.requests.contains_key(&stream);
            if (is_sending || streams.has_room(stream))
                && let Some(bytes) = self.credit.grant(stream)
            {
                step.requests.entry(stream).or_default().credit_bytes = bytes;
            }
        }
        step
    }

    /// Closes the streams that have no open partitions.
    fn end_idle_streams(&mut self, step: &mut FetchStep) {
        let read_on = |it: &Assignment| match it.phase {
            Phase::Open { stream, .. } => Some(stream),
            Phase::Closed | Phase::Finished | Phase::Failed | Phase::Revoked => None,
        };
        let used: BTreeSet<StreamId> = self.assignments.iter().filter_map(read_on).collect();
        step.idle = self.credit.streams().filter(|stream| !used.contains(stream)).collect();
        for stream in &step.idle {
            self.credit.close(*stream);
            step.requests.remove(stream);
        }
        self.to_close.retain(|(stream, _)| !step.idle.contains(stream));
    }

    fn step_partition(&mut self, slot: Slot, moment: Moment, streams: &mut impl FetchStreams, step: &mut FetchStep) {
        let settings = self.settings;
        let assignment = &mut self.assignments[slot.0];
        match assignment.phase {
            Phase::Finished | Phase::Failed | Phase::Revoked => {}
            Phase::Closed if assignment.awaits_start => {}
            Phase::Closed if assignment.is_yielding && !assignment.ready.is_empty() => {}
            // A group member opens even a paused partition to resolve its start.
            Phase::Closed if assignment.is_paused && !assignment.lacks_start() => {}
            Phase::Closed if assignment.is_past_end() => assignment.finish(),
            Phase::Closed if assignment.retry_at > moment.now && !has_found_route(assignment, streams) => {
                step.wake_at(assignment.retry_at);
            }
            Phase::Closed => self.open(slot, moment, streams, step),
            Phase::Open { is_confirmed: false, sent_at, .. }
                if has_moved(assignment, streams) && Unanswered::Reads.is_overdue(moment.now - sent_at) =>
            {
                self.stop(slot, Phase::Closed);
                step.wake_at(moment.now);
            }
            Phase::Open { stream, fetch_id, is_confirmed, sent_at, must_seek } => {
                if must_seek && streams.has_room(stream) {
                    step.seek(stream, fetch_id, assignment);
                    assignment.phase =
                        Phase::Open { stream, fetch_id, is_confirmed: false, sent_at: moment.now, must_seek: false };
                } else if !is_confirmed && sent_at + settings.open_timeout <= moment.now {
                    step.stuck.insert(stream);
                } else if !is_confirmed {
                    step.wake_at(sent_at + settings.open_timeout);
                }
            }
        }
    }

    fn open(&mut self, slot: Slot, moment: Moment, streams: &mut impl FetchStreams, step: &mut FetchStep) {
        let assignment = &mut self.assignments[slot.0];
        let route = streams.route(&assignment.topic, assignment.partition, assignment.failures > 0);
        assignment.is_unrouted = route.is_none();
        let topic_id = assignment.topic_id;
        let is_recreated = |route: &Route| topic_id.is_some_and(|id| id != route.topic_id);
        // A group member gets the topic id from its coordinator. If the route has another id, the client's metadata is
        // stale, so the leader is treated as unknown.
        let Some(route) = route.filter(|route| assignment.progress.is_none() || !is_recreated(route)) else {
            step.unrouted.insert(TopicName::clone(&assignment.topic));
            assignment.retry_later(None, self.settings.backoff, moment);
            return step.wake_at(assignment.retry_at);
        };
        if is_recreated(&route) {
            self.filled.insert(slot);
            return assignment.fail(|topic, partition| ConsumeError::TopicRecreated { topic, partition });
        }

        let Some(stream) = streams.stream(&route) else { return };
        self.credit.open(stream);
        let fetch_id = self.next_fetch_id;
        self.next_fetch_id = self.next_fetch_id.wrapping_add(1);
        self.by_fetch_id.insert(fetch_id, slot);
        assignment.topic_id = Some(route.topic_id);
        assignment.broker = Some(route.broker);
        assignment.phase = Phase::Open { stream, fetch_id, is_confirmed: false, sent_at: moment.now, must_seek: false };
        let filter = self.filter.as_ref().map(|consumer_filter| &consumer_filter.filter);
        step.open(stream, fetch_id, assignment, &route, self.settings.isolation, filter);
    }

    /// Handles an event that a broker sent for a partition. If the event shows that the cached leader is stale, returns
    /// the partition so that the caller updates the metadata.
    pub(crate) fn take(
        &mut self,
        stream: StreamId,
        fetch_id: u32,
        generation: u32,
        event: FetchEvent,
        moment: Moment,
    ) -> Option<Stale> {
        if let FetchEvent::Batches { bytes, .. } = &event {
            self.credit.pushed(stream, *bytes);
        }

        let slot = self.by_fetch_id.get(&fetch_id).copied().filter(|slot| self.is_open_at(*slot, stream, fetch_id))?;
        let is_current = self.assignments[slot.0].generation == generation;
        self.filled.insert(slot);
        match event {
            FetchEvent::Opened { position, high_watermark } if is_current => {
                self.opened(slot, position, high_watermark);
            }
            FetchEvent::Batches { batches, next_offset, high_watermark, .. } if is_current => {
                self.batches(slot, stream, batches, high_watermark);
                next_offset.into_iter().for_each(|next| self.assignments[slot.0].skip_to(next));
            }
            FetchEvent::Opened { .. } | FetchEvent::Batches { .. } => {}
            FetchEvent::Closed(reason) => {
                self.by_fetch_id.remove(&fetch_id);
                self.assignments[slot.0].phase = Phase::Closed;
                return if is_current { self.closed(slot, reason, moment) } else { None };
            }
        }
        None
    }

    fn is_open_at(&self, slot: Slot, at: StreamId, id: u32) -> bool {
        let phase = self.assignments[slot.0].phase;
        matches!(phase, Phase::Open { stream, fetch_id, .. } if stream == at && fetch_id == id)
    }

    fn opened(&mut self, slot: Slot, position: Offset, high_watermark: Offset) {
        let assignment = &mut self.assignments[slot.0];
        if let Phase::Open { is_confirmed, .. } = &mut assignment.phase {
            *is_confirmed = true;
        }
        // The start position may be `End` or a timestamp. Replace it with the offset that the broker resolved it to, so
        // that reading resumes at the same offset if the stream breaks before the first record.
        if std::mem::take(&mut assignment.is_unconfirmed) || offset_of(assignment.next).is_none() {
            assignment.next = Position::Offset(position);
            if assignment.ready.is_empty() {
                assignment.position = Some(position);
                // A group member commits this start offset even if it reads no record. Otherwise the partition's next
                // owner would resolve the start again, and might skip records.
                assignment.progress.iter().for_each(|progress| progress.reset(Some(position)));
            }
        }

        assignment.is_yielding = false;
        assignment.note_opened(high_watermark);
        if assignment.is_paused {
            self.stop(slot, Phase::Closed);
        }
    }

    fn batches(
        &mut self,
        slot: Slot,
        stream: StreamId,
        batches: Vec<Result<RecordBatch, BatchError>>,
        high_watermark: Offset,
    ) {
        self.assignments[slot.0].high_watermark = Some(high_watermark);
        for batch in batches {
            let assignment = &mut self.assignments[slot.0];
            let batch = match batch {
                Ok(batch) => batch,
                Err(error) => return self.corrupt(slot, error),
            };
            let bytes = batch.bytes().len();
            if assignment.take(batch, stream) {
                self.credit.keep(stream, bytes);
            }
            if assignment.is_past_end() {
                self.stop(slot, Phase::Finished);
                return;
            }
        }
    }

    /// Stops reading a partition because the broker sent a corrupt batch.
    fn corrupt(&mut self, slot: Slot, error: BatchError) {
        self.stop(slot, Phase::Failed);
        let position = offset_of(self.assignments[slot.0].next);
        let corrupt = |topic, partition| ConsumeError::Corrupt { topic, partition, position, error };
        self.assignments[slot.0].fail(corrupt);
    }

    /// Fails the partitions of a topic that have an end, and have not reached it.
    pub(crate) fn fail_bounded(&mut self, topic: &TopicName, error: &BrokerError) {
        for (index, it) in self.assignments.iter_mut().enumerate() {
            if *it.topic == *topic && it.phase == Phase::Closed && it.end.is_some() && !it.is_past_end() {
                it.fail(|topic, partition| ConsumeError::Refused { topic, partition, error: error.clone() });
                self.filled.insert(Slot(index));
            }
        }
    }

    /// Stops reading a partition and closes it at its broker.
    fn stop(&mut self, slot: Slot, phase: Phase) {
        if self.assignments[slot.0].phase == Phase::Revoked {
            return;
        }
        let before = std::mem::replace(&mut self.assignments[slot.0].phase, phase);
        if let Phase::Open { stream, fetch_id, .. } = before {
            self.by_fetch_id.remove(&fetch_id);
            self.to_close.push((stream, fetch_id));
        }
    }

    /// Handles a broker's notice that it has closed a partition. If the reason shows that the cached leader is stale,
    /// returns the partition so that the caller updates the metadata.
    fn closed(&mut self, slot: Slot, reason: CloseReason, moment: Moment) -> Option<Stale> {
        let settings = self.settings;
        let assignment = &mut self.assignments[slot.0];
        let error = match reason {
            CloseReason::EndReached => {
                assignment.finish();
                return None;
            }
            // The consumer still needs this partition and did not ask to close it, so it is opened again.
            CloseReason::Requested => return None,
            CloseReason::Failed(error) => error,
        };

        if error.is_retriable() {
            crate::events::partition_retried(&assignment.topic, assignment.partition.get(), &error);
        }
        assignment.retry_later(Some(&error), settings.backoff, moment);
        if error.code == Some(ErrorCode::OffsetOutOfRange) {
            match settings.out_of_range {
                // The consumer itself looked up this offset as the end of the log, and retention has passed it since.
                // All remaining records are newer, so reading continues with the earliest.
                _ if assignment.is_at_fixed_start => assignment.next = Position::Earliest,
                OutOfRange::Earliest => assignment.next = Position::Earliest,
                OutOfRange::Latest => assignment.next = Position::Latest,
                OutOfRange::Error => {
                    let position = offset_of(assignment.next);
                    let range = error.offset_range();
                    assignment.fail(|topic, partition| ConsumeError::OffsetOutOfRange {
                        topic,
                        partition,
                        position,
                        range,
                    });
                }
            }
        } else if !error.is_retriable() {
            assignment.fail(|topic, partition| ConsumeError::Refused { topic, partition, error });
        } else if error.is_stale_metadata() {
            return Some(Stale { topic: TopicName::clone(&assignment.topic), partition: assignment.partition, error });
        }
        None
    }

    /// Handles the loss of a stream, and returns the topics that were read on it. Buffered batches are kept. Each
    /// partition is reopened later, at the offset that follows its last buffered batch.
    pub(crate) fn stream_lost(&mut self, lost: StreamId, moment: Moment) -> BTreeSet<TopicName> {
        self.credit.close(lost);
        self.to_close.retain(|(stream, _)| *stream != lost);
        let mut topics = BTreeSet::new();
        for assignment in &mut self.assignments {
            if let Phase::Open { stream, fetch_id, .. } = assignment.phase
                && stream == lost
            {
                self.by_fetch_id.remove(&fetch_id);
                assignment.phase = Phase::Closed;
                assignment.retry_later(None, self.settings.backoff, moment);
                topics.insert(TopicName::clone(&assignment.topic));
            }
        }
        topics
    }

    /// Returns the next batch or error. The partitions take turns.
    #[cfg(test)]
    pub(crate) fn pop(&mut self) -> Option<Result<(Slot, ConsumedBatch), ConsumeError>> {
        self.pop_except(|_| false)
    }

    /// Returns the next batch or error of a partition that is not excluded. The partitions take turns.
    pub(crate) fn pop_except(
        &mut self,
        is_excluded: impl Fn(Slot) -> bool,
    ) -> Option<Result<(Slot, ConsumedBatch), ConsumeError>> {
        let turn = Slot(self.turn);
        let assignments = &self.assignments;
        let index = loop {
            let in_turn = self.filled.range(turn..).chain(self.filled.range(..turn));
            let slot = in_turn.copied().find(|slot| !assignments[slot.0].is_paused && !is_excluded(*slot))?;
            if !assignments[slot.0].ready.is_empty() {
                break slot.0;
            }
            self.filled.remove(&slot);
        };

        self.turn = index + 1;
        let assignment = &mut self.assignments[index];
        match assignment.ready.pop_front()? {
            Ready::Failed(error) => Some(Err(error)),
            Ready::Batch { batch, from, stream } => {
                self.credit.release(stream, batch.bytes().len());
                let next = batch.header().next_offset();
                let end = assignment.end;
                assignment.position = Some(end.map_or(next, |end| next.min(end)));
                assignment.pass_gap();
                let topic = Arc::clone(&assignment.topic);
                let partition = assignment.partition;
                let limits = self.settings.decode_limits;
                let filter = self.filter.as_ref().map(ConsumerFilter::for_batch);
                Some(Ok((Slot(index), ConsumedBatch { topic, partition, batch, from, end, limits, filter })))
            }
        }
    }

    /// Frees buffer space if blocked partitions have used up the credit of a stream that other partitions need too. The
    /// blocked partition with the most bytes drops the newer half of its batches, and stays closed until the
    /// application has taken the rest. Dropping only half ensures that the partition fetches at most twice what it
    /// returns. Returns whether space was freed.
    pub(crate) fn make_room(&mut self, is_blocked: impl Fn(Slot) -> bool) -> bool {
        let mut has_freed = false;
        for stream in self.credit.exhausted().collect::<Vec<_>>() {
            let is_on_it =
                |slot: &Slot| matches!(self.assignments[slot.0].phase, Phase::Open { stream: at, .. } if at == stream);
            let slots = (0..self.assignments.len()).map(Slot);
            if slots.clone().filter(is_on_it).all(&is_blocked) {
                continue;
            }
            let largest = slots.filter(is_on_it).filter(|slot| is_blocked(*slot));
            if let Some(slot) = largest.max_by_key(|slot| self.assignments[slot.0].buffered_bytes()) {
                has_freed |= self.drop_newer_half(slot);
            }
        }
        has_freed
    }

    fn drop_newer_half(&mut self, slot: Slot) -> bool {
        let assignment = &mut self.assignments[slot.0];
        let dropped = assignment.ready.split_off(assignment.ready.len().div_ceil(2));
        let Some(Ready::Batch { from, .. }) = dropped.front() else { return false };
        assignment.next = Position::Offset(*from);
        assignment.is_yielding = true;
        self.release(dropped);
        self.stop(slot, Phase::Closed);
        true
    }

    /// Drops the buffered batches of a partition.
    fn drop_ready(&mut self, slot: Slot) {
        let dropped = std::mem::take(&mut self.assignments[slot.0].ready);
        self.release(dropped);
    }

    fn release(&mut self, dropped: VecDeque<Ready>) {
        for ready in dropped {
            if let Ready::Batch { batch, stream, .. } = ready {
                self.credit.release(stream, batch.bytes().len());
            }
        }
    }

    /// Changes the position of a partition.
    pub(crate) fn seek(&mut self, slot: Slot, to: Position) {
        self.drop_ready(slot);
        self.assignments[slot.0].seek(to);
    }

    /// Pauses a partition. If the application has read only part of a batch, `at` is the offset at which to resume.
    pub(crate) fn pause(&mut self, slot: Slot, at: Option<Offset>) {
        if self.assignments[slot.0].phase == Phase::Revoked {
            return;
        }
        let has_batches = self.assignments[slot.0].ready.iter().any(|ready| matches!(ready, Ready::Batch { .. }));
        let is_failed = self.assignments[slot.0].phase == Phase::Failed;
        self.assignments[slot.0].is_paused = true;
        if is_failed && at.is_none() && !has_batches {
            return;
        }

        // Drop the partition's buffered batches. Otherwise they would occupy buffer space that the other partitions
        // need during the pause.
        self.drop_ready(slot);
        self.stop(slot, Phase::Closed);
        let assignment = &mut self.assignments[slot.0];
        assignment.position = at.or(assignment.position);
        if let Some(position) = assignment.position {
            assignment.next = Position::Offset(position);
        }
    }

    /// Resumes a paused partition at its position.
    pub(crate) fn resume(&mut self, slot: Slot) {
        self.assignments[slot.0].is_paused = false;
    }

    /// Stops reading a partition because one of its batches cannot be decoded. Returns the error for the application.
    pub(crate) fn undecodable(&mut self, slot: Slot, at: Offset, error: BatchError) -> ConsumeError {
        self.drop_ready(slot);
        self.stop(slot, Phase::Failed);
        let assignment = &mut self.assignments[slot.0];
        assignment.next = Position::Offset(at);
        assignment.position = Some(at);
        let topic = TopicName::clone(&assignment.topic);
        let partition = assignment.partition;
        assignment.stop_cause.insert(ConsumeError::Corrupt { topic, partition, position: Some(at), error }).clone()
    }
}

/// Checks whether the broker at which a partition was opened is now neither its leader nor its nearest replica.
fn has_moved(assignment: &Assignment, streams: &impl FetchStreams) -> bool {
    [true, false].into_iter().all(|from_leader| {
        let route = streams.route(&assignment.topic, assignment.partition, from_leader);
        route.is_some_and(|route| Some(route.broker) != assignment.broker)
    })
}

/// Checks whether a partition was waiting for its leader to become known, and the leader is known now.
fn has_found_route(assignment: &Assignment, streams: &impl FetchStreams) -> bool {
    assignment.is_unrouted && streams.route(&assignment.topic, assignment.partition, true).is_some()
}
