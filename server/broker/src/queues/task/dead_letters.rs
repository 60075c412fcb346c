//! Copies dead records to the queue's dead-letter topic, each exactly once.
//!
//! Each partition of a queue writes its dead letters as an idempotent producer, with one dead letter per batch. The
//! sequence number is the record's dead-letter number, which is committed before the copy. A new leader that repeats
//! the copy uses the same number, so the dead-letter topic detects the duplicate. A forced recovery of the partition
//! can issue a number twice, so it ends the producer.

use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, ProducerStamp, RecordBatch, RecordHeader};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, TopicId};
use tidelog_proto::queue;
use tidelog_raft::queues::DeadLetterWriter;
use tokio::time::timeout;

use crate::cold::ReadFailure;
use crate::queues::dispatcher::DeadRecord;
use crate::queues::history::History;
use crate::queues::partition::LedPartition;
use crate::queues::reader::RecordReader;
use crate::replicas::Node;
use crate::replicas::append::{unavailable, write};

/// Timeout of one attempt to write dead letters. After it, the attempt is retried.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of an attempt to copy dead records.
pub(super) enum Copied {
    /// A producer ID and a target partition were chosen. They must be committed before any record is copied.
    Writer(DeadLetterWriter),
    /// All dead letters with a sequence number below this value are now in the dead-letter topic.
    Below(u64),
    /// The attempt failed with this message. The first dead letter may have been written nevertheless.
    Failed(String),
    /// The queue may not write dead letters now.
    Withheld,
}

impl Copied {
    pub(super) fn apply(self, led: &mut LedPartition) {
        led.activity.is_copying = false;
        led.activity.copy_error = None;
        match self {
            Self::Writer(writer) => led.dispatcher.set_writer(writer),
            Self::Below(end) => led.dispatcher.settle_dead_letters(end),
            Self::Failed(error) => {
                led.activity.copy_error = Some(error);
                led.dispatcher.miss_deleted_dead();
            }
            Self::Withheld => led.dispatcher.miss_deleted_dead(),
        }
    }
}

