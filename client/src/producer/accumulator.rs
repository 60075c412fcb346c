//! The accumulator: collects records in batches, with one queue for each partition. Does no I/O and reads no clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tidelog_proto::api::TraceContext;
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, PushError};
use tidelog_proto::ids::{Offset, PartitionId, TopicId, TopicName};

use super::batch::{Batch, BatchNumber, Completion, Encoded, Slot};
use crate::{ProduceError, SendError};

#[derive(Clone, Copy, Debug)]
pub(super) struct BatchSettings {
    pub(super) compression: Compression,
    /// The size at which a batch is full, before compression. A larger record gets its own batch.
    pub(super) batch_bytes: u32,
    /// The maximum size of a batch, before compression.
    pub(super) batch_bytes_max: u32,
    /// The maximum total size of the records that are not yet acknowledged or failed.
    pub(super) buffer_bytes: usize,
    /// How long a batch waits for more records while other batches of its partition are in flight.
    pub(super) linger: Duration,
    pub(super) is_transactional: bool,
}

/// Unused preallocated memory may take up to `1 / RESERVED_SHARE` of the buffer size. That is enough for a few busy
/// partitions, and adds little to the producer's memory.
const RESERVED_SHARE: usize = 8;

/// A batch that collects records of one partition. `T` holds the tokens through which the outcome of each record is
/// reported.
#[derive(Debug)]
pub(super) struct QueuedBatch<T> {
    slot: Slot,
    topic: TopicName,
    partition: PartitionId,
    number: BatchNumber,
    builder: BatchBuilder,
    tokens: T,
    /// The trace context of the first sampled record in the batch.
    trace: Option<TraceContext>,
    created_at: Duration,
    /// The bytes that the batch's records occupy in the producer's buffer.
    pub(super) buffered_bytes: usize,
    /// The memory that was preallocated for the batch. Once the next batch has started, only the unused part counts.
    reserved_bytes: u32,
    /// Whether the batch is sent without lingering, because it is full or a flush is waiting for it.
    is_closed: bool,
    /// The base offset that the batch must get, if it is a conditional append.
    expected_offset: Option<Offset>,
}

impl<T> QueuedBatch<T> {
    /// Returns the part of `reserved_bytes` that records fill. Those records count towards the buffer already.
    fn used_reserved_bytes(&self) -> u32 {
        self.reserved_bytes.min(u32::try_from(self.builder.encoded_bytes()).unwrap_or(u32::MAX))
    }

    /// Encodes and compresses the batch, which may take milliseconds.
    pub(super) fn encode(self) -> Encoded<T> {
        let Self { slot, topic, partition, number, builder, tokens, trace, created_at, buffered_bytes, .. } = self;
        match builder.finish() {
            Ok(records) => Ok(Batch {
                slot,
                number,
                records,
                stamp: None,
                trace,
                expected_offset: self.expected_offset,
                tokens,
                buffered_bytes,
                created_at,
                sent_at: Duration::ZERO,
                correlation: 0,
                may_be_stored: false,
                is_abandoned: false,
            }),
            Err(error) => {
                let result = Err(ProduceError::Encode { topic, partition, error });
                Err(Completion { tokens, buffered_bytes, result })
            }
        }
    }

    /// Fails the batch, which was never sent.
    pub(super) fn failed(self, error: impl FnOnce(TopicName, PartitionId) -> ProduceError) -> Completion<T> {
        let result = Err(error(self.topic, self.partition));
        Completion { tokens: self.tokens, buffered_bytes: self.buffered_bytes, result }
    }
}

