//! The producer: accepts records, collects them in batches, and sends the batches in order.
//!
//! - `accumulator` (records to send, by partition), `window` (batches in flight, by partition) and `dispatch` (which
//!   batch to send where and when) are state machines without I/O
//! - `sender_task` and `produce_stream` do the I/O; `shared` is the state that they share with the producer
//! - `builder`, `delivery` and `error` are the public types

mod accumulator;
mod batch;
mod builder;
mod delivery;
mod dispatch;
mod encoding;
mod error;
#[cfg(test)]
mod model_tests;
mod produce_stream;
#[cfg(feature = "opentelemetry")]
mod send_span;
mod sender_task;
mod shared;
mod window;

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::Duration;

use accumulator::BatchSettings;
pub use builder::{Partitioning, ProducerBuilder};
pub use delivery::{Delivery, RecordMetadata};
use dispatch::SendSettings;
pub use error::{ProduceError, ProducerConfigError, SendError};
#[cfg(feature = "opentelemetry")]
use send_span::SendSpan;
use sender_task::{Command, SenderTask};
use shared::ProducerShared;
use tidelog_proto::ids::TopicName;
use tokio::sync::{TryAcquireError, mpsc, oneshot};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use crate::cluster::Cluster;
use crate::metadata::Topic;
use crate::metadata::cache::MetadataError;
use crate::partitioner::Partitioner;
use crate::{CallError, Record};

/// The length of the queue of `flush` and `close` calls. Further calls wait for room.
const COMMANDS_MAX: usize = 16;

/// Sends records to topics.
///
/// Cheap to clone. Clones share the buffer and the connections. Records of one partition are appended in the order in
/// which `send` accepted them.
///
/// By default, each record is stored exactly once while the producer lives: brokers recognise retries by producer id,
/// epoch and sequence. If a batch fails permanently, or a broker has lost an acknowledged batch, the producer continues
/// with the next epoch, like Kafka's clients since KIP-360. Brokers cannot recognise retries across epochs, so batches
/// that may already be stored are not sent again, and fail with [`ProduceError::OutcomeUnknown`].
///
/// If idempotence is switched off, or acks is not `All`, a retry may store a record twice or out of order.
///
/// [`Producer::close`] waits for all records. Dropping the last clone does not wait: the remaining records are sent in
/// the background, until they time out or the runtime shuts down.
#[derive(Clone, Debug)]
pub struct Producer {
    cluster: Arc<Cluster>,
    gathering: Arc<ProducerShared>,
    commands: mpsc::Sender<Command>,
    buffer_bytes: usize,
    max_block: Duration,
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
        let buffer_bytes = batches.buffer_bytes;
        let gathering = Arc::new(ProducerShared::new(batches, partitioner));
        let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
        tokio::spawn(SenderTask::new(Arc::clone(&cluster), Arc::clone(&gathering), receiver, sending).run());
        Self { cluster, gathering, commands, buffer_bytes, max_block }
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
        #[cfg(feature = "opentelemetry")]
        let (record, span) = SendSpan::start(record);
        let taken = self.take(&record).await;
        #[cfg(feature = "opentelemetry")]
        let taken = SendSpan::follow(span, taken);
        taken
    }

    async fn take(&self, record: &Record) -> Result<Delivery, SendError> {
        // Reads the clock only when the call first has to wait.
        let deadline = LazyCell::new(|| Instant::now() + self.max_block);
        let topic = match self.cluster.metadata.known_topic(&record.topic) {
            Some(topic) => topic,
            None => self.find_topic(&record.topic, *deadline).await?,
        };
        let bytes = record.buffered_bytes();
        let permits = u32::try_from(bytes).ok().filter(|_| bytes <= self.buffer_bytes);
        let Some(permits) = permits else {
            return Err(SendError::RecordTooLarge {
                topic: topic.name.clone(),
                limit: "buffer_bytes",
                bytes: bytes as u64,
                bytes_max: self.buffer_bytes as u64,
            });
        };
        let room = match self.gathering.room.try_acquire_many(permits) {
            Ok(room) => room,
            Err(TryAcquireError::Closed) => return Err(SendError::Closed),
            Err(TryAcquireError::NoPermits) => {
                // The semaphore is fair, so waiting `send` calls get buffer space in the order in which they arrived.
                let room = timeout_at(*deadline, self.gathering.room.acquire_many(permits)).await;
                let (buffer_bytes, waited) = (self.buffer_bytes, self.max_block);
                let full = |_| SendError::BufferFull { topic: topic.name.clone(), buffer_bytes, waited };
                room.map_err(full)?.map_err(|_| SendError::Closed)?
            }
        };
        let delivery = self.gathering.append(&topic, record, bytes)?;
        // Keep the buffer space reserved. The sender task releases it when the record is acknowledged or has failed.
        room.forget();
        Ok(delivery)
    }

    /// Sends all accepted records without lingering, and waits until each is acknowledged or has failed.
    ///
    /// # Errors
    /// [`SendError::Closed`] if the producer is already closed.
    pub async fn flush(&self) -> Result<(), SendError> {
        self.command(false).await
    }

    /// Closes the producer and all its clones: accepts no more records, and waits until each accepted record is
    /// acknowledged or has failed. Without acks, waits until the brokers have received the records.
    ///
    /// # Errors
    /// [`SendError::Closed`] if the producer is already closed.
    pub async fn close(self) -> Result<(), SendError> {
        self.command(true).await
    }

    async fn command(&self, closes: bool) -> Result<(), SendError> {
        let (reply, done) = oneshot::channel();
        self.commands.send(Command { closes, reply }).await.map_err(|_| SendError::Closed)?;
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
