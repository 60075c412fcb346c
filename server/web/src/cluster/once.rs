//! Idempotent writes. Every broker derives the same ID for a batch from the request, and leaders drop a batch whose ID
//! they have stored.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use sha2::{Digest, Sha256};
use tidelog_broker::access::permission::WriteTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::limits::BATCH_BYTES_CEILING;
use tidelog_broker::partitions::write_ids::{HEADER, WriteId};
use tidelog_client::{ErrorCode, PartitionId};
use tidelog_link::{BatchSender, ProtocolContext};
use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, PushError, RecordBatch};
use tidelog_proto::error_code;
use tidelog_proto::record_json::JsonRecord;
use tidelog_raft::metadata::Topic;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::write::{Stored, Writer, headers_of, message_id};
use super::{CALL_TIMEOUT, Cluster, PATIENCE, Retries, no_leader};
use crate::failure::{Failure, Result, ensure, failure, invalid, unavailable};

/// The batches that wait for their leaders take at most this much. It has room for the largest request.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The partitions to which one request writes at the same time.
const PARTITIONS_AT_ONCE: usize = 16;

/// What the idempotent writes of a broker share.
pub(super) struct OnceSender {
    batches: BatchSender,
    /// One permit for each byte that may still wait for a leader.
    waiting_bytes: Arc<Semaphore>,
}

/// What a retry has in common with its first try. Headers and times are left out, because senders change them.
pub(crate) struct Fingerprint {
    /// Covers the caller, its idempotency key, and all that decides the partitions.
    name: Sha256,
    /// Also covers the values.
    content: Sha256,
    /// The route of each record, in the order of the request.
    routes: Vec<Route>,
}

/// Records with the same key and the same route share a partition, however many the topic has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    /// The partition that the caller has named.
    partition: Option<u32>,
    /// The index in the request of a record whose message ID decides its partition.
    index: Option<u64>,
}

/// The fingerprint of the records that go to one partition.
struct PartFingerprint {
    name: Sha256,
    content: Sha256,
}

/// An idempotent write that is ready to be sent.
pub(crate) struct OnceWrite {
    permit: Permit<WriteTopic>,
    topic: Arc<Topic>,
    parts: Vec<Part>,
    retries: Retries,
    is_single: bool,
    _room: OwnedSemaphorePermit,
}

/// The records of a write that go to one partition.
struct Part {
    partition: PartitionId,
    /// The index of each record in the request.
    indexes: Vec<usize>,
    batches: Vec<RecordBatch>,
}

impl OnceSender {
    pub(super) fn new(protocol: &Arc<ProtocolContext>) -> Self {
        Self { batches: BatchSender::new(protocol), waiting_bytes: Arc::new(Semaphore::new(WAITING_BYTES_MAX)) }
    }
}

impl Fingerprint {
    pub(crate) fn new(caller: &str, key: &[u8], topic: &Topic, records: &[JsonRecord]) -> Self {
        let mut name = Sha256::new();
        for field in [topic.id.as_bytes().as_slice(), caller.as_bytes(), key] {
            add_field(&mut name, Some(field));
        }
        let targets: BTreeSet<_> = records.iter().map(|record| (record.key.as_deref(), record.partition)).collect();
        for (key, partition) in targets {
            add_field(&mut name, key);
            name.update(partition.unwrap_or(u32::MAX).to_be_bytes());
        }

        let mut content = name.clone();
        let mut routes = Vec::with_capacity(records.len());
        for (index, record) in (0..).zip(records) {
            add_field(&mut content, record.key.as_deref());
            add_field(&mut content, record.value.as_deref());
            let goes_by_id = record.key.is_none() && record.partition.is_none() && message_id(record).is_some();
            routes.push(Route { partition: record.partition, index: goes_by_id.then_some(index) });
        }
        Self { name, content, routes }
    }

    /// Returns the partition for records without a key. It stays the same while it is offline, because only that
    /// partition knows whether an earlier try is stored.
    pub(crate) fn partition(&self, topic: &Topic) -> u32 {
        u32::from_be_bytes(first_bytes(self.name.clone())) % topic.partition_count()
    }