/// The queues of all partitions.
///
/// Invariants: a queue holds batches in the order of their creation, and only its last batch accepts records. A record
/// counts towards `buffered_bytes` until `release` is called for it, even after it has left the queue.
#[derive(Debug)]
pub(super) struct Accumulator<T> {
    pub(super) settings: BatchSettings,
    queues: Vec<PartitionQueue<T>>,
    /// The slots of each topic, indexed by partition.
    slots: BTreeMap<TopicName, Vec<Option<Slot>>>,
    /// The slots of forgotten topics, for reuse.
    free: Vec<Slot>,
    /// The slots of deleted topics whose name now belongs to a new topic. Each is kept until its last batch has failed.
    replaced: Vec<Slot>,
    /// The partitions that have queued records.
    filled: BTreeSet<Slot>,
    next_number: u64,
    pub(super) buffered_bytes: usize,
    /// The sum of `reserved_bytes` of the queued batches: an upper bound for their unused preallocated memory.
    pub(super) reserved_bytes: usize,
}

#[derive(Debug)]
struct PartitionQueue<T> {
    topic: TopicName,
    /// Set if the batches must not reach a later topic with the same name.
    topic_id: Option<TopicId>,
    partition: PartitionId,
    batches: VecDeque<QueuedBatch<T>>,
    /// The size of the last batch that left the queue, before compression; 0 before the first.
    last_batch_bytes: usize,
}

impl<T: Default> Accumulator<T> {
    pub(super) const fn new(settings: BatchSettings) -> Self {
        Self {
            settings,
            queues: Vec::new(),
            slots: BTreeMap::new(),
            free: Vec::new(),
            replaced: Vec::new(),
            filled: BTreeSet::new(),
            next_number: 0,
            buffered_bytes: 0,
            reserved_bytes: 0,
        }
    }

    /// Returns the slot of a partition: the index of the partition's queue. Creates the queue on first use.
    pub(super) fn slot(&mut self, topic: &TopicName, partition: PartitionId) -> Slot {
        let number = partition.get() as usize;
        if let Some(Some(slot)) = self.slots.get(topic).and_then(|of_topic| of_topic.get(number)) {
            return *slot;
        }

        let slot = self.free.pop().unwrap_or(Slot(self.queues.len()));
        let queue = PartitionQueue {
            topic: topic.clone(),
            topic_id: None,
            partition,
            batches: VecDeque::new(),
            last_batch_bytes: 0,
        };
        match self.queues.get_mut(slot.0) {
            Some(reused) => *reused = queue,
            None => self.queues.push(queue),
        }

        let of_topic = self.slots.entry(topic.clone()).or_default();
        of_topic.resize(of_topic.len().max(number + 1), None);
        of_topic[number] = Some(slot);
        slot
    }

    /// Returns the topics that have slots.
    pub(super) fn topics(&self) -> impl Iterator<Item = &TopicName> {
        self.slots.keys()
    }

    /// Frees and returns the slots of a topic. Does nothing and returns `None` if any of them has queued records, or
    /// `is_used` is true for it.
    pub(super) fn forget(&mut self, topic: &TopicName, is_used: impl Fn(&Slot) -> bool) -> Option<Vec<Slot>> {
        if self.slots.get(topic)?.iter().flatten().any(|slot| self.filled.contains(slot) || is_used(slot)) {
            return None;
        }
        let slots: Vec<Slot> = self.slots.remove(topic)?.into_iter().flatten().collect();
        for slot in &slots {
            self.queues[slot.0].batches.shrink_to_fit();
        }
        self.free.extend(&slots);
        Some(slots)
    }

    /// Returns a slot whose batches go only to the topic with this ID. The batches of an earlier topic keep their slot
    /// until they time out.
    pub(super) fn slot_by_id(&mut self, topic: &TopicName, id: TopicId, partition: PartitionId) -> Slot {
        let mut slot = self.slot(topic, partition);
        if self.topic_id(slot).is_some_and(|earlier| earlier != id) {
            if let Some(of_topic) = self.slots.get_mut(topic) {
                of_topic[partition.get() as usize] = None;
            }
            self.replaced.push(slot);
            slot = self.slot(topic, partition);
        }
        self.queues[slot.0].topic_id = Some(id);
        slot
    }

