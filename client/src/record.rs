//! A record to send.

use bytes::Bytes;
use tidelog_proto::api::TraceContext;
use tidelog_proto::ids::PartitionId;

/// A record to send: a topic and optional fields.
///
/// Null and empty differ: a record without a value has a null value, not an empty one. In a compacted topic, a null
/// value is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub(crate) topic: String,
    pub(crate) partition: Option<PartitionId>,
    pub(crate) key: Option<Bytes>,
    pub(crate) value: Option<Bytes>,
    pub(crate) headers: Vec<(String, Option<Bytes>)>,
    /// `None`: the time of `send`.
    pub(crate) timestamp_ms: Option<i64>,
    pub(crate) trace: Option<TraceContext>,
}

impl Record {
    /// Creates a record for this topic, without key, value or headers.
    #[must_use]
    pub fn to(topic: impl Into<String>) -> Self {
        Self {
            topic: topic.into(),
            partition: None,
            key: None,
            value: None,
            headers: Vec::new(),
            timestamp_ms: None,
            trace: None,
        }
    }

    /// Sets the key, which determines the partition unless one is set.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the value.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = Some(value.into());
        self
    }

    /// Adds a header. Keys may repeat.
    #[must_use]
    pub fn header(mut self, key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push((key.into(), Some(value.into())));
        self
    }

    /// Adds a header with a null value, which differs from an empty one.
    #[must_use]
    pub fn null_header(mut self, key: impl Into<String>) -> Self {
        self.headers.push((key.into(), None));
        self
    }

    /// Sets the partition and bypasses the partitioner.
    #[must_use]
    pub const fn partition(mut self, partition: u32) -> Self {
        self.partition = Some(PartitionId::new(partition));
        self
    }

    /// Sets the timestamp, in milliseconds since the Unix epoch. Default: the time of `send`.
    #[must_use]
    pub const fn timestamp(mut self, timestamp_ms: i64) -> Self {
        self.timestamp_ms = Some(timestamp_ms);
        self
    }

    /// Sends the record within a trace: brokers with an `otlp_endpoint` export the spans of the record's batch to that
    /// collector.
    ///
    /// A batch belongs to only one trace, which it takes from its first sampled record. The context is not stored in
    /// the log. If consumers should continue the trace, add the context as a header.
    #[must_use]
    pub const fn trace(mut self, context: TraceContext) -> Self {
        self.trace = Some(context);
        self
    }

    /// Returns the bytes that the record takes in the producer's buffer, including overhead.
    pub(crate) fn buffered_bytes(&self) -> usize {
        let bytes = |field: &Option<Bytes>| field.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(key, value)| key.len() + bytes(value) + HEADER_OVERHEAD_BYTES);
        RECORD_OVERHEAD_BYTES + bytes(&self.key) + bytes(&self.value) + headers.sum::<usize>()
    }
}

/// The overhead of a record: its encoded fields, and the state of its delivery.
const RECORD_OVERHEAD_BYTES: usize = 192;

/// The maximum size of the length fields of a header.
const HEADER_OVERHEAD_BYTES: usize = 10;
