//! State that a producer shares with its task.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_proto::api::TraceContext;
use tidelog_proto::batch::NewRecord;
use tidelog_proto::ids::PartitionId;
use tidelog_proto::key_hash::partition_for_key;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::accumulator::{Accumulator, BatchSettings};
use super::batch::Slot;
use super::delivery::BatchDeliveries;
use super::unreported::Unreported;
use crate::connection::backoff::Moment;
use crate::metadata::Topic;
use crate::partitioner::{PartitionRequest, Partitioner};
use crate::record::wall_clock_ms;
use crate::{ProduceError, RecordRef, SendError};

/// State that the producer's handles share with its task.
#[derive(Debug)]
pub(super) struct ProducerShared {
    /// The accumulator and the partitioner. `send` and the sender task hold the lock only briefly, and never across an
    /// await.
    pub(super) state: Mutex<AccumulatorState>,
    /// One permit for each free byte of the buffer, granted in the order of the `send` calls. Invariant: free permits,
    /// permits held by `send` calls, and bytes in the accumulator add up to the size of the buffer.
    pub(super) room: Semaphore,
    /// Notifies the task that there may be work.
    pub(super) wake: Notify,
    /// When the producer started. The accumulator measures all times from this instant.
    pub(super) started: Instant,
    /// Whether the producer logs warnings. One that runs inside a broker passes its failures on instead.
    pub(super) warns: bool,
    /// Shared with the deliveries of failed batches, which may be dropped at any time.
    pub(super) unreported: Arc<Unreported>,
    /// The error of the first failed batch in the current transaction; `None` unless the producer is transactional.
    pub(super) transaction_failure: Option<Mutex<Option<ProduceError>>>,
    /// Whether the cluster is known to support conditional appends.
    pub(super) checks_offsets: AtomicBool,
}

#[derive(Debug)]
pub(super) struct AccumulatorState {
    pub(super) accumulator: Accumulator<BatchDeliveries>,
    /// `None` if records must name their partition.
    pub(super) partitioner: Option<Box<dyn Partitioner>>,
    pub(super) is_closed: bool,
    /// Whether records are addressed by topic ID. If so, a record never reaches a new topic that has taken the name of
    /// a deleted one.
    pub(super) sends_by_id: bool,
}

impl ProducerShared {
    pub(super) fn new(batches: BatchSettings, partitioner: Option<Box<dyn Partitioner>>, warns: bool) -> Self {
        let accumulator = Accumulator::new(batches);
        Self {
            state: Mutex::new(AccumulatorState { accumulator, partitioner, is_closed: false, sends_by_id: false }),
            room: Semaphore::new(batches.buffer_bytes),
            wake: Notify::new(),
            started: Instant::now(),
            warns,
            // The commit of a transaction reports its failed records.
            unreported: Arc::new(Unreported::new(warns && !batches.is_transactional)),
            transaction_failure: batches.is_transactional.then(Mutex::default),
            checks_offsets: AtomicBool::new(false),
        }
    }

    /// Returns the time since the producer started.
    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn moment(&self) -> Moment {
        Moment::random(self.now())
    }

    /// Appends each record to the open batch of its partition, and stops at the first one that is rejected.
    ///
    /// `join` creates the delivery of a record; it receives the batch's deliveries, the partition and the timestamp.
    /// `room` holds the buffer space for all records. The space for accepted records stays reserved until the sender
    /// task releases it.
    pub(super) fn append(
        &self,
        topic: &Topic,
        records: &[RecordRef<'_>],
        trace: Option<TraceContext>,
        mut room: SemaphorePermit<'_>,
        mut join: impl FnMut(&mut BatchDeliveries, PartitionId, i64),
    ) -> Result<(), SendError> {
        let now_ms = wall_clock_ms();
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(SendError::Closed);
        }

        let mut last = None;
        let mut accepted_bytes = 0;
        let mut wakes = false;
        let appended = records.iter().try_for_each(|record| {
            let bytes = record.buffered_bytes();
            let partition = state.partition(topic, record, bytes)?;
            // Consecutive records usually go to the same partition, so reuse the slot of the previous one.
            let known = last.filter(|(other, _)| *other == partition);
            let (_, slot) = *last.insert(known.unwrap_or_else(|| (partition, state.slot(topic, partition))));
            let timestamp = record.timestamp_ms.unwrap_or(now_ms);
            let new = NewRecord { timestamp, key: record.key, value: record.value, headers: record.headers };
            let join = |waiting: &mut BatchDeliveries| join(waiting, partition, timestamp);
            wakes |= state.accumulator.append(slot, &new, bytes, trace, || self.now(), join)?.1;
            accepted_bytes += bytes;
            Ok(())
        });
        drop(state);

        room.split(accepted_bytes).expect("the caller has reserved room for all records").forget();
        if wakes {
            self.wake.notify_one();
        }
        appended
    }
}

impl AccumulatorState {
    fn slot(&mut self, topic: &Topic, partition: PartitionId) -> Slot {
        if self.sends_by_id {
            self.accumulator.slot_by_id(&topic.name, topic.id, partition)
        } else {
            self.accumulator.slot(&topic.name, partition)
        }
    }

    /// Returns the partition of a record, chosen by the partitioner unless the record names one.
    fn partition(
        &mut self,
        topic: &Topic,
        record: &RecordRef<'_>,
        record_bytes: usize,
    ) -> Result<PartitionId, SendError> {
        let partition_count = topic.partition_count();
        let partition = match (record.partition, &mut self.partitioner) {
            (Some(partition), _) => partition,
            (None, None) => return Err(SendError::NoPartition { topic: topic.name.clone() }),
            // If a record has no key, choose its partition by its message ID. Queues detect duplicates only within a
            // partition, so records with the same ID must go to the same partition.
            (None, Some(_)) if let Some(id) = record.keyless_message_id() => partition_for_key(id, partition_count),
            (None, Some(partitioner)) => partitioner.partition(&PartitionRequest {
                topic: &topic.name,
                key: record.key,
                record_bytes,
                partition_count,
                available: &topic.available,
            }),
        };
        if partition.get() < partition_count {
            Ok(partition)
        } else {
            Err(SendError::Partition { topic: topic.name.clone(), partition, partition_count })
        }
    }
}
