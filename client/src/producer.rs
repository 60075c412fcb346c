//! The producer: accepts records, collects them in batches, and sends the batches in order.
//!
//! - `accumulator` (records to send, by partition), `window` (batches in flight, by partition) and `dispatch` (which
//!   batch to send where and when) are state machines without I/O
//! - `sender_task` and `produce_stream` do the I/O; `shared` is the state that they share with the producer
//! - `builder`, `delivery` and `deliveries` are the public types
//! - `conditional` appends a batch only at an expected offset
//! - `unreported` counts the failures of dropped deliveries

mod accumulator;
mod batch;
mod builder;
mod conditional;
mod deliveries;
mod delivery;
mod dispatch;
mod encoding;
#[cfg(test)]
mod model_tests;
mod produce_stream;
#[cfg(feature = "opentelemetry")]
mod send_span;
mod sender_task;
mod shared;
mod unreported;
mod window;

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use accumulator::BatchSettings;
pub use builder::{Partitioning, ProducerBuilder};
pub use conditional::AppendError;
pub use deliveries::{Deliveries, SendAllError};
pub use delivery::{Delivery, RecordMetadata};
use dispatch::SendSettings;
#[cfg(feature = "opentelemetry")]
use send_span::SendSpan;
use sender_task::{Action, Command, SenderTask};
use shared::ProducerShared;
use tidelog_proto::api::{Acks, TraceContext};
use tidelog_proto::ids::{ProducerEpoch, ProducerId, TopicName};
use tokio::sync::{SemaphorePermit, mpsc, oneshot};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use crate::SendError;
use crate::cluster::Cluster;
use crate::cluster::metadata_cache::MetadataError;
use crate::metadata::Topic;
use crate::partitioner::Partitioner;
use crate::{CallError, ProduceError, Record, RecordRef};

/// How many `flush` and `close` calls can be queued. Further calls wait for room.
const COMMANDS_MAX: usize = 16;

/// Sends records to topics.
///
/// Cheap to clone. Clones share the buffer and the connections. Records of one partition are appended in the order in
/// which `send` accepted them.
///
/// By default, each record is stored exactly once while the producer lives: brokers recognise retries by producer id,
/// epoch and sequence. If a batch fails permanently, or a broker has lost an acknowledged batch, the producer continues
/// with the next epoch, like Kafka's clients since KIP-360. Brokers cannot recognise retries across epochs, so batches
/// that may already be stored are not sent again, and fail with
/// [`ProduceError::OutcomeUnknown`](crate::ProduceError::OutcomeUnknown).
///
/// If idempotence is switched off, or acks is not `All`, a retry may store a record twice or out of order.
///
/// [`Producer::close`] waits for all records. Dropping the last clone does not wait: the remaining records are sent in
/// the background, until they time out or the runtime shuts down. The producer then logs a warning with their number.
#[derive(Clone, Debug)]
pub struct Producer {
    pub(crate) cluster: Arc<Cluster>,
    shared: Arc<ProducerShared>,
    commands: mpsc::Sender<Command>,
    batch_bytes: usize,
    buffer_bytes: usize,
    max_block: Duration,
    pub(crate) delivery_timeout: Duration,
    acks: Acks,
    is_idempotent: bool,
    sending: SendSettings,
}

impl Producer {
    /// Starts a producer. Without a `partitioner`, records must name their partition.
    fn start(
        cluster: Arc<Cluster>,
        batches: BatchSettings,
        partitioner: Option<Box<dyn Partitioner>>,
        sending: SendSettings,
        max_block: Duration,
    ) -> Self {
        let batch_bytes = batches.batch_bytes as usize;
        let buffer_bytes = batches.buffer_bytes;
        let shared = Arc::new(ProducerShared::new(batches, partitioner, !cluster.connections.is_embedded()));
        let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
        cluster.spawn(SenderTask::new(Arc::clone(&cluster), Arc::clone(&shared), receiver, sending).run());
        let SendSettings { delivery_timeout, acks, is_idempotent, .. } = sending;
        Self {
            cluster,
            shared,
            commands,
            batch_bytes,
            buffer_bytes,
            max_block,
            delivery_timeout,
            acks,
            is_idempotent,
            sending,
        }
    }

