//! Decides when a producer sends each batch, and to which broker. Does no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::time::Duration;

use tidelog_proto::api::{Acks, TopicSelector, v1};
use tidelog_proto::ids::{Offset, PartitionId, ProducerEpoch, ProducerId, TopicName};

use super::accumulator::{Accumulator, QueuedBatch};
use super::batch::{Appended, BatchNumber, Completion, Encoded, Slot};
use super::window::Window;
use crate::connection::backoff::{Backoff, Moment};
use crate::connection::broker_streams::StreamId;
use crate::connection::former_leader::Unanswered;
use crate::metadata::{Metadata, Route};
use crate::{BrokerError, CallError, ProduceError};

/// A leader that leaves a batch unanswered for this long may have been replaced. The producer then looks that up, and
/// again at this interval.
const SILENCE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(super) struct SendSettings {
    pub(super) acks: Acks,
    pub(super) is_idempotent: bool,
    pub(super) in_flight_max: usize,
    /// How many batches of a partition are encoded concurrently. With compression, this is the number of processors.
    pub(super) encoded_at_once: usize,
    /// The size at which a request is full. A larger batch gets its own request.
    pub(super) request_bytes: usize,
    /// The time limit from the creation of a batch to its ack, including all retries.
    pub(super) delivery_timeout: Duration,
    /// A stream counts as stuck if a batch waits this long for its ack.
    pub(super) ack_timeout: Duration,
    pub(super) backoff: Backoff,
    /// Whether a batch is retried while its queue or the disk is full.
    pub(super) waits_for_room: bool,
    /// Whether a refusal by a full disk restarts the delivery timeout for all records of its partition.
    pub(super) outlasts_full_disks: bool,
}

/// The inputs and results of one round. A round is a pass over all partitions that builds at most one request per
/// stream.
#[derive(Debug)]
pub(super) struct Round<'a, T> {
    now: Duration,
    metadata: &'a Metadata,
    /// For each stream, the batches to send in its next request.
    pub(super) requests: BTreeMap<StreamId, Vec<v1::ProduceBatch>>,
    pub(super) completions: Vec<Completion<T>>,
    /// The topics with an unknown or silent leader.
    pub(super) unrouted: BTreeSet<TopicName>,
    /// Whether a producer id must be requested.
    pub(super) needs_producer_id: bool,
    /// The streams on which a batch has waited longer than `ack_timeout` for its ack, or waits for a replaced leader.
    pub(super) stuck: BTreeSet<StreamId>,
}

impl<'a, T> Round<'a, T> {
    pub(super) const fn new(now: Duration, metadata: &'a Metadata) -> Self {
        Self {
            now,
            metadata,
            requests: BTreeMap::new(),
            completions: Vec::new(),
            unrouted: BTreeSet::new(),
            needs_producer_id: false,
            stuck: BTreeSet::new(),
        }
    }
}

/// Tracks the batches of all partitions from their first send to their ack, with one `Window` per partition.
#[derive(Debug)]
pub(super) struct Dispatcher<T> {
    settings: SendSettings,
    /// The windows that have batches or wait for a backoff. Each round visits all of them.
    pub(super) windows: BTreeMap<Slot, Box<Window<T>>>,
    /// The windows without batches. They keep their sequence numbers, and cost no time until their partition has
    /// records again.
    idle: BTreeMap<Slot, Box<Window<T>>>,
    /// The partition of each batch in flight, by correlation id.
    by_correlation: HashMap<u64, Slot>,
    identity: Option<(ProducerId, ProducerEpoch)>,
    /// The id that all batches name; `None` unless the producer is transactional.
    transactional_id: Option<String>,
    next_correlation: u64,
    /// The partition that was served last. The next round starts after this partition, so that all partitions take
    /// turns.
    last_served: Option<Slot>,
    /// When silent leaders may be looked up again.
    next_lookup: Duration,
}

impl<T: Default> Dispatcher<T> {
    pub(super) fn new(settings: SendSettings) -> Self {
        Self {
            settings,
            windows: BTreeMap::new(),
            idle: BTreeMap::new(),
            by_correlation: HashMap::new(),
            identity: None,
            transactional_id: None,
            next_correlation: 0,
            last_served: None,
            next_lookup: Duration::ZERO,
        }
    }

