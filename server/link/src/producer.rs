//! The producers of the broker's own client. All callers share them, so each record needs its caller's [`Permit`].

use std::time::Duration;

use tidelog_broker::access::permission::WriteTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_client::{
    AppendError, Deliveries, Delivery, Job, Offset, PartitionId, Producer, ProducerBuilder, ProducerConfigError,
    RecordRef, SendError, TopicName, Transaction, TransactionError, TransactionalProducer, embedded,
};

use crate::OwnClient;

const BATCH_BYTES: u32 = 256 * 1024;

#[derive(Clone, Copy, Debug)]
pub struct ProducerSettings {
    pub batch_bytes_max: u32,
    pub buffer_bytes: usize,
    pub delivery_timeout: Duration,
    pub when_full: WhenFull,
    /// Whether the records of a deleted topic time out, instead of reaching a later topic with the same name.
    pub sends_by_id: bool,
}

/// What becomes of a record that a full disk or queue refuses.
#[derive(Clone, Copy, Debug)]
pub enum WhenFull {
    Fail,
    /// It is sent again until the delivery timeout.
    Retry,
    /// Like `Retry`, but the time at a full disk does not count.
    Outlast,
}

#[derive(Clone, Debug)]
pub struct OwnProducer(Producer);

#[derive(Debug)]
pub struct OwnTransactionalProducer(TransactionalProducer);

#[derive(Debug)]
pub struct OwnTransaction<'a>(Transaction<'a>);

impl OwnClient {
    pub async fn producer(&self, settings: ProducerSettings) -> Result<OwnProducer, ProducerConfigError> {
        self.builder(settings).build().await.map(OwnProducer)
    }

    pub async fn transactional_producer(
        &self,
        settings: ProducerSettings,
        id: String,
        timeout: Duration,
    ) -> Result<OwnTransactionalProducer, TransactionError> {
        self.builder(settings).transactional(id).timeout(timeout).build().await.map(OwnTransactionalProducer)
    }

    fn builder(&self, settings: ProducerSettings) -> ProducerBuilder {
        let builder = self
            .0
            .producer()
            .batch_bytes(BATCH_BYTES.min(settings.batch_bytes_max))
            .batch_bytes_max(settings.batch_bytes_max)
            .buffer_bytes(settings.buffer_bytes)
            .delivery_timeout(settings.delivery_timeout);
        let builder = if settings.sends_by_id { embedded::sending_by_id(builder) } else { builder };
        match settings.when_full {
            WhenFull::Fail => embedded::failing_when_full(builder),
            WhenFull::Retry => builder,
            WhenFull::Outlast => embedded::outlasting_full_disks(builder),
        }
    }
}

impl OwnProducer {
    /// Sends a record to the permit's topic without waiting; `None` if the topic is unknown, or the buffer is full.
    pub fn send(&self, permit: &Permit<WriteTopic>, record: &RecordRef<'_>) -> Option<Result<Delivery, SendError>> {
        self.send_routed(permit, &permit.target().name, record)
    }

    /// Like [`OwnProducer::send`], to a topic that the permit's exchange or queue leads to.
    pub fn send_routed(
        &self,
        _: &Permit<WriteTopic>,
        topic: &TopicName,
        record: &RecordRef<'_>,
    ) -> Option<Result<Delivery, SendError>> {
        embedded::try_send(&self.0, topic.as_str(), record)
    }

    /// Appends one batch to the first partition of the permit's topic, if that ends at `expected`.
    pub async fn append_at(
        &self,
        permit: &Permit<WriteTopic>,
        expected: Offset,
        records: &[RecordRef<'_>],
    ) -> Result<Offset, AppendError> {
        self.0.append_at(permit.target().name.as_str(), 0, expected, records).await
    }

    /// If the waiting records of a topic take more of the buffer than is free, returns the partitions that cause this.
    pub fn congested(&self, topic: &TopicName) -> Vec<PartitionId> {
        embedded::congested(&self.0, topic)
    }
}

impl OwnTransactionalProducer {
    pub async fn begin(&mut self) -> Result<OwnTransaction<'_>, TransactionError> {
        self.0.begin().await.map(OwnTransaction)
    }
}

impl OwnTransaction<'_> {
    /// See [`OwnProducer::send_routed`].
    pub async fn send_routed(
        &self,
        _: &Permit<WriteTopic>,
        topic: &TopicName,
        record: RecordRef<'_>,
    ) -> Result<Deliveries, TransactionError> {
        self.0.send_all(topic.as_str(), &[record]).await
    }

    /// Accepts the jobs of one member.
    pub async fn accept(&self, jobs: Vec<Job>) -> Result<(), TransactionError> {
        self.0.accept_all(embedded::batch(jobs)).await
    }

    pub async fn commit(self) -> Result<(), TransactionError> {
        self.0.commit().await
    }
}
