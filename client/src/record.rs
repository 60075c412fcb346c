//! The record types that producers send: one owns its fields, the other borrows them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tidelog_proto::api::TraceContext;
use tidelog_proto::batch::RecordHeader;
use tidelog_proto::ids::PartitionId;
use tidelog_proto::queue::{DELIVER_AT, EXPIRES_AT, MESSAGE_ID, PRIORITY, PRIORITY_MAX};
use tidelog_proto::value::ValueError;

/// The header that names the encoding of a typed value.
const CONTENT_TYPE: &str = "content-type";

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
    /// The timestamp of the record; `None` uses the time at which `send` is called.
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

    /// Creates a record with this value for [`Queue::submit`](crate::Queue::submit), which sets the topic.
    #[must_use]
    pub fn task(value: impl Into<Bytes>) -> Self {
        Self::to("").value(value)
    }

    /// Sets the key. The key determines the partition, unless a partition is set explicitly.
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

    /// Sets the key to a copy of borrowed text or bytes, such as `&order.customer`.
    #[must_use]
    pub fn key_from(self, key: impl AsRef<[u8]>) -> Self {
        self.key(Bytes::copy_from_slice(key.as_ref()))
    }

    /// Sets the value to a copy of borrowed text or bytes.
    #[must_use]
    pub fn value_from(self, value: impl AsRef<[u8]>) -> Self {
        self.value(Bytes::copy_from_slice(value.as_ref()))
    }

    /// Sets the value to the JSON of `value`, and the header `content-type` to `application/json`.
    ///
    /// # Errors
    /// If `value` has no form in JSON, such as a map whose keys are not text or numbers.
    pub fn json(self, value: &(impl serde::Serialize + ?Sized)) -> Result<Self, ValueError> {
        let json = serde_json::to_vec(value).map_err(ValueError::Json)?;
        Ok(self.value(json).replace_header(CONTENT_TYPE, "application/json"))
    }

    /// Sets the value to an encoded Protobuf message, and the header `content-type` to `application/protobuf`.
    #[must_use]
    pub fn protobuf(self, message: &impl prost::Message) -> Self {
        self.value(message.encode_to_vec()).replace_header(CONTENT_TYPE, "application/protobuf")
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
    ///
    /// ```
    /// use tidelog_client::{Record, TraceContext};
    ///
    /// let context = TraceContext::parse("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01").unwrap();
    /// let record = Record::to("orders").value("...").trace(context);
    /// ```
    #[must_use]
    pub const fn trace(mut self, context: TraceContext) -> Self {
        self.trace = Some(context);
        self
    }

    /// Sets the earliest time at which queues deliver the record, in milliseconds since the Unix epoch. Other readers
    /// of the topic see it at once.
    ///
    /// A queue dead-letters the record if the delay exceeds either 10 years or the topic's retention plus
    /// `retention_hold_ms`. It does the same if the time is before 1973, because such a value is most likely in
    /// seconds.
    #[must_use]
    pub fn deliver_at(self, time_ms: i64) -> Self {
        self.replace_header(DELIVER_AT, time_ms.to_string())
    }

    /// Sets [`Record::deliver_at`] relative to the local clock.
    #[must_use]
    pub fn deliver_in(self, delay: Duration) -> Self {
        self.deliver_at(wall_clock_ms().saturating_add(milliseconds(delay)))
    }

    /// Sets the expiry time, in milliseconds since the Unix epoch. From then on, queues do not deliver the record.
    #[must_use]
    pub fn expires_at(self, time_ms: i64) -> Self {
        self.replace_header(EXPIRES_AT, time_ms.to_string())
    }

    /// Sets [`Record::expires_at`] relative to the local clock.
    #[must_use]
    pub fn expires_in(self, ttl: Duration) -> Self {
        self.expires_at(wall_clock_ms().saturating_add(milliseconds(ttl)))
    }

    /// Sets the priority, from 0 (the default) to 9. Higher values count as 9. Only queues with `priority` enabled in
    /// their config use it.
    #[must_use]
    pub fn priority(self, priority: u8) -> Self {
        self.replace_header(PRIORITY, priority.min(PRIORITY_MAX).to_string())
    }

    /// Sets the message ID for deduplication. A queue drops the record if the same partition had a record with this ID
    /// within `dedup_window_ms`.
    ///
    /// If the record has neither a key nor a partition, the hash of the ID determines its partition.
    #[must_use]
    pub fn message_id(self, id: impl Into<String>) -> Self {
        self.replace_header(MESSAGE_ID, id.into())
    }

    fn replace_header(mut self, key: &str, value: impl Into<Bytes>) -> Self {
        self.headers.retain(|(other, _)| other != key);
        self.header(key, value)
    }

    /// Returns the headers in the form that [`Record::borrowed`] takes.
    #[inline]
    pub(crate) fn borrowed_headers(&self) -> Vec<RecordHeader<'_>> {
        if self.headers.is_empty() {
            return Vec::new();
        }
        self.headers.iter().map(|(key, value)| RecordHeader { key, value: value.as_deref() }).collect()
    }

    /// Borrows the fields that are stored in a batch.
    #[inline]
    pub(crate) fn borrowed<'a>(&'a self, headers: &'a [RecordHeader<'a>]) -> RecordRef<'a> {
        let key = self.key.as_deref();
        let value = self.value.as_deref();
        RecordRef { partition: self.partition, key, value, headers, timestamp_ms: self.timestamp_ms }
    }
}