    /// Removes the batches that can be sent now from the accumulator. The caller encodes them and passes them to
    /// [`Dispatcher::send`] in the same order.
    pub(super) fn drain(&mut self, accumulator: &mut Accumulator<T>, round: &mut Round<'_, T>) -> Vec<QueuedBatch<T>> {
        let settings = self.settings;
        let mut drained = Vec::new();
        for slot in accumulator.free_replaced(|slot| self.windows.contains_key(slot)) {
            self.idle.remove(&slot);
        }

        for slot in accumulator.filled().collect::<Vec<_>>() {
            let (topic, partition) = accumulator.partition(slot);
            let is_transactional = self.transactional_id.is_some();
            let new = || {
                Box::new(Window::new(
                    topic.clone(),
                    partition,
                    settings.is_idempotent,
                    is_transactional,
                    settings.waits_for_room,
                ))
            };
            let window = self.windows.entry(slot).or_insert_with(|| self.idle.remove(&slot).unwrap_or_else(new));
            window.topic_id = accumulator.topic_id(slot);

            let needs_producer_id = window.needs_producer_id() && self.identity.is_none();
            round.needs_producer_id |= needs_producer_id;
            if round.metadata.route(topic, partition).is_none() {
                round.unrouted.insert(topic.clone());
                continue;
            }
            if window.has_to_send() || needs_producer_id {
                continue;
            }

            // A partition with no batch in flight sends without lingering. `Acks::None` is excluded: it never has
            // batches in flight, so every record would be sent in a batch of its own.
            let mut is_idle = settings.acks != Acks::None && window.is_idle();
            for _ in 0..window.room(round.now, settings.in_flight_max).min(settings.encoded_at_once) {
                let Some(batch) = accumulator.take(slot, round.now, is_idle) else { break };
                drained.push(batch);
                is_idle = false;
            }
        }
        drained
    }

    /// Queues the encoded batches in the send windows of their partitions. Then adds the batches that can be sent now
    /// to `round.requests`.
    ///
    /// `open` returns the stream to a route's broker, or `None` if that stream has no room for a request.
    pub(super) fn send(
        &mut self,
        encoded: Vec<Encoded<T>>,
        round: &mut Round<'_, T>,
        mut open: impl FnMut(&Route) -> Option<StreamId>,
    ) {
        for batch in encoded {
            match batch {
                Ok(batch) => self.windows.get_mut(&batch.slot).expect("`drain` created it").push(batch),
                Err(failed) => round.completions.push(failed),
            }
        }

        for slot in self.turns() {
            self.send_partition(slot, round, &mut open);
        }

        self.check_silent_leaders(round);
        self.idle.extend(self.windows.extract_if(.., |_, window| window.is_idle() && window.retry_at <= round.now));
    }

    /// Handles batches that wait long for their ack. Marks a stream as stuck after `ack_timeout`, or sooner if the
    /// partition has another leader by now. Before that, asks for the topic's leaders to be looked up.
    fn check_silent_leaders(&mut self, round: &mut Round<'_, T>) {
        let unanswered =
            if self.settings.is_idempotent { Unanswered::RepeatableWrites } else { Unanswered::OtherWrites };
        let is_lookup_due = self.next_lookup <= round.now;
        for window in self.windows.values() {
            let Some((stream, sent_at)) = window.stream.zip(window.oldest_sent_at()) else { continue };
            let is_silent = sent_at + SILENCE <= round.now;
            let leader = || round.metadata.route(&window.topic, window.partition).map(|route| route.broker);
            let is_replaced = || leader().is_some_and(|it| Some(it) != window.broker);
            if sent_at + self.settings.ack_timeout <= round.now
                || unanswered.is_overdue(round.now - sent_at) && is_replaced()
            {
                round.stuck.insert(stream);
            } else if is_silent && is_lookup_due {
                round.unrouted.insert(window.topic.clone());
                self.next_lookup = round.now + SILENCE;
            }
        }
    }

    /// Returns all partitions in round-robin order, starting after the one that was served last.
    fn turns(&self) -> Vec<Slot> {
        let Some(last) = self.last_served else { return self.windows.keys().copied().collect() };
        let after = self.windows.range((Bound::Excluded(last), Bound::Unbounded));
        let before = self.windows.range(..=last);
        after.chain(before).map(|(slot, _)| *slot).collect()
    }

