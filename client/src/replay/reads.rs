//! Reads ranges of offsets through one consumer, and so on one stream for each broker.
//!
//! The consumer has a fixed number of slots, and each read borrows one. The work of the consumer and the state at the
//! brokers therefore do not grow with the number of partitions.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll};

use tidelog_proto::batch::BatchError;
use tidelog_proto::ids::{Offset, PartitionId, TopicId, TopicName};

use super::cursor::{OffsetsLeft, ReplayCursor};
use crate::consumer::fetch::partition::{Assignment, Slot};
use crate::{
    CallError, ConsumeError, ConsumedBatch, ConsumedRecord, Consumer, ConsumerBuilder, ConsumerConfigError, Position,
};

/// How many partitions are read at a time: enough to hide the latency of the network, and far below the default of
/// `fetch_partitions_max`.
const READS_MAX: usize = 128;

/// The reads in progress. Partitions are named by their index in the cursor.
#[derive(Debug)]
pub(super) struct Reads {
    consumer: Consumer,
    topic: Arc<TopicName>,
    topic_id: TopicId,
    /// The partitions as they were at the start.
    partitions: Vec<OffsetsLeft>,
    free: Vec<Slot>,
    /// At most one read for each partition.
    running: BTreeMap<PartitionId, Running>,
}

#[derive(Clone, Copy, Debug)]
struct Running {
    index: usize,
    slot: Slot,
}

/// What has happened to a read.
#[derive(Debug)]
pub(super) enum ReadEvent {
    /// The next batch. Its records may reach beyond the read, but not beyond the range of the replay.
    Batch(usize, ConsumedBatch),
    /// All batches of the read were returned.
    Complete(usize),
    /// The broker has no room for the read, which must be started again.
    Postponed(usize),
    /// The read has failed.
    Failed(usize, ConsumeError),
    /// The consumer has stopped, and with it all reads.
    Stopped(ConsumeError),
}

/// What an order of records has found.
#[derive(Debug)]
pub(super) enum Step {
    /// The next record, with the index of its partition.
    Record(usize, ConsumedRecord),
    /// The partition with this index has no more records in the range.
    PartitionEnded(usize),
    /// A partition cannot be read any further. All of its earlier records were returned.
    Failed(ConsumeError),
    /// All partitions have ended.
    Ended,
}

impl Reads {
    /// Starts a consumer whose slots are all free. The cursor has at least one partition.
    pub(super) async fn start(
        mut builder: ConsumerBuilder,
        cursor: &ReplayCursor,
    ) -> Result<Self, ConsumerConfigError> {
        let slot_count = READS_MAX.min(cursor.partitions.len());
        for left in &cursor.partitions[..slot_count] {
            let start = Position::Offset(Offset::ZERO);
            builder = builder.assign_until(cursor.topic.as_str(), left.partition.get(), start, Offset::ZERO);
        }
        let consumer = builder.build().await?;
        consumer.keep_idle_streams();
        Ok(Self {
            consumer,
            topic: Arc::new(cursor.topic.clone()),
            topic_id: cursor.topic_id,
            partitions: cursor.partitions.clone(),
            free: (0..slot_count).map(Slot).collect(),
            running: BTreeMap::new(),
        })
    }

    /// Checks whether another read can begin.
    pub(super) const fn has_room(&self) -> bool {
        !self.free.is_empty()
    }

    /// Begins to read offsets of a partition that has no read. Requires [`Reads::has_room`].
    pub(super) fn begin(&mut self, index: usize, offsets: Range<Offset>) {
        let slot = self.free.pop().expect("the caller has checked for room");
        let partition = self.partitions[index].partition;
        self.assign(slot, partition, offsets);
        self.running.insert(partition, Running { index, slot });
    }

    /// Ends the read of a partition, if it has one, and drops the batches that were not returned yet.
    pub(super) fn cancel(&mut self, index: usize) {
        let partition = self.partitions[index].partition;
        if let Some(Running { slot, .. }) = self.running.remove(&partition) {
            self.assign(slot, partition, Offset::ZERO..Offset::ZERO);
            self.free.push(slot);
        }
    }

    /// Returns the next event. Without a running read, it stays pending.
    pub(super) fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<ReadEvent> {
        let has_ended = match self.consumer.poll_next_batch(context) {
            Poll::Ready(Some(Ok(mut batch))) => {
                let index = self.running[&batch.partition].index;
                // Brokers send whole batches. Using all of the last one saves reading it again.
                batch.end = Some(self.partitions[index].end);
                return Poll::Ready(ReadEvent::Batch(index, batch));
            }
            Poll::Ready(Some(Err(error))) => return Poll::Ready(self.failed(error)),
            Poll::Ready(None) => true,
            Poll::Pending => false,
        };
        let slots = self.running.values().map(|running| running.slot);
        match self.consumer.first_complete(slots).and_then(|partition| self.running.remove(&partition)) {
            Some(Running { index, slot }) => {
                self.free.push(slot);
                Poll::Ready(ReadEvent::Complete(index))
            }
            None if has_ended && !self.running.is_empty() => {
                Poll::Ready(ReadEvent::Stopped(ConsumeError::Cluster(CallError::Closed)))
            }
            None => Poll::Pending,
        }
    }

    fn failed(&mut self, error: ConsumeError) -> ReadEvent {
        let running = error.partition().and_then(|(_, partition)| self.running.remove_entry(&partition));
        let Some((partition, Running { index, slot })) = running else { return ReadEvent::Stopped(error) };
        // Otherwise the consumer would keep warning of a stopped partition.
        self.assign(slot, partition, Offset::ZERO..Offset::ZERO);
        let is_stream_full = matches!(&error, ConsumeError::Refused { error, .. }
            if error.limit().is_some_and(|limit| limit.name == "fetch_partitions_max"));
        // Giving up the slot lowers the number of reads, until it fits the broker's limit.
        if !is_stream_full || self.running.is_empty() {
            self.free.push(slot);
        }
        if is_stream_full { ReadEvent::Postponed(index) } else { ReadEvent::Failed(index, error) }
    }

    fn assign(&self, slot: Slot, partition: PartitionId, offsets: Range<Offset>) {
        let start = Position::Offset(offsets.start).into();
        let mut assignment = Assignment::new(Arc::clone(&self.topic), partition, start, Some(offsets.end));
        // With the id, the consumer notices a topic that was created again between two reads.
        assignment.topic_id = Some(self.topic_id);
        self.consumer.reassign(slot, assignment);
    }
}

/// Returns the error for a batch that cannot be decoded.
pub(super) fn corrupt(batch: &ConsumedBatch, error: BatchError) -> ConsumeError {
    let topic = TopicName::clone(&batch.topic);
    ConsumeError::Corrupt { topic, partition: batch.partition, position: Some(batch.from), error }
}