    /// Returns the fingerprint of the records that go to one partition. After the topic has grown, a retry may send
    /// other records there, and they must get another ID.
    fn of_part(&self, records: &[&JsonRecord], indexes: &[usize]) -> PartFingerprint {
        let mut name = self.name.clone();
        let targets = records.iter().zip(indexes).map(|(record, index)| (record.key.as_deref(), self.routes[*index]));
        for (key, route) in targets.collect::<BTreeSet<_>>() {
            add_field(&mut name, key);
            name.update(route.partition.unwrap_or(u32::MAX).to_be_bytes());
            name.update(route.index.unwrap_or(u64::MAX).to_be_bytes());
        }
        let mut content = self.content.clone();
        for index in indexes {
            content.update((*index as u64).to_be_bytes());
        }
        PartFingerprint { name, content }
    }
}

impl PartFingerprint {
    /// Returns the ID of the batch with these records of a partition.
    fn id(&self, records: &Range<usize>) -> WriteId {
        let name = self.name.clone().chain_update((records.start as u64).to_be_bytes());
        let content = self.content.clone().chain_update((records.end as u64).to_be_bytes());
        WriteId { name: u128::from_be_bytes(first_bytes(name)), content: u64::from_be_bytes(first_bytes(content)) }
    }
}

impl OnceWrite {
    /// Encodes the batches of records that have passed [`Writer::check`], and whose partitions are decided.
    pub(crate) fn new(
        cluster: &Cluster,
        writer: &Writer<'_>,
        topic: &Arc<Topic>,
        fingerprint: &Fingerprint,
        records: &[JsonRecord],
    ) -> Result<Self> {
        let mut by_partition: BTreeMap<PartitionId, Vec<usize>> = BTreeMap::new();
        for (index, record) in records.iter().enumerate() {
            by_partition.entry(writer.partition(record).unwrap_or(PartitionId::new(0))).or_default().push(index);
        }

        let now_ms = cluster.node().clock().now_ms();
        let mut parts = Vec::new();
        for (partition, indexes) in by_partition {
            let own: Vec<_> = indexes.iter().map(|index| &records[*index]).collect();
            let fingerprint = fingerprint.of_part(&own, &indexes);
            let mut batches = Vec::new();
            let mut start = 0;
            while start < own.len() {
                // The ID depends on how many records fit. All IDs have the same length, so a trial batch with any ID
                // finds that number.
                let taken = start..start + fill(writer, &own[start..], WriteId::default(), now_ms)?.len();
                start = taken.end;
                let id = fingerprint.id(&taken);
                batches.push(fill(writer, &own[taken], id, now_ms)?.finish().map_err(invalid)?);
            }
            parts.push(Part { partition, indexes, batches });
        }

        let bytes: usize = parts.iter().flat_map(|part| &part.batches).map(|batch| batch.bytes().len()).sum();
        let room = Arc::clone(&cluster.once.waiting_bytes).try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
        Ok(Self {
            permit: writer.permit.clone(),
            topic: Arc::clone(topic),
            parts,
            retries: Retries::new(),
            is_single: records.len() == 1,
            _room: room.map_err(|_| failure!(503, Overloaded, "too many records wait to be stored"))?,
        })
    }

    /// Returns the first of the partitions that get records.
    pub(crate) fn first_partition(&self) -> LogIdentity {
        LogIdentity { topic_id: self.topic.id, partition: self.parts[0].partition }
    }

    /// Sends the batches, and returns the result of each record in the order of the request.
    pub(crate) async fn send(&self, cluster: &Cluster) -> Vec<Result<Stored>> {
        let sends = stream::iter(0..self.parts.len()).map(|number| self.send_part(cluster, &self.parts[number]));
        let results: Vec<_> = sends.buffered(PARTITIONS_AT_ONCE).concat().await;
        let mut indexed: Vec<_> = self.parts.iter().flat_map(|part| &part.indexes).zip(results).collect();
        indexed.sort_by_key(|(index, _)| **index);
        indexed.into_iter().map(|(_, result)| result).collect()
    }

    /// Sends the batches of a partition one after another, and stops at the first failure, so that records keep their
    /// order.
    async fn send_part(&self, cluster: &Cluster, part: &Part) -> Vec<Result<Stored>> {
        let mut results = Vec::with_capacity(part.indexes.len());
        for batch in &part.batches {
            let appended = match self.send_batch(cluster, part.partition, batch).await {
                Ok(appended) => appended,
                Err(failure) => {
                    results.resize(part.indexes.len(), Err(failure));
                    break;
                }
            };
            for offset in appended.base_offset..appended.base_offset + u64::from(batch.header().record_count()) {
                let is_duplicate = Some(appended.duplicate);
                results.push(Ok(Stored { partition: part.partition.get(), offset: Some(offset), is_duplicate }));
            }
        }
        results
    }