    /// Replaces the producer by one with the same settings on another view of the cluster. It must have no clones, and
    /// no records that are still wanted.
    pub(crate) fn move_to(&mut self, cluster: Arc<Cluster>) {
        let mut state = self.shared.state.lock();
        let batches = state.accumulator.settings();
        let partitioner = state.partitioner.take();
        drop(state);
        *self = Self::start(cluster, batches, partitioner, self.sending, self.max_block);
    }

    /// Accepts a record as soon as the buffer has room. The returned [`Delivery`] resolves when the record is
    /// acknowledged or has failed.
    ///
    /// Cancel safe: if this future is dropped before it is ready, the record is not sent.
    ///
    /// # Errors
    /// If the record is not accepted. It is not sent then.
    pub async fn send(&self, record: Record) -> Result<Delivery, SendError> {
        // Yield to the runtime now and then. Otherwise a task that only sends would starve the others on its thread.
        consume_budget().await;
        let trace = record.trace;
        #[cfg(feature = "opentelemetry")]
        let (trace, span) = SendSpan::start(&record.topic, trace);

        let topic = record.topic.as_str();
        let headers = record.borrowed_headers();
        let record = record.borrowed(&headers);
        let bytes = record.buffered_bytes();
        let taken = match self.try_reserve(topic, bytes) {
            Some((topic, room)) => self.take(&topic, &record, trace, room),
            // The wait is boxed, because it would otherwise make the future of every `send` large and slow to move.
            None => Box::pin(self.reserve(topic, bytes))
                .await
                .and_then(|(topic, room)| self.take(&topic, &record, trace, room)),
        };
        #[cfg(feature = "opentelemetry")]
        let taken = SendSpan::follow(span, taken, Delivery::within);
        taken
    }

