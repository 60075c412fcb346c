//! Consumed records and batches.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::batch::{
    BatchError, DecodeLimits, Headers, RecordBatch, RecordHeader, RecordView, Records, TimestampType,
};
use tidelog_proto::ids::{LeaderEpoch, Offset, PartitionId, TopicName};
use tidelog_proto::value::{self, ValueError};

use super::filter::BatchFilter;

/// A record and its position in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct ConsumedRecord {
    /// The topic of the record, shared by all records of the topic.
    pub topic: Arc<TopicName>,
    /// The partition of the record.
    pub partition: PartitionId,
    /// The offset of the record.
    pub offset: Offset,
    /// The epoch of the leader that appended the record, if the batch has one.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The timestamp in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// Whether the producer or the leader set the timestamp.
    pub timestamp_type: TimestampType,
    /// The key. A null key (`None`) is different from an empty key. The bytes share the memory of the batch.
    pub key: Option<Bytes>,
    /// The value. A null value (`None`) is different from an empty value. The bytes share the memory of the batch.
    pub value: Option<Bytes>,
    /// The headers, in order.
    pub headers: Headers,
}

impl ConsumedRecord {
    /// Parses the value as JSON. Skips the frame of a schema registry.
    ///
    /// # Errors
    /// If the value is null, or is not the JSON of a `T`.
    pub fn json<'a, T: serde::Deserialize<'a>>(&'a self) -> Result<T, ValueError> {
        value::json(self.value.as_deref())
    }

    /// Decodes the value as a Protobuf message. Skips the frame of a schema registry.
    ///
    /// # Errors
    /// If the value is null, or is not the encoding of a `T`.
    pub fn protobuf<T: prost::Message + Default>(&self) -> Result<T, ValueError> {
        value::protobuf(self.value.as_deref())
    }

    /// Returns the ID that a serializer for Confluent's schema registry has put before the value: a zero byte, then
    /// four bytes. Other binary values can start like that by chance.
    #[must_use]
    pub fn schema_id(&self) -> Option<u32> {
        value::schema_id(self.value.as_deref()?)
    }

    /// Converts a record that a broker sent as a protobuf message rather than in a batch.
    pub(crate) fn plain(topic: &Arc<TopicName>, partition: u32, record: v1::Record) -> Self {
        let headers = record.headers.iter();
        Self {
            topic: Arc::clone(topic),
            partition: PartitionId::new(partition),
            offset: Offset::new(record.offset),
            leader_epoch: None,
            timestamp_ms: record.timestamp_ms,
            timestamp_type: match record.timestamp_type() {
                v1::TimestampType::LogAppendTime => TimestampType::LogAppendTime,
                v1::TimestampType::CreateTime | v1::TimestampType::Unspecified => TimestampType::CreateTime,
            },
            headers: headers.map(|header| RecordHeader { key: &header.key, value: header.value.as_deref() }).collect(),
            key: record.key,
            value: record.value,
        }
    }
}

/// A batch of records of one partition.
#[derive(Clone, Debug)]
pub struct ConsumedBatch {
    pub(crate) topic: Arc<TopicName>,
    pub(crate) partition: PartitionId,
    pub(crate) batch: RecordBatch,
    /// Records below this offset are skipped: they were already returned, or are below the requested start.
    pub(crate) from: Offset,
    /// Records from this offset on are skipped.
    pub(crate) end: Option<Offset>,
    pub(crate) limits: DecodeLimits,
    /// Records that do not match this filter are skipped.
    pub(crate) filter: Option<Arc<BatchFilter>>,
}

impl ConsumedBatch {
    /// Returns the topic of the batch.
    #[must_use]
    pub fn topic(&self) -> &TopicName {
        &self.topic
    }

    /// Returns the partition of the batch.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        self.partition
    }

    /// Returns the stored batch. It may contain records outside the requested range.
    #[must_use]
    pub const fn stored(&self) -> &RecordBatch {
        &self.batch
    }

    /// Returns the offset at which reading continues: just after the last requested record of this batch.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        let next = self.batch.header().next_offset();
        self.end.map_or(next, |end| next.min(end))
    }

    /// Decodes the requested records, in order.
    ///
    /// # Errors
    /// If the batch cannot be decompressed within the consumer's limits. Errors in individual records come from the
    /// iterator instead.
    pub fn records(&self) -> Result<ConsumedRecords, BatchError> {
        let header = self.batch.header();
        Ok(ConsumedRecords {
            leader_epoch: header.leader_epoch(),
            timestamp_type: header.attributes().timestamp_type(),
            records: self.batch.records(self.limits)?,
            batch: self.clone(),
        })
    }
}

/// An iterator over the records of a [`ConsumedBatch`].
#[derive(Clone, Debug)]
pub struct ConsumedRecords {
    pub(crate) batch: ConsumedBatch,
    leader_epoch: Option<LeaderEpoch>,
    timestamp_type: TimestampType,
    records: Records,
}

impl ConsumedRecords {
    /// Returns the remaining records as views that borrow from the batch, and does not advance this iterator. This is
    /// the fastest way to read many small records.
    ///
    /// ```no_run
    /// # async fn example(mut consumer: tidelog_client::Consumer) -> Result<(), Box<dyn std::error::Error>> {
    /// while let Some(batch) = consumer.next_batch().await.transpose()? {
    ///     for record in batch.records()?.views() {
    ///         println!("{:?}", record?.value);
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn views(&self) -> impl Iterator<Item = Result<RecordView<'_>, BatchError>> {
        let ConsumedBatch { topic, from, end, filter, .. } = &self.batch;
        let is_before_end = |record: &RecordView<'_>| end.is_none_or(|end| record.offset < end);
        let is_wanted = |record: &RecordView<'_>| {
            record.offset >= *from && filter.as_ref().is_none_or(|filter| filter.selects(topic, record))
        };
        let views = self.records.views().take_while(move |record| record.as_ref().ok().is_none_or(is_before_end));
        views.filter(move |record| record.as_ref().ok().is_none_or(is_wanted))
    }
}

impl Iterator for ConsumedRecords {
    type Item = Result<ConsumedRecord, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let record = match self.records.next()? {
                Ok(record) => record,
                Err(error) => return Some(Err(error)),
            };
            if record.offset < self.batch.from {
                continue;
            }
            if self.batch.end.is_some_and(|end| record.offset >= end) {
                return None;
            }
            if self.batch.filter.as_ref().is_some_and(|filter| !filter.selects(&self.batch.topic, &record.view())) {
                continue;
            }
            return Some(Ok(ConsumedRecord {
                topic: Arc::clone(&self.batch.topic),
                partition: self.batch.partition,
                offset: record.offset,
                leader_epoch: self.leader_epoch,
                timestamp_ms: record.timestamp,
                timestamp_type: self.timestamp_type,
                key: record.key,
                value: record.value,
                headers: record.headers,
            }));
        }
    }
}
