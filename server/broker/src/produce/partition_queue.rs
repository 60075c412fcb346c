//! The unacknowledged batches of one partition within a stream: appended one after another, and acknowledged in order.

use std::collections::VecDeque;
use std::sync::Arc;

use tidelog_log::LogIdentity;
use tidelog_proto::api::{Acks, TopicSelector, v1};
use tidelog_proto::batch::{ProducerStamp, RecordBatch};
use tidelog_proto::ids::PartitionId;
use tokio::time::Instant;

use super::ack_order::{AckOrder, Ticket};
use super::admission::Requirement;
use crate::connections::in_flight::BytesInFlight;
use crate::partitions::hosted::HostedPartition;
use crate::trace::AwaitedBatch;

/// The queue of one partition.
#[derive(Debug)]
pub(super) struct PartitionQueue {
    /// The topic's ID or name, whichever the client used in its first batch.
    topic: TopicSelector,
    partition: Arc<HostedPartition>,
    /// The batches that have not been passed to the log yet, in order.
    waiting: VecDeque<(PendingBatch, Content)>,
    /// Whether an append to the log is in progress. Only one runs at a time, as concurrent appends could reorder the
    /// batches.
    is_appending: bool,
    /// The acknowledgements, in the order of their batches. An entry is `None` if the client requested no
    /// acknowledgement.
    acks: AckOrder<Option<v1::ProduceAck>>,
}

/// The batch to append, or the error that rejects it.
pub(super) type Content = Result<(RecordBatch, Option<Box<Requirement>>), Box<v1::Error>>;

/// A batch that is not acknowledged yet.
#[derive(Debug)]
pub(super) struct PendingBatch {
    pub(super) ticket: Ticket,
    pub(super) info: BatchInfo,
    pub(super) hosted: Arc<HostedPartition>,
    /// The batch's share of the in-flight budget, released when the batch is acknowledged.
    _bytes: BytesInFlight,
}

/// What the session must remember about a batch until it acknowledges it.
#[derive(Debug)]
pub(super) struct BatchInfo {
    pub(super) correlation_id: u64,
    pub(super) acks: Acks,
    pub(super) deadline: Instant,
    /// The topic ID or name, as in the client's request.
    pub(super) topic: TopicSelector,
    pub(super) partition: PartitionId,
    pub(super) stamp: Option<ProducerStamp>,
    pub(super) arrived_at: Instant,
    /// The batch's number of records and its size in bytes.
    pub(super) size: (u32, usize),
    /// The batch's tracing state; `None` if the producer does not trace the batch.
    pub(super) trace: Option<AwaitedBatch>,
}

impl PendingBatch {
    /// Returns the batch's partition, by which the session looks up its `PartitionQueue`.
    pub(super) fn key(&self) -> LogIdentity {
        self.hosted.log().identity()
    }
}

impl PartitionQueue {
    pub(super) fn new(topic: TopicSelector, partition: Arc<HostedPartition>) -> Self {
        Self { topic, partition, waiting: VecDeque::new(), is_appending: false, acks: AckOrder::default() }
    }

    /// Returns the replica that this queue appends to. It may have been removed from this broker in the meantime.
    pub(super) fn partition(&self) -> &Arc<HostedPartition> {
        &self.partition
    }

    /// Returns whether this queue belongs to the given partition.
    pub(super) fn is_of(&self, topic: &TopicSelector, partition: PartitionId) -> bool {
        let identity = self.partition.log().identity();
        let is_topic = match topic {
            TopicSelector::Id(id) => *id == identity.topic_id,
            TopicSelector::Name(_) => *topic == self.topic,
        };
        is_topic && partition == identity.partition
    }

    /// Queues a batch after all earlier ones.
    pub(super) fn push(
        &mut self,
        info: BatchInfo,
        hosted: Arc<HostedPartition>,
        bytes: BytesInFlight,
        content: Content,
    ) {
        let batch = PendingBatch { ticket: self.acks.push(), info, hosted, _bytes: bytes };
        self.waiting.push_back((batch, content));
    }

    /// Takes the next batch to append. Returns `None` while the previous append is in progress.
    pub(super) fn next(&mut self) -> Option<(PendingBatch, Content)> {
        if self.is_appending {
            return None;
        }
        self.waiting.pop_front()
    }

    /// Records that the batch returned by [`PartitionQueue::next`] is being passed to the log.
    pub(super) fn begin_append(&mut self) {
        debug_assert!(!self.is_appending, "one batch at a time");
        self.is_appending = true;
    }

    /// Records that the log has accepted or rejected the batch, so that the next one may follow.
    pub(super) fn end_append(&mut self) {
        self.is_appending = false;
    }

    /// Sets the acknowledgement of a batch.
    pub(super) fn settle(&mut self, ticket: Ticket, ack: Option<v1::ProduceAck>) {
        self.acks.settle(ticket, ack);
    }

    /// Takes the acknowledgements that may be sent now.
    pub(super) fn ready(&mut self) -> impl Iterator<Item = v1::ProduceAck> {
        std::iter::from_fn(|| self.acks.pop()).flatten()
    }

    /// Returns whether every batch is acknowledged.
    pub(super) fn is_done(&self) -> bool {
        self.acks.is_empty()
    }
}