    /// Adds a partition's batches to the request for its leader, as far as the window and the request have room.
    fn send_partition(
        &mut self,
        slot: Slot,
        round: &mut Round<'_, T>,
        open: &mut impl FnMut(&Route) -> Option<StreamId>,
    ) {
        let Some(window) = self.windows.get_mut(&slot) else { return };
        let settings = self.settings;
        while window.has_to_send() && window.may_send(round.now, settings.in_flight_max) {
            if window.needs_producer_id() {
                let Some((id, epoch)) = self.identity else {
                    round.needs_producer_id = true;
                    return;
                };
                window.start_epoch(id, epoch);
            }

            let Some(route) = round.metadata.route(&window.topic, window.partition) else {
                round.unrouted.insert(window.topic.clone());
                return;
            };
            if window.topic_id.is_some_and(|id| id != route.topic_id) {
                return;
            }
            let Some(stream) = open(&route) else { return };
            if window.stream.is_some_and(|current| current != stream) {
                // The leader has changed. To keep the order, send nothing to the new leader until the batches in flight
                // to the old one are acknowledged or have failed.
                return;
            }

            let request = round.requests.entry(stream).or_default();
            let request_bytes: usize = request.iter().map(|batch| batch.record_batch.len()).sum();
            let next_bytes = window.next_bytes().unwrap_or_default();
            if !request.is_empty() && request_bytes.saturating_add(next_bytes) > settings.request_bytes {
                return;
            }

            let correlation_id = self.next_correlation;
            let partition = window.partition.get();
            window.broker = Some(route.broker);
            let Some(batch) = window.send(round.now, stream, correlation_id) else { return };
            self.next_correlation += 1;
            self.last_served = Some(slot);
            request.push(v1::ProduceBatch {
                correlation_id,
                topic: Some(v1::TopicRef::from(&TopicSelector::Id(route.topic_id))),
                partition,
                record_batch: batch.records.bytes().clone(),
                traceparent: batch.trace.map(|trace| trace.to_string()),
                transactional_id: self.transactional_id.clone(),
                expected_offset: batch.expected_offset.map(Offset::get),
            });

            if settings.acks != Acks::None {
                self.by_correlation.insert(correlation_id, slot);
            } else {
                round.completions.extend(window.complete_unacked());
            }
        }
    }

    /// Handles an ack. Returns the partition of its batch, if known.
    pub(super) fn acked(
        &mut self,
        correlation: u64,
        result: Result<Appended, BrokerError>,
        moment: Moment,
    ) -> (Option<(TopicName, PartitionId)>, Vec<Completion<T>>) {
        let Some(slot) = self.by_correlation.remove(&correlation) else { return (None, Vec::new()) };
        let Some(window) = self.windows.get_mut(&slot) else { return (None, Vec::new()) };
        let done = window.acked(correlation, result, moment, self.settings.backoff);
        let partition = (window.topic.clone(), window.partition);
        if window.retired.is_some() {
            self.drop_retired_producer_id();
        }
        (Some(partition), done)
    }

    /// Discards the current producer id if any partition has marked it as unusable.
    fn drop_retired_producer_id(&mut self) {
        let present = self.identity.map(|(id, _)| id);
        if present.is_some() && self.windows.values().any(|window| window.retired == present) {
            self.identity = None;
        }
    }

    /// Handles the loss of a stream. Returns the topics that had batches in flight on that stream.
    pub(super) fn stream_lost(
        &mut self,
        stream: StreamId,
        error: &CallError,
        moment: Moment,
    ) -> (BTreeSet<TopicName>, Vec<Completion<T>>) {
        let is_on = |window: &Window<T>| window.stream == Some(stream);
        self.by_correlation.retain(|_, slot| !self.windows.get(slot).is_some_and(|window| is_on(window)));
        let mut topics = BTreeSet::new();
        let mut done = Vec::new();
        for window in self.windows.values_mut().filter(|window| is_on(window)) {
            topics.insert(window.topic.clone());
            done.extend(window.stream_lost(error, moment, self.settings.backoff));
        }
        self.drop_retired_producer_id();
        (topics, done)
    }

    /// Returns all topics that the producer has written to.
    pub(super) fn topics(&self) -> Vec<TopicName> {
        let windows = self.windows.values().chain(self.idle.values());
        let topics: BTreeSet<TopicName> = windows.map(|window| window.topic.clone()).collect();
        topics.into_iter().collect()
    }

    /// Forgets and returns the topics that have no batches, and that the metadata no longer has.
    pub(super) fn forget_deleted(&mut self, accumulator: &mut Accumulator<T>, metadata: &Metadata) -> Vec<TopicName> {
        let mut deleted: Vec<_> =
            accumulator.topics().filter(|it| metadata.topic(it.as_str()).is_none()).cloned().collect();
        deleted.retain(|topic| {
            // A transaction cannot change its producer id, so it keeps its sequences until the next one begins.
            let is_used = |slot: &Slot| {
                self.windows.contains_key(slot) || self.transactional_id.is_some() && self.idle.contains_key(slot)
            };
            let Some(slots) = accumulator.forget(topic, is_used) else { return false };
            for slot in slots {
                // The topic may still exist, and only be hidden from this client. Its partitions would then mistake a
                // new sequence 0 under the same producer id for a duplicate, so the producer needs a new id.
                if self.idle.remove(&slot).is_some() {
                    self.identity = None;
                }
            }
            true
        });
        deleted
    }