    /// Frees and returns the slots of replaced topics, unless they have queued records or are used.
    pub(super) fn free_replaced(&mut self, is_used: impl Fn(&Slot) -> bool) -> Vec<Slot> {
        let slots: Vec<Slot> =
            self.replaced.extract_if(.., |slot| !self.filled.contains(slot) && !is_used(slot)).collect();
        self.free.extend(&slots);
        slots
    }

    pub(super) fn topic_id(&self, slot: Slot) -> Option<TopicId> {
        self.queues[slot.0].topic_id
    }

    pub(super) fn partition(&self, slot: Slot) -> (&TopicName, PartitionId) {
        let queue = &self.queues[slot.0];
        (&queue.topic, queue.partition)
    }

    /// Returns the partitions that have queued records.
    pub(super) fn filled(&self) -> impl Iterator<Item = Slot> {
        self.filled.iter().copied()
    }

    /// Appends a record that takes `bytes` of the buffer. After an error, the accumulator is unchanged.
    ///
    /// `now` is called only if the record starts a new batch. `join` registers the record in the batch's `tokens`,
    /// through which its outcome is reported. Returns the result of `join`, and whether to wake the sender task. A
    /// wake-up is needed if the queue was empty or a batch is now full.
    pub(super) fn append<J>(
        &mut self,
        slot: Slot,
        record: &NewRecord<'_>,
        bytes: usize,
        trace: Option<TraceContext>,
        now: impl FnOnce() -> Duration,
        join: impl FnOnce(&mut T) -> J,
    ) -> Result<(J, bool), SendError> {
        let PartitionQueue { topic, partition, batches, last_batch_bytes, .. } = &mut self.queues[slot.0];
        let buffer_bytes = self.settings.buffer_bytes;
        if self.buffered_bytes.saturating_add(bytes) > buffer_bytes {
            return Err(SendError::BufferFull { topic: topic.clone(), buffer_bytes, waited: Duration::ZERO });
        }

        let was_empty = batches.is_empty();
        let open = batches.back_mut().filter(|batch| !batch.is_closed);
        // Any error means that the record does not fit into this batch.
        let starts_batch = open.is_none_or(|open| open.builder.push(record).is_err());
        if starts_batch {
            let last_bytes = batches.back().map_or(*last_batch_bytes, |full| full.builder.encoded_bytes());
            let used_bytes = batches.back().map_or(0, QueuedBatch::used_reserved_bytes);
            let reserved_bytes = self.settings.reserve_bytes(last_bytes, self.reserved_bytes - used_bytes as usize);
            let builder = self.settings.create_batch(topic, record, reserved_bytes)?;
            if let Some(full) = batches.back_mut() {
                full.is_closed = true;
                full.reserved_bytes -= used_bytes;
                self.reserved_bytes -= used_bytes as usize;
            }

            batches.push_back(QueuedBatch {
                slot,
                topic: topic.clone(),
                partition: *partition,
                number: BatchNumber(self.next_number),
                builder,
                tokens: T::default(),
                trace: None,
                created_at: now(),
                buffered_bytes: 0,
                reserved_bytes,
                is_closed: false,
                expected_offset: None,
            });
            self.next_number += 1;
            self.reserved_bytes += reserved_bytes as usize;
        }

        let batch = batches.back_mut().expect("an empty queue has just got a batch");
        let joined = join(&mut batch.tokens);
        batch.trace = batch.trace.or(trace.filter(|trace| trace.is_sampled));
        batch.buffered_bytes += bytes;
        self.buffered_bytes += bytes;
        if was_empty {
            self.filled.insert(slot);
        }

        let is_full = batch.builder.encoded_bytes() >= self.settings.batch_bytes as usize;
        batch.is_closed |= is_full;
        Ok((joined, starts_batch || is_full))
    }

