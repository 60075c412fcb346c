//! Writes records. All callers share batches, and a leader refuses a batch as a whole, so each record is checked first.

use parking_lot::Mutex;
use tidelog_broker::access::permission::WriteTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::replicas::Node;
use tidelog_client::{Delivery, Offset, PartitionId, RecordHeader, RecordMetadata, RecordRef};
use tidelog_link::{OwnProducer, ProducerSettings, WhenFull};
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, ProduceError, ProduceLimits, validate_produced};
use tidelog_proto::key_hash::partition_for_key;
use tidelog_proto::queue::MESSAGE_ID;
use tidelog_proto::record_json::JsonRecord;
use tidelog_raft::metadata::Topic;

use super::{Cluster, PATIENCE, check_partition, no_leader};
use crate::failure::{Result, ensure, failure, invalid, unavailable};

/// The buffer of a producer has room for the largest request.
const BUFFER_BYTES_MIN: usize = 64 * 1024 * 1024;

/// Upper bounds of what the encoding adds: a batch to its only record, and a header to its name and value.
const BATCH_OVERHEAD_BYTES: usize = 128;
const HEADER_OVERHEAD_BYTES: usize = 10;

/// Timestamps that were probably meant as seconds: the years 2001 to 2286. Read as milliseconds, they lie in 1970.
const SECONDS: std::ops::Range<i64> = 1_000_000_000..10_000_000_000;

/// The producers that all callers share.
#[derive(Default)]
pub(super) struct Producers(Mutex<Vec<(ProducerKind, OwnProducer)>>);

/// The settings in which producers differ.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ProducerKind {
    batch_bytes_max: u32,
    /// Whether the producer sends the records of requests that have only one.
    is_single: bool,
}

/// Writes to one topic.
pub(crate) struct Writer<'a> {
    node: &'a Node,
    topic: &'a Topic,
    pub(super) limits: ProduceLimits,
    producer: OwnProducer,
    pub(super) permit: &'a Permit<WriteTopic>,
    /// The partitions that are not storing their records. They get no more, so that the shared buffer keeps room for
    /// the others.
    congested: Vec<PartitionId>,
}

/// Where a record is stored.
#[derive(Clone, Copy, serde::Serialize)]
pub(crate) struct Stored {
    pub(crate) partition: u32,
    /// `None` if only a producer's retry was acknowledged.
    pub(crate) offset: Option<u64>,
    /// For an idempotent write: whether an earlier try has stored the record.
    #[serde(rename = "duplicate", skip_serializing_if = "Option::is_none")]
    pub(crate) is_duplicate: Option<bool>,
}

impl Stored {
    pub(crate) fn json(&self) -> String {
        serde_json::to_string(self).expect("numbers and flags are valid JSON")
    }
}

impl From<RecordMetadata> for Stored {
    fn from(stored: RecordMetadata) -> Self {
        Self { partition: stored.partition.get(), offset: stored.offset.map(Offset::get), is_duplicate: None }
    }
}

impl Producers {
    fn find(&self, kind: ProducerKind) -> Option<OwnProducer> {
        self.0.lock().iter().find(|(other, _)| *other == kind).map(|(_, producer)| producer.clone())
    }

    async fn add(&self, cluster: &Cluster, kind: ProducerKind) -> Result<()> {
        let settings = ProducerSettings {
            batch_bytes_max: kind.batch_bytes_max,
            buffer_bytes: BUFFER_BYTES_MIN.max(cluster.node().config.in_flight_bytes_max as usize),
            delivery_timeout: PATIENCE,
            when_full: if kind.is_single { WhenFull::Fail } else { WhenFull::Retry },
            sends_by_id: false,
        };
        let producer = cluster.client.producer(settings).await.map_err(unavailable)?;
        self.0.lock().push((kind, producer));
        Ok(())
    }
}

impl<'a> Writer<'a> {
    /// Returns a writer. If a queue or a disk is full, a single record fails at once. Several records wait instead,
    /// because they must keep their order.
    pub(crate) async fn new(
        cluster: &'a Cluster,
        permit: &'a Permit<WriteTopic>,
        topic: &'a Topic,
        is_single: bool,
    ) -> Result<Self> {
        let node = cluster.node();
        let limits = node.defaults().settings(&topic.configs).produce_limits(node.clock().now_ms());
        let kind = ProducerKind { batch_bytes_max: limits.batch_bytes_max, is_single };

        // Two callers may add a producer at the same time. Both then find the first one, so records keep their order.
        loop {
            if let Some(producer) = cluster.producers.find(kind) {
                let congested = producer.congested(&topic.name);
                return Ok(Self { node, topic, limits, producer, permit, congested });
            }
            cluster.producers.add(cluster, kind).await?;
        }
    }