    /// Accepts many records for one topic, in order. It has the same effect as calling [`Producer::send`] for each
    /// record, but takes far less CPU time if the records are small. `max_block` applies separately to each wait for
    /// buffer space.
    ///
    /// Not cancel safe: if this future is dropped before it is ready, the first records may still be sent.
    ///
    /// ```no_run
    /// # async fn example(producer: tidelog_client::Producer, text: &str) -> Result<(), Box<dyn std::error::Error>> {
    /// use tidelog_client::RecordRef;
    ///
    /// let records: Vec<RecordRef> = text.lines().map(|line| RecordRef::new().value(line)).collect();
    /// let deliveries = producer.send_all("access", &records).await?; // waits for buffer space
    /// deliveries.await?; // waits for all acknowledgements
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If a record is not accepted. The records before it are sent, and the error holds their deliveries. The rejected
    /// record and all later ones are not sent.
    pub async fn send_all(&self, topic: &str, records: &[RecordRef<'_>]) -> Result<Deliveries, SendAllError> {
        let trace = None;
        #[cfg(feature = "opentelemetry")]
        let (trace, span) = SendSpan::start(topic, trace);
        let mut accepted = Deliveries::default();
        let taken = match self.take_all(topic, records, trace, &mut accepted).await {
            Ok(()) => Ok(accepted),
            Err(error) => Err(SendAllError { error, accepted: Box::new(accepted) }),
        };
        #[cfg(feature = "opentelemetry")]
        let taken = SendSpan::follow(span, taken, Deliveries::within);
        taken
    }

    /// Accepts a record if its topic is known and the buffer has room.
    pub(crate) fn try_send(&self, topic: &str, record: &RecordRef<'_>) -> Option<Result<Delivery, SendError>> {
        let (topic, room) = self.try_reserve(topic, record.buffered_bytes())?;
        Some(self.take(&topic, record, None, room))
    }

    pub(crate) fn congested(&self, topic: &TopicName) -> Vec<crate::PartitionId> {
        self.shared.state.lock().accumulator.congested(topic)
    }

    fn take(
        &self,
        topic: &Topic,
        record: &RecordRef<'_>,
        trace: Option<TraceContext>,
        room: SemaphorePermit<'_>,
    ) -> Result<Delivery, SendError> {
        let mut delivery = None;
        let appended =
            self.shared.append(topic, slice::from_ref(record), trace, room, |batch, partition, timestamp_ms| {
                delivery = Some(batch.join(&topic.name, partition, timestamp_ms));
            });
        appended.inspect_err(|error| self.refresh_after(error))?;
        Ok(delivery.expect("an accepted record has joined a batch"))
    }

    /// Accepts records in groups of about one batch, so that the lock is held briefly and a group fits into the buffer.
    async fn take_all(
        &self,
        name: &str,
        mut records: &[RecordRef<'_>],
        trace: Option<TraceContext>,
        accepted: &mut Deliveries,
    ) -> Result<(), SendError> {
        while !records.is_empty() {
            consume_budget().await;
            let (group, bytes) = self.next_group(records);
            let (topic, room) = match self.try_reserve(name, bytes) {
                Some(reserved) => reserved,
                None => self.reserve(name, bytes).await?,
            };
            self.take_group(&topic, group, trace, room, accepted)?;
            records = &records[group.len()..];
        }
        Ok(())
    }

    /// Returns the first records that fill a batch, at least one, and their bytes in the buffer.
    fn next_group<'a, 'r>(&self, records: &'a [RecordRef<'r>]) -> (&'a [RecordRef<'r>], usize) {
        let mut bytes = 0;
        for (count, record_bytes) in records.iter().map(RecordRef::buffered_bytes).enumerate() {
            if count > 0 && bytes + record_bytes > self.batch_bytes {
                return (&records[..count], bytes);
            }
            bytes += record_bytes;
        }
        (records, bytes)
    }

