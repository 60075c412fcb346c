//! Configuration of a producer.

use std::num::NonZero;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use tidelog_proto::api::Acks;
use tidelog_proto::batch::Compression;

use super::accumulator::BatchSettings;
use super::dispatch::SendSettings;
use crate::cluster::Cluster;
use crate::connection::channel::MESSAGE_BYTES_MAX;
use crate::partitioner::{KeyHash, Partitioner, RoundRobin, Sticky};
use crate::setters::setters;
use crate::{Producer, ProducerConfigError};

/// The maximum number of batches in flight for one partition. A broker can detect a retry only among a producer's most
/// recent batches, and it remembers this many.
const IN_FLIGHT_MAX: usize = 16;

/// The default of `in_flight_max`. Eight full batches take only 2 MiB, so a stalled partition does not block the other
/// partitions on the same connection.
const IN_FLIGHT: usize = 8;

/// The size at which a request is full: large enough that its overhead is negligible, small enough for frequent acks.
const REQUEST_BYTES: usize = 1024 * 1024;

/// How much longer than the request timeout the producer waits for an ack. After that, the stream counts as stuck.
const ACK_GRACE: Duration = Duration::from_secs(5);

/// An upper bound for the bytes that a request adds around a single batch. The batch size limit leaves this much room,
/// so that every batch fits into a gRPC message.
const REQUEST_OVERHEAD_BYTES: usize = 1024;

/// Determines the partition of each record that does not specify its partition.
#[derive(Debug)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum Partitioning {
    /// Uses [`KeyHash`]: by the hash of the key, like Kafka's Java client. Records without a key go to [`Sticky`].
    KeyHash,
    /// Uses [`RoundRobin`]: each record goes to the next partition.
    RoundRobin,
    /// Uses [`Sticky`]: fills a batch in one partition before it changes to another, ignoring keys.
    Sticky,
    /// Refuses records that do not name a partition.
    Manual,
    /// Uses the application's partitioner.
    Own(Box<dyn Partitioner>),
}

/// Configures and starts a [`Producer`].
#[derive(Debug)]
#[must_use = "nothing is started before `build`"]
pub struct ProducerBuilder {
    cluster: Arc<Cluster>,
    batches: BatchSettings,
    sending: SendSettings,
    max_block: Duration,
    partitioning: Partitioning,
    sends_by_id: bool,
}