    /// Queues a complete batch that must get `expected_offset`, behind the other batches of its partition. The caller
    /// has reserved `bytes` of the buffer.
    pub(super) fn append_conditional(
        &mut self,
        slot: Slot,
        (builder, bytes): (BatchBuilder, usize),
        expected_offset: Offset,
        tokens: T,
        now: Duration,
    ) {
        let PartitionQueue { topic, partition, batches, .. } = &mut self.queues[slot.0];
        batches.back_mut().into_iter().for_each(|open| open.is_closed = true);
        batches.push_back(QueuedBatch {
            slot,
            topic: topic.clone(),
            partition: *partition,
            number: BatchNumber(self.next_number),
            builder,
            tokens,
            trace: None,
            created_at: now,
            buffered_bytes: bytes,
            reserved_bytes: 0,
            is_closed: true,
            expected_offset: Some(expected_offset),
        });
        self.next_number += 1;
        self.buffered_bytes += bytes;
        self.filled.insert(slot);
    }

    /// Removes and returns the next batch of a partition if it is ready to send. A batch is ready if it is closed, if
    /// its linger time has passed, or if the partition has no batch in flight (`is_idle`).
    pub(super) fn take(&mut self, slot: Slot, now: Duration, is_idle: bool) -> Option<QueuedBatch<T>> {
        let first = self.queues[slot.0].batches.front()?;
        let is_ready = is_idle || first.is_closed || first.created_at + self.settings.linger <= now;
        if is_ready { self.take_first(slot) } else { None }
    }

    /// Removes the first batch of a partition from its queue.
    fn take_first(&mut self, slot: Slot) -> Option<QueuedBatch<T>> {
        let queue = &mut self.queues[slot.0];
        let first = queue.batches.pop_front()?;
        queue.last_batch_bytes = first.builder.encoded_bytes();
        self.reserved_bytes -= first.reserved_bytes as usize;
        if queue.batches.is_empty() {
            self.filled.remove(&slot);
        }
        Some(first)
    }

    /// Returns when the next batch of a partition stops lingering and is ready to send.
    pub(super) fn ready_at(&self, slot: Slot) -> Option<Duration> {
        let first = self.queues[slot.0].batches.front()?;
        Some(if first.is_closed { first.created_at } else { first.created_at + self.settings.linger })
    }

    /// Returns the creation time of the oldest batch of a partition.
    pub(super) fn oldest_created_at(&self, slot: Slot) -> Option<Duration> {
        self.queues[slot.0].batches.front().map(|batch| batch.created_at)
    }

    /// Restarts the delivery timeout of a partition's batches at `now`.
    pub(super) fn restart_timeouts(&mut self, slot: Slot, now: Duration) {
        self.queues[slot.0].batches.iter_mut().for_each(|batch| batch.created_at = now);
    }

    /// Removes the batches that were created at or before `deadline`.
    pub(super) fn take_created_until(&mut self, deadline: Duration) -> Vec<QueuedBatch<T>> {
        let mut taken = Vec::new();
        for slot in self.filled.clone() {
            while self.oldest_created_at(slot).is_some_and(|created_at| created_at <= deadline) {
                taken.extend(self.take_first(slot));
            }
        }
        taken
    }

    /// Closes all batches, so that they are sent without lingering. Returns the number that the next new batch will
    /// get.
    pub(super) fn close_batches(&mut self) -> BatchNumber {
        for slot in &self.filled {
            for batch in &mut self.queues[slot.0].batches {
                batch.is_closed = true;
            }
        }
        BatchNumber(self.next_number)
    }

    /// Returns the number of the oldest queued batch.
    pub(super) fn oldest(&self) -> Option<BatchNumber> {
        self.filled.iter().filter_map(|slot| self.queues[slot.0].batches.front()).map(|batch| batch.number).min()
    }