/// A dead record, with the headers that describe its failure.
struct Letter {
    number: u64,
    record: v1::Record,
    /// The timestamp of the original, unless that is deleted.
    original_ms: Option<i64>,
    added: Vec<(&'static str, String)>,
}

/// Copies the records in `dead` to the dead-letter topic, in order. May copy only a prefix of them.
pub(super) async fn copy(
    node: &Node,
    reader: &RecordReader,
    dead: Vec<DeadRecord>,
    topic_id: TopicId,
    writer: Option<DeadLetterWriter>,
) -> Copied {
    let source = reader.hosted.log().identity();
    let metadata = node.metadata.state().borrow().clone();
    let count = metadata.topic(topic_id).map_or(1, |topic| topic.partition_count().max(1));
    // The writer may have been chosen for an earlier dead-letter topic with more partitions.
    let writer = writer.filter(|writer| writer.partition.get() < count);

    let new_writer = async {
        let producer = node.producer_ids.next(node.config.node_id, &node.metadata).await;
        let producer = producer.map_err(|_| unavailable("no producer ID is available"))?;
        Ok(Copied::Writer(DeadLetterWriter { producer, partition: PartitionId::new(source.partition.get() % count) }))
    };
    let attempt = async {
        let Some(writer) = writer else { return new_writer.await };
        let topic = metadata.topic(source.topic_id).map_or_default(|topic| topic.name.to_string());
        let letters = letters(node, reader, &topic, &dead).await.map_err(unavailable)?;
        match write_letters(node, letters, topic_id, writer).await {
            // The dead-letter topic has lost earlier dead letters, for example in a recovery. It would reject this
            // producer's sequence numbers forever, so switch to a new producer ID.
            Err(error) if error.known_code() == Some(ErrorCode::OutOfOrderSequence) => new_writer.await,
            written => written.map(Copied::Below),
        }
    };

    let copied = timeout(COPY_TIMEOUT, attempt).await.unwrap_or_else(|_| Err(unavailable("no answer in time")));
    copied.unwrap_or_else(|error| Copied::Failed(error.message))
}

/// Builds dead letters by reading the dead records and their failures from the log.
async fn letters(
    node: &Node,
    reader: &RecordReader,
    topic: &str,
    dead: &[DeadRecord],
) -> Result<Vec<Letter>, ReadFailure> {
    let source = reader.hosted.log().identity();
    let mut history = History::new(&reader.hosted, &node.plane.blocking);
    let offsets: Vec<Offset> = dead.iter().map(|dead| dead.offset).collect();
    let records = reader.run(&node.plane.blocking, move |reader| reader.read_each(&offsets)).await?;

    let mut letters = Vec::with_capacity(records.len());
    for (dead, (offset, record)) in dead.iter().zip(records) {
        let failures = history.failures(offset, dead.last_failure).await?;
        let listed = failures.iter().rev().map(|(time_ms, failure)| {
            let member = failure.member.as_deref();
            let reason = failure.reason.as_deref();
            serde_json::json!({
                "time_ms": time_ms,
                "member": member,
                "cause": failure.cause.as_str(),
                "reason": reason,
            })
        });
        let mut added = vec![
            (queue::DLQ_QUEUE, reader.queue.to_string()),
            (queue::DLQ_SOURCE, format!("{topic}/{}@{offset}", source.partition)),
            (queue::DLQ_TOPIC_ID, source.topic_id.to_string()),
            (queue::DLQ_CAUSE, dead.cause.to_string()),
            (queue::DLQ_ATTEMPTS, dead.attempts.to_string()),
            (queue::DLQ_HISTORY, listed.collect::<serde_json::Value>().to_string()),
        ];
        let reason = failures.iter().find_map(|(_, failure)| failure.reason.as_deref());
        added.extend(reason.map(|reason| (queue::DLQ_REASON, reason.to_owned())));

        let original_ms = record.as_ref().map(|record| record.content.timestamp_ms);
        let letter = Letter { number: dead.number, record: v1::Record::default(), original_ms, added };
        letters.push(match record {
            Some(record) if !record.is_too_large() => Letter { record: record.content, ..letter },
            Some(_) => letter.without_content("too_large", reader.clock.now_ms()),
            None => letter.without_content("deleted", reader.clock.now_ms()),
        });
    }
    Ok(letters)
}

/// Writes dead letters in order. Returns the sequence number that follows the last dead letter written.
async fn write_letters(
    node: &Node,
    letters: Vec<Letter>,
    topic_id: TopicId,
    writer: DeadLetterWriter,
) -> Result<u64, v1::Error> {
    let mut letters = letters.into_iter();
    let Some(mut first) = letters.next() else { return Ok(0) };
    let mut end = first.number;

    // Write the first dead letter alone. A topic accepts any sequence number from an unknown producer. If two were sent
    // together, it could reject the first, accept the second, and mistake a retry of the first for a duplicate.
    let mut written = write(node, topic_id, writer.partition, vec![first.batch(writer.producer)?], &mut end).await;
    if written.as_ref().is_err_and(|error| error.known_code() == Some(ErrorCode::InvalidTimestamp)) {
        first.record.timestamp_ms = node.clock().now_ms();
        written = write(node, topic_id, writer.partition, vec![first.batch(writer.producer)?], &mut end).await;
    }
    match written {
        Err(error) if matches!(error.known_code(), Some(ErrorCode::BatchTooLarge | ErrorCode::InvalidRecord)) => {
            let batch = first.without_content("too_large", node.clock().now_ms()).batch(writer.producer)?;
            write(node, topic_id, writer.partition, vec![batch], &mut end).await?;
        }
        written => written?,
    }

    let rest: Vec<RecordBatch> = letters.map_while(|letter| letter.batch(writer.producer).ok()).collect();
    if !rest.is_empty() {
        // Ignore errors: `end` counts only the stored dead letters, so the next attempt starts with the one that
        // failed.
        drop(write(node, topic_id, writer.partition, rest, &mut end).await);
    }
    Ok(end)
}

impl Letter {
    /// Replaces the dead letter's record with an empty one. Because a compacted topic requires a key, the original's
    /// topic, partition and offset serve as the key.
    fn without_content(mut self, why: &str, timestamp_ms: i64) -> Self {
        let key =
            self.added.iter().find(|(name, _)| *name == queue::DLQ_SOURCE).map(|(_, source)| source.clone().into());
        self.added.push((queue::DLQ_INCOMPLETE, why.to_owned()));
        self.added.extend(self.original_ms.map(|ms| (queue::DLQ_TIMESTAMP, ms.to_string())));
        Self { record: v1::Record { key, value: Some(Bytes::new()), timestamp_ms, ..v1::Record::default() }, ..self }
    }

    fn batch(&self, id: ProducerId) -> Result<RecordBatch, v1::Error> {
        let Self { number, record, added, .. } = self;
        // If the record was dead-lettered before, drop its old dead-letter headers. The new ones replace them.
        let own = record.headers.iter().filter(|header| !header.key.starts_with(queue::DLQ_PREFIX));
        let own = own.map(|header| RecordHeader { key: &header.key, value: header.value.as_deref() });
        let added = added.iter().map(|(key, text)| RecordHeader { key, value: Some(text.as_bytes()) });
        let headers: Vec<RecordHeader<'_>> = own.chain(added).collect();

        // Sequence numbers wrap around, as for every producer.
        let sequence = u32::try_from(number % (u64::from(Sequence::MAX.get()) + 1)).unwrap_or(0);
        let stamp = ProducerStamp { id, epoch: ProducerEpoch::new(0), base_sequence: Some(Sequence::new(sequence)) };
        let mut builder = BatchBuilder::new(Compression::None).producer(stamp);
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        builder
            .push(&NewRecord { timestamp: record.timestamp_ms, key, value, headers: &headers })
            .map_err(unavailable)?;
        builder.finish().map_err(unavailable)
    }
}