/// A record for [`Producer::send_all`](crate::Producer::send_all). It borrows its fields, so creating it allocates
/// nothing. As with [`Record`], a key or value that is not set is null.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordRef<'a> {
    pub(crate) partition: Option<PartitionId>,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: &'a [RecordHeader<'a>],
    /// The timestamp of the record; `None` uses the time at which the producer accepts it.
    pub(crate) timestamp_ms: Option<i64>,
}

impl<'a> RecordRef<'a> {
    /// Creates a record without key, value or headers.
    #[must_use]
    pub const fn new() -> Self {
        Self { partition: None, key: None, value: None, headers: &[], timestamp_ms: None }
    }

    /// Sets the key. The key determines the partition, unless a partition is set explicitly.
    #[must_use]
    pub fn key(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { key: Some(key.as_ref()), ..self }
    }

    /// Sets the value.
    #[must_use]
    pub fn value(self, value: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { value: Some(value.as_ref()), ..self }
    }

    /// Sets all headers. Keys may repeat.
    #[must_use]
    pub const fn headers(self, headers: &'a [RecordHeader<'a>]) -> Self {
        Self { headers, ..self }
    }

    /// Sets the partition and bypasses the partitioner.
    #[must_use]
    pub const fn partition(self, partition: u32) -> Self {
        Self { partition: Some(PartitionId::new(partition)), ..self }
    }

    /// Sets the timestamp, in milliseconds since the Unix epoch. Default: when the producer accepts the record.
    #[must_use]
    pub const fn timestamp(self, timestamp_ms: i64) -> Self {
        Self { timestamp_ms: Some(timestamp_ms), ..self }
    }

    /// Returns the message ID if the record has no key.
    pub(crate) fn keyless_message_id(&self) -> Option<&'a [u8]> {
        if self.key.is_some() {
            return None;
        }
        self.headers.iter().rfind(|header| header.key == MESSAGE_ID)?.value
    }

    /// Returns how many bytes the record occupies in the producer's buffer, including overhead.
    #[inline]
    pub(crate) fn buffered_bytes(&self) -> usize {
        let bytes = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
        let headers = self.headers.iter().map(|header| header.key.len() + bytes(header.value) + HEADER_OVERHEAD_BYTES);
        RECORD_OVERHEAD_BYTES + bytes(self.key) + bytes(self.value) + headers.sum::<usize>()
    }
}

/// Returns the milliseconds since the Unix epoch by the local clock.
pub(crate) fn wall_clock_ms() -> i64 {
    milliseconds(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

fn milliseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// The buffer space charged for each record on top of its contents. It covers the encoding overhead and the state that
/// tracks the acknowledgement.
const RECORD_OVERHEAD_BYTES: usize = 192;

/// The maximum size of the length fields of a header.
const HEADER_OVERHEAD_BYTES: usize = 10;