    /// Accepts a group of records. Loops over records stay out of `async` functions, because those are compiled as part
    /// of the application, where this crate's functions are not inlined.
    fn take_group(
        &self,
        topic: &Topic,
        records: &[RecordRef<'_>],
        trace: Option<TraceContext>,
        room: SemaphorePermit<'_>,
        accepted: &mut Deliveries,
    ) -> Result<(), SendError> {
        let appended = self.shared.append(topic, records, trace, room, |batch, partition, timestamp_ms| {
            accepted.join(batch, &topic.name, partition, timestamp_ms);
        });
        appended.inspect_err(|error| self.refresh_after(error))
    }

    /// Looks a topic up again if a record has named a partition that may be new.
    #[cold]
    fn refresh_after(&self, error: &SendError) {
        if let SendError::Partition { topic, .. } = error {
            self.cluster.metadata.refresh_soon(vec![topic.clone()]);
        }
    }

    /// Like [`Producer::reserve`], but returns `None` instead of waiting or failing.
    fn try_reserve(&self, name: &str, bytes: usize) -> Option<(Arc<Topic>, SemaphorePermit<'_>)> {
        let topic = self.cluster.metadata.known_topic(name)?;
        Some((topic, self.shared.room.try_acquire_many(u32::try_from(bytes).ok()?).ok()?))
    }

    /// Returns the metadata of a topic, and reserves `bytes` of the buffer. Waits for both for at most `max_block`.
    async fn reserve(&self, name: &str, bytes: usize) -> Result<(Arc<Topic>, SemaphorePermit<'_>), SendError> {
        let deadline = Instant::now() + self.max_block;
        let topic = match self.cluster.metadata.known_topic(name) {
            Some(topic) => topic,
            None => self.find_topic(name, deadline).await?,
        };

        let permits = u32::try_from(bytes).ok().filter(|_| bytes <= self.buffer_bytes);
        let Some(permits) = permits else {
            return Err(SendError::RecordTooLarge {
                topic: topic.name.clone(),
                limit: "buffer_bytes",
                bytes: bytes as u64,
                bytes_max: self.buffer_bytes as u64,
            });
        };

        // The semaphore is fair, so waiting calls get buffer space in the order in which they arrived. Free space is
        // taken outside the timeout, which could expire while the runtime makes this task yield.
        let room = match self.shared.room.try_acquire_many(permits) {
            Ok(room) => Ok(Ok(room)),
            Err(_) => timeout_at(deadline, self.shared.room.acquire_many(permits)).await,
        };
        let buffer_bytes = self.buffer_bytes;
        let waited = self.max_block;
        let full = |_| SendError::BufferFull { topic: topic.name.clone(), buffer_bytes, waited };
        let room = room.map_err(full)?.map_err(|_| SendError::Closed)?;
        Ok((topic, room))
    }

    /// Sends all accepted records without lingering, and waits until each is acknowledged or has failed.
    ///
    /// # Errors
    /// - If records have failed and their deliveries were dropped, see [`SendError::failed_records`]. A delivery that
    ///   the application still holds returns its own error instead. Each record is reported once, by the next `flush`
    ///   or `close` of any clone. The producer remains usable.
    /// - [`SendError::Closed`] if the producer is already closed.
    pub async fn flush(&self) -> Result<(), SendError> {
        self.command(Action::Flush).await?;
        self.shared.unreported.report()
    }

    /// Closes the producer and all its clones: accepts no more records, and waits until each accepted record is
    /// acknowledged or has failed. With `Acks::None`, waits until the brokers have received the records.
    ///
    /// # Errors
    /// See [`Producer::flush`]. The producer is closed in any case.
    pub async fn close(self) -> Result<(), SendError> {
        self.command(Action::Close).await?;
        self.shared.unreported.report()
    }

    /// Makes the next records part of a transaction.
    pub(crate) async fn begin(&self, name: String, (id, epoch): (ProducerId, ProducerEpoch)) -> Result<(), SendError> {
        self.command(Action::Begin(name, id, epoch)).await
    }

    /// Sends the records of a transaction without lingering, and waits until all are acknowledged or one has failed.
    pub(crate) async fn flush_transaction(&self) -> Result<(), SendError> {
        self.command(Action::Flush).await
    }

    /// Returns the error of the first failed batch in the current transaction.
    pub(crate) fn transaction_failure(&self) -> Option<ProduceError> {
        self.shared.transaction_failure.as_ref()?.lock().clone()
    }

    /// Fails the remaining records of a transaction, without waiting.
    pub(crate) fn discard(&self) {
        // If the command queue is full, the command is dropped. The next transaction then discards the records when it
        // begins.
        drop(self.commands.try_send(Command { action: Action::Discard, reply: oneshot::channel().0 }));
    }

    async fn command(&self, action: Action) -> Result<(), SendError> {
        let (reply, done) = oneshot::channel();
        self.commands.send(Command { action, reply }).await.map_err(|_| SendError::Closed)?;
        done.await.map_err(|_| SendError::Closed)
    }

    /// Fetches the metadata of a topic that is not in the cache.
    async fn find_topic(&self, name: &str, deadline: Instant) -> Result<Arc<Topic>, SendError> {
        let name = TopicName::new(name).map_err(|error| SendError::TopicName { topic: name.to_owned(), error })?;
        match timeout_at(deadline, self.cluster.metadata.topic(&name, deadline)).await {
            Ok(Ok(topic)) => Ok(topic),
            Ok(Err(MetadataError::Topic(error))) => Err(SendError::Topic { topic: name, error }),
            Ok(Err(MetadataError::Call(error))) => Err(SendError::Metadata { topic: name, error }),
            Err(_) => {
                let error = CallError::TimedOut { address: self.cluster.bootstrap_text(), after: self.max_block };
                Err(SendError::Metadata { topic: name, error })
            }
        }
    }
}