    /// Sets the producer id and epoch that a broker has assigned.
    pub(super) fn set_producer_id(&mut self, id: ProducerId, epoch: ProducerEpoch) {
        self.identity = Some((id, epoch));
    }

    /// Makes the next batches part of a transaction. The caller has discarded all earlier ones.
    pub(super) fn begin(&mut self, transactional_id: String, id: ProducerId, epoch: ProducerEpoch) {
        debug_assert!(self.windows.is_empty() && self.idle.is_empty(), "sequences start at 0");
        self.transactional_id = Some(transactional_id);
        self.identity = Some((id, epoch));
    }

    /// Fails all batches, and forgets the sequences. Acks for the batches in flight will be ignored.
    pub(super) fn discard(
        &mut self,
        accumulator: &mut Accumulator<T>,
        error: impl Fn(TopicName, PartitionId) -> ProduceError,
    ) -> Vec<Completion<T>> {
        self.idle.clear();
        self.by_correlation.clear();
        let windows = std::mem::take(&mut self.windows).into_values();
        let mut done: Vec<Completion<T>> = windows.flat_map(|window| window.discard(&error)).collect();
        done.extend(accumulator.take_created_until(Duration::MAX).into_iter().map(|batch| batch.failed(&error)));
        done
    }

    /// Fails all batches that have exceeded the delivery timeout.
    pub(super) fn expire(&mut self, accumulator: &mut Accumulator<T>, now: Duration) -> Vec<Completion<T>> {
        if self.settings.outlasts_full_disks {
            for (slot, window) in &mut self.windows {
                if window.restart_timeouts_after_full_disk(now) {
                    accumulator.restart_timeouts(*slot, now);
                }
            }
        }

        let after = self.settings.delivery_timeout;
        let Some(deadline) = now.checked_sub(after) else { return Vec::new() };
        let mut done: Vec<Completion<T>> =
            self.windows.values_mut().flat_map(|window| window.expire(deadline, after)).collect();
        self.drop_retired_producer_id();

        let unsent = accumulator.take_created_until(deadline).into_iter();
        let timed_out =
            |topic, partition| ProduceError::TimedOut { topic, partition, after, may_be_stored: false, cause: None };
        done.extend(unsent.map(|batch| batch.failed(timed_out)));
        done
    }

    /// Returns the next time after `now` at which work becomes due. Ignores work that is already due, because such work
    /// is blocked until an event arrives: an ack, a known leader, or room on a stream.
    pub(super) fn wakes_at(&self, accumulator: &Accumulator<T>, now: Duration) -> Option<Duration> {
        let settings = self.settings;
        let of_windows = self.windows.values().flat_map(|window| {
            let expires = window.oldest_created_at().map(|at| at + settings.delivery_timeout);
            let after = |wait| window.oldest_sent_at().map(|at| at + wait);
            let lookup = after(SILENCE).map(|at| at.max(self.next_lookup));
            let leave = Unanswered::RepeatableWrites.grace().and_then(after);
            [Some(window.retry_at), expires, after(settings.ack_timeout), leave, lookup]
        });
        let of_queues = accumulator.filled().flat_map(|slot| {
            let expires = accumulator.oldest_created_at(slot).map(|at| at + settings.delivery_timeout);
            [accumulator.ready_at(slot), expires]
        });
        of_windows.chain(of_queues).flatten().filter(|at| *at > now).min()
    }

    /// Returns when the oldest unfinished batch was created, and why it waits.
    pub(super) fn longest_wait(&self, accumulator: &Accumulator<T>) -> Option<(Duration, String)> {
        let in_windows = self.windows.iter().filter_map(|(slot, window)| Some((window.oldest_created_at()?, *slot)));
        let queued = accumulator.filled().filter_map(|slot| Some((accumulator.oldest_created_at(slot)?, slot)));
        let (created_at, slot) = in_windows.chain(queued).min()?;
        Some((created_at, self.windows.get(&slot).or_else(|| self.idle.get(&slot))?.obstacle()))
    }

    /// Makes the next batches start with a new producer id. That is needed after [`Dispatcher::discard`], which forgets
    /// the sequences of the current one.
    pub(super) const fn forget_producer_id(&mut self) {
        self.identity = None;
    }

    /// Returns the number of the oldest batch that is neither acknowledged nor failed.
    pub(super) fn oldest(&self, accumulator: &Accumulator<T>) -> Option<BatchNumber> {
        let in_windows = self.windows.values().filter_map(|window| window.oldest());
        in_windows.chain(accumulator.oldest()).min()
    }
}