    /// Checks that the topic accepts a caller's record.
    pub(crate) fn check(&self, record: &JsonRecord) -> Result<()> {
        let limits = &self.limits;
        let name = &self.topic.name;
        ensure!(!self.topic.internal, 400, InvalidTopic, "the topic is internal: clients may only read it");
        ensure!(
            record.key.is_some() || !limits.keys_required,
            400,
            InvalidRecord,
            "topic {name} is compacted, so a record needs a key"
        );
        let is_in_seconds = record.timestamp_ms.is_some_and(|ms| SECONDS.contains(&ms));
        ensure!(!is_in_seconds, 400, InvalidTimestamp, "timestamp_ms is in 1970; for seconds, use the field timestamp");
        check_partition(self.topic, record.partition)?;

        // A record without a key has been given a partition by now, unless no partition has a leader.
        let partition = self.partition(record).unwrap_or(PartitionId::new(0));
        if self.node.is_out_of_reach(LogIdentity { topic_id: self.topic.id, partition }) {
            return Err(no_leader(self.topic, partition.get()));
        }
        let has_room =
            self.congested.is_empty() || self.partition(record).is_some_and(|it| !self.congested.contains(&it));
        ensure!(has_room, 503, Overloaded, "too many records of topic {name} wait for this partition");

        if bytes_of(record) + BATCH_OVERHEAD_BYTES <= limits.batch_bytes_max as usize
            && record.headers.len() <= limits.headers_max as usize
            && record.timestamp_ms.is_none_or(|ms| (limits.timestamp_ms_min..=limits.timestamp_ms_max).contains(&ms))
        {
            return Ok(());
        }

        let key = record.key.as_deref();
        let value = record.value.as_deref();
        let headers = &headers_of(record);
        let timestamp = record.timestamp_ms.unwrap_or_else(|| self.node.clock().now_ms());
        let mut batch = BatchBuilder::new(Compression::None).batch_bytes_max(u32::MAX / 2);
        batch.push(&NewRecord { timestamp, key, value, headers }).map_err(invalid)?;
        validate_produced(batch.finish().map_err(invalid)?, limits).map(drop).map_err(|error| match error {
            ProduceError::TooLarge { batch_bytes, batch_bytes_max: max } => {
                failure!(
                    413,
                    BatchTooLarge,
                    "the record needs {batch_bytes} bytes, and batch_bytes_max of topic {name} is {max}"
                )
            }
            other => v1::Error::new(other.error_code(), other.to_string()).into(),
        })
    }

    /// Returns the partition of a record; `None` if it may go to any partition.
    pub(crate) fn partition(&self, record: &JsonRecord) -> Option<PartitionId> {
        let id = || message_id(record);
        let hashed = || Some(partition_for_key(record.key.as_ref().or_else(id)?, self.topic.partition_count()));
        record.partition.map(PartitionId::new).or_else(hashed)
    }

    pub(crate) fn send(&self, record: &JsonRecord) -> Result<Delivery> {
        let headers = headers_of(record);
        let mut sent = RecordRef::new().headers(&headers);
        sent = record.key.as_ref().map_or(sent, |key| sent.key(key));
        sent = record.value.as_ref().map_or(sent, |value| sent.value(value));
        sent = record.partition.map_or(sent, |partition| sent.partition(partition));
        sent = sent.timestamp(record.timestamp_ms.unwrap_or_else(|| self.node.clock().now_ms()));
        let sent = self.producer.send(self.permit, &sent);
        sent.ok_or_else(|| failure!(503, Overloaded, "too many records wait to be stored"))?.map_err(invalid)
    }
}

pub(crate) fn bytes_of(record: &JsonRecord) -> usize {
    let bytes = |field: &Option<bytes::Bytes>| field.as_ref().map_or(0, bytes::Bytes::len);
    let headers = record.headers.iter().map(|(name, value)| name.len() + bytes(value) + HEADER_OVERHEAD_BYTES);
    bytes(&record.key) + bytes(&record.value) + headers.sum::<usize>()
}

pub(super) fn message_id(record: &JsonRecord) -> Option<&bytes::Bytes> {
    record.headers.iter().rfind(|(name, _)| name == MESSAGE_ID)?.1.as_ref()
}

pub(super) fn headers_of(record: &JsonRecord) -> Vec<RecordHeader<'_>> {
    record.headers.iter().map(|(key, value)| RecordHeader { key, value: value.as_deref() }).collect()
}