    /// Returns the partitions of a topic that fill the buffer: those with more than a quarter of the average backlog.
    /// Returns none unless the topic's queued records take more of the buffer than is free.
    pub(super) fn congested(&self, topic: &TopicName) -> Vec<PartitionId> {
        let free = self.settings.buffer_bytes - self.buffered_bytes;
        let Some(slots) = self.slots.get(topic).filter(|_| self.buffered_bytes > free) else { return Vec::new() };
        let queues = || slots.iter().flatten().map(|slot| &self.queues[slot.0]);
        let bytes = |queue: &PartitionQueue<T>| queue.batches.iter().map(|it| it.buffered_bytes).sum::<usize>();
        let total: usize = queues().map(bytes).sum();
        queues().filter(|it| total > free && bytes(it) > total / slots.len() / 4).map(|it| it.partition).collect()
    }

    pub(super) const fn settings(&self) -> BatchSettings {
        self.settings
    }

    /// Releases room in the buffer.
    pub(super) fn release(&mut self, bytes: usize) {
        self.buffered_bytes = self.buffered_bytes.checked_sub(bytes).expect("released bytes were appended before");
    }
}

impl BatchSettings {
    /// Returns how many bytes to preallocate for a new batch: slightly more than the size of the partition's previous
    /// batch, within the limit for all preallocations. A batch without preallocated memory grows as records are added.
    fn reserve_bytes(&self, last_batch_bytes: usize, reserved_bytes: usize) -> u32 {
        let wanted = last_batch_bytes.saturating_add(last_batch_bytes / 8);
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX).min(self.batch_bytes);
        let reserved_bytes_max = self.buffer_bytes / RESERVED_SHARE;
        if reserved_bytes.saturating_add(wanted as usize) <= reserved_bytes_max { wanted } else { 0 }
    }

    /// Creates a batch with this record. If the record exceeds the usual batch size, the batch contains only this
    /// record.
    fn create_batch(
        &self,
        topic: &TopicName,
        record: &NewRecord<'_>,
        reserve_bytes: u32,
    ) -> Result<BatchBuilder, SendError> {
        let limit = "batch_bytes_max";
        let batch_bytes_max = self.batch_bytes_max;
        let mut bytes = u64::from(batch_bytes_max) + 1;
        // Try the usual batch size first, and then the maximum, which a single large record may use.
        for limit in [self.batch_bytes, batch_bytes_max] {
            let mut builder = BatchBuilder::new(self.compression).batch_bytes_max(limit).reserve(reserve_bytes);
            match builder.push(record) {
                Ok(()) => return Ok(if self.is_transactional { builder.transactional() } else { builder }),
                Err(PushError::RecordTooLarge { batch_bytes, .. }) => bytes = batch_bytes,
                Err(PushError::Full { .. } | PushError::TimestampDelta { .. }) => {}
            }
        }
        Err(SendError::RecordTooLarge { topic: topic.clone(), limit, bytes, bytes_max: batch_bytes_max.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_preallocated_however_many_wait() {
        let (batch_bytes, buffer_bytes, value) = (10_000, 1_000_000, [0; 1000]);
        let (compression, linger) = (Compression::None, Duration::ZERO);
        let (batch_bytes_max, is_transactional) = (batch_bytes, false);
        let settings =
            BatchSettings { compression, batch_bytes, batch_bytes_max, buffer_bytes, linger, is_transactional };
        let mut accumulator = Accumulator::<()>::new(settings);
        let slot = accumulator.slot(&TopicName::new("t").unwrap(), PartitionId::new(0));
        let record = NewRecord { value: Some(&value), ..NewRecord::default() };
        for number in 0..buffer_bytes / value.len() {
            accumulator.append(slot, &record, value.len(), None, || Duration::ZERO, |()| ()).unwrap();
            let open = accumulator.queues[0].batches.back().unwrap();
            assert!(open.number.0 == 0 || open.reserved_bytes == batch_bytes, "record {number}");
        }
    }
}