    async fn send_batch(
        &self,
        cluster: &Cluster,
        partition: PartitionId,
        batch: &RecordBatch,
    ) -> Result<v1::AppendedBatch> {
        ensure!(self.retries.0.elapsed() < PATIENCE, 503, Overloaded, "earlier records have taken too long to store");
        let mut may_be_stored = false;
        let failure = loop {
            let mut failure = match self.try_batch(cluster, partition, batch).await {
                Ok(appended) => return Ok(appended),
                Err(failure) => failure,
            };
            if failure.status == 504 {
                may_be_stored = true;
                failure.status = 503;
            }
            if self.is_single && matches!(failure.code, ErrorCode::DiskFull | ErrorCode::QueueStateFull) {
                break failure;
            }
            if let Err(failure) = self.retries.after(failure).await {
                break failure;
            }
        };

        if may_be_stored && failure.status != 422 {
            // A WebSocket has no status, so the code must say that the outcome is unknown.
            return Err(Failure { status: 504, code: ErrorCode::RequestTimedOut, ..failure });
        }
        Err(failure)
    }

    async fn try_batch(
        &self,
        cluster: &Cluster,
        partition: PartitionId,
        batch: &RecordBatch,
    ) -> Result<v1::AppendedBatch> {
        let leader = cluster.leader(&self.topic, partition.get())?;
        let address = cluster.metadata.borrow().broker(leader).map(|broker| broker.address.to_string());
        let address = address.ok_or_else(|| no_leader(&self.topic, partition.get()))?;
        let batch = v1::ProduceBatch {
            topic: Some((&TopicSelector::Id(self.topic.id)).into()),
            partition: partition.get(),
            record_batch: batch.clone().into_bytes(),
            ..Default::default()
        };

        let unknown = |cause: &str| failure!(504, RequestTimedOut, "the record may be stored: {cause}");
        let answer = timeout(CALL_TIMEOUT, cluster.once.batches.send(&self.permit, &address, batch)).await;
        let answer = answer.map_err(|_| unknown("the leader has not answered in time"))?;
        match answer.map_err(|status| unknown(status.message()))? {
            v1::produce_ack::Result::Appended(appended) => Ok(appended),
            v1::produce_ack::Result::Error(error) => Err(match error.known_code() {
                Some(ErrorCode::DuplicateSequence) => failure!(422, InvalidRequest, "{}", error.message),
                // Retention has passed the leader while it loaded the IDs.
                Some(ErrorCode::OffsetOutOfRange) => unavailable(&error.message),
                Some(code) if code.stored() == error_code::Stored::Unknown => unknown(&error.message),
                _ => (*error).into(),
            }),
        }
    }
}

/// Returns a batch with as many of the first records as fit, and at least one.
fn fill(writer: &Writer<'_>, records: &[&JsonRecord], id: WriteId, now_ms: i64) -> Result<BatchBuilder> {
    let mut first = records[0].clone();
    first.headers.push((HEADER.to_owned(), Some(id.to_string().into())));
    writer.check(&first)?;
    let bytes_max = writer.limits.batch_bytes_max.min(BATCH_BYTES_CEILING);
    let mut batch = BatchBuilder::new(Compression::None).batch_bytes_max(bytes_max);
    for record in [&first].into_iter().chain(records[1..].iter().copied()) {
        let pushed = batch.push(&NewRecord {
            timestamp: record.timestamp_ms.unwrap_or(now_ms),
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers_of(record),
        });
        match pushed {
            Ok(()) => {}
            Err(error @ PushError::RecordTooLarge { .. }) => return Err(failure!(413, BatchTooLarge, "{error}")),
            Err(_) => break,
        }
    }
    Ok(batch)
}

fn add_field(hash: &mut Sha256, field: Option<&[u8]>) {
    hash.update(field.map_or(u64::MAX, |bytes| bytes.len() as u64).to_be_bytes());
    hash.update(field.unwrap_or_default());
}

fn first_bytes<const N: usize>(hash: Sha256) -> [u8; N] {
    let digest = hash.finalize();
    std::array::from_fn(|index| digest[index])
}