impl ProducerBuilder {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        let batches = BatchSettings {
            compression: Compression::None,
            batch_bytes: 256 * 1024,
            batch_bytes_max: 1024 * 1024,
            buffer_bytes: 32 * 1024 * 1024,
            linger: Duration::from_millis(5),
            is_transactional: false,
        };
        let sending = SendSettings {
            acks: Acks::All,
            is_idempotent: true,
            in_flight_max: IN_FLIGHT,
            encoded_at_once: 1,
            request_bytes: REQUEST_BYTES,
            delivery_timeout: Duration::from_secs(120),
            ack_timeout: cluster.request_timeout + ACK_GRACE,
            backoff: cluster.backoff,
            waits_for_room: true,
            outlasts_full_disks: false,
        };
        let max_block = Duration::from_secs(60);
        let partitioning = Partitioning::KeyHash;
        Self { cluster, batches, sending, max_block, partitioning, sends_by_id: false }
    }

    setters! {
        /// Sets the compression: none, gzip or lz4. Default: none.
        compression(batches.compression: Compression);
        /// Sets the size at which a batch is full, before compression. Default: 256 KiB.
        batch_bytes(batches.batch_bytes: u32);
        /// Sets the maximum size of a batch that holds a single record too large for `batch_bytes`. Default: 1 MiB,
        /// which is also the default limit of a topic.
        batch_bytes_max(batches.batch_bytes_max: u32);
        /// Sets the size of the buffer for records that are not acknowledged yet. `send` waits while it is full.
        /// Default: 32 MiB.
        buffer_bytes(batches.buffer_bytes: usize);
    }

    /// Sets how long a batch waits for more records while other batches of its partition are in flight. Default: 5 ms.
    ///
    /// If no batch of the partition is in flight, a batch is sent at once.
    pub const fn linger_ms(mut self, linger_ms: u64) -> Self {
        self.batches.linger = Duration::from_millis(linger_ms);
        self
    }

    setters! {
        /// Sets how many batches of one partition may be in flight, at most 16. Default: 8.
        in_flight_max(sending.in_flight_max: usize);
        /// Sets when brokers acknowledge a record. Default: once the record is committed. Levels other than `All`
        /// disable idempotence.
        acks(sending.acks: Acks);
        /// Sets whether brokers recognise retries, so that each record is stored exactly once and in order. Default:
        /// `true`.
        idempotent(sending.is_idempotent: bool);
        /// Sets how long a record may take to be acknowledged, including all retries. Default: 120 s.
        delivery_timeout(sending.delivery_timeout: Duration);
        /// Sets how long `send` may wait for metadata of the topic and for room in the buffer. Default: 60 s.
        max_block(max_block: Duration);
    }

    /// Sets how partitions are chosen. Default: by the hash of the key.
    pub fn partitioning(mut self, partitioning: Partitioning) -> Self {
        self.partitioning = partitioning;
        self
    }

    /// Starts the producer.
    ///
    /// # Errors
    /// If a setting is out of range.
    #[expect(clippy::unused_async, reason = "released, so its signature is fixed")]
    pub async fn build(self) -> Result<Producer, ProducerConfigError> {
        self.start()
    }

    pub(crate) const fn outlasting_full_disks(mut self) -> Self {
        self.sending.outlasts_full_disks = true;
        self
    }

    pub(crate) const fn sending_by_id(mut self) -> Self {
        self.sends_by_id = true;
        self
    }

    pub(crate) const fn failing_when_full(mut self) -> Self {
        self.sending.waits_for_room = false;
        self
    }

    /// Starts a producer whose batches belong to transactions. Returns `None` if it would not be idempotent.
    pub(crate) fn start_transactional(mut self) -> Result<Option<Producer>, ProducerConfigError> {
        self.batches.is_transactional = true;
        (self.sending.is_idempotent && self.sending.acks == Acks::All).then(|| self.start()).transpose()
    }

    fn start(mut self) -> Result<Producer, ProducerConfigError> {
        let BatchSettings { compression, batch_bytes, batch_bytes_max, buffer_bytes, .. } = self.batches;
        self.sending.encoded_at_once = match compression {
            Compression::None => 1,
            Compression::Gzip | Compression::Lz4 => available_parallelism().map_or(1, NonZero::get),
            Compression::Snappy | Compression::Zstd => {
                return Err(ProducerConfigError::Compression { codec: compression.name() });
            }
        };
        let largest = (MESSAGE_BYTES_MAX - REQUEST_OVERHEAD_BYTES) as u64;
        in_range("batch_bytes_max", batch_bytes_max.into(), 128, largest)?;
        in_range("batch_bytes", batch_bytes.into(), 128, batch_bytes_max.into())?;
        in_range("buffer_bytes", buffer_bytes as u64, batch_bytes.into(), u32::MAX.into())?;
        in_range("in_flight_max", self.sending.in_flight_max as u64, 1, IN_FLIGHT_MAX as u64)?;
        let timeout_ms = u64::try_from(self.sending.delivery_timeout.as_millis()).unwrap_or(u64::MAX);
        in_range("delivery_timeout", timeout_ms, 1, 7 * 24 * 3_600_000)?;
        self.sending.is_idempotent &= self.sending.acks == Acks::All;
        let partitioner: Option<Box<dyn Partitioner>> = match self.partitioning {
            Partitioning::KeyHash => Some(Box::new(KeyHash::new(batch_bytes as usize))),
            Partitioning::RoundRobin => Some(Box::new(RoundRobin::new())),
            Partitioning::Sticky => Some(Box::new(Sticky::new(batch_bytes as usize))),
            Partitioning::Manual => None,
            Partitioning::Own(own) => Some(own),
        };
        let producer = Producer::start(self.cluster, self.batches, partitioner, self.sending, self.max_block);
        producer.shared.state.lock().sends_by_id = self.sends_by_id;
        Ok(producer)
    }
}

fn in_range(name: &'static str, value: u64, min: u64, max: u64) -> Result<(), ProducerConfigError> {
    if (min..=max).contains(&value) { Ok(()) } else { Err(ProducerConfigError::OutOfRange { name, value, min, max }) }
}
