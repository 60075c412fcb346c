//! A dead letter, and the headers that describe its failure.

use std::fmt;

use bytes::Bytes;
use tidelog_proto::queue as names;

use crate::{ConsumedRecord, Record};

/// A record that a queue has given up on and copied to its dead-letter topic. The failure details are parsed from the
/// record's headers; a field is empty if its header is missing or malformed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct DeadLetter {
    /// The record in the dead-letter topic.
    pub record: ConsumedRecord,
    /// The position of the original record.
    pub source: Option<DeadLetterSource>,
    /// The cause of the last failure, such as `timeout`.
    pub cause: String,
    /// The last reason that was reported for a failure.
    pub reason: String,
    /// The number of failed attempts.
    pub attempts: u32,
    /// The last 8 failures, oldest first.
    pub history: Vec<FailedAttempt>,
    /// Why the dead letter lacks the original record's value and headers: `too_large` or `deleted`. `None` if the dead
    /// letter is complete.
    pub incomplete: Option<String>,
}

/// The position of the record from which a dead letter was copied. Its text form is `TOPIC/PARTITION@OFFSET`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct DeadLetterSource {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset.
    pub offset: u64,
}

/// A failure in the history of a dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct FailedAttempt {
    /// The time in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The member that held the record; empty if there was none.
    pub member: String,
    /// The cause, such as `retry`.
    pub cause: String,
    /// The reported reason.
    pub reason: String,
}

impl DeadLetter {
    /// Returns a copy of the original record, to edit or to send again. The copy omits the headers for delay, expiry
    /// and deduplication.
    #[must_use]
    pub fn to_record(&self) -> Record {
        let headers = self.record.headers.iter().filter(|header| is_redriven(header.key, header.value));
        Record {
            key: self.record.key.clone(),
            value: self.record.value.clone(),
            headers: headers.map(|header| (header.key.to_owned(), header.value.map(Bytes::copy_from_slice))).collect(),
            ..Record::to(self.source.as_ref().map_or("", |source| &source.topic))
        }
    }

    /// Returns the position of the original record, provided that it came from the topic with the ID `topic_id`.
    pub(super) fn source_in(&self, topic_id: &str) -> Option<&DeadLetterSource> {
        self.source.as_ref().filter(|_| header(&self.record, names::DLQ_TOPIC_ID) == Some(topic_id))
    }

    /// Returns the timestamp of the original record, if the dead letter was too large to have its content.
    pub(super) fn original_timestamp_ms(&self) -> Option<i64> {
        header(&self.record, names::DLQ_TIMESTAMP)?.parse().ok()
    }
}

impl From<ConsumedRecord> for DeadLetter {
    fn from(record: ConsumedRecord) -> Self {
        let text = |name| header(&record, name).unwrap_or_default();
        Self {
            source: parse_source(text(names::DLQ_SOURCE)),
            cause: text(names::DLQ_CAUSE).to_owned(),
            reason: text(names::DLQ_REASON).to_owned(),
            attempts: text(names::DLQ_ATTEMPTS).parse().unwrap_or_default(),
            history: parse_history(text(names::DLQ_HISTORY)),
            incomplete: header(&record, names::DLQ_INCOMPLETE).map(str::to_owned),
            record,
        }
    }
}

impl fmt::Display for DeadLetterSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}@{}", self.topic, self.partition, self.offset)
    }
}

/// Checks whether a header is kept when a dead letter is copied back to the queue's topic.
pub(super) fn is_redriven(key: &str, value: Option<&[u8]>) -> bool {
    match key {
        names::DELIVER_AT | names::EXPIRES_AT | names::MESSAGE_ID | names::ONLY_FOR_QUEUE => false,
        names::PRIORITY => matches!(value, Some([b'0'..=b'9'])),
        key => !key.starts_with(names::DLQ_PREFIX),
    }
}

/// Returns the value of the last header with this name. The queue appends its own headers last, so they take precedence
/// over those of the original record.
fn header<'a>(record: &'a ConsumedRecord, name: &str) -> Option<&'a str> {
    std::str::from_utf8(record.headers.iter().filter(|header| header.key == name).last()?.value?).ok()
}

fn parse_source(text: &str) -> Option<DeadLetterSource> {
    let (topic, rest) = text.split_once('/')?;
    let (partition, offset) = rest.split_once('@')?;
    Some(DeadLetterSource { topic: topic.to_owned(), partition: partition.parse().ok()?, offset: offset.parse().ok()? })
}

fn parse_history(json: &str) -> Vec<FailedAttempt> {
    let failures: Vec<serde_json::Value> = serde_json::from_str(json).unwrap_or_default();
    let parse = |failure: &serde_json::Value| {
        let text = |name: &str| failure[name].as_str().unwrap_or_default().to_owned();
        let time_ms = failure["time_ms"].as_i64().unwrap_or_default();
        FailedAttempt { time_ms, member: text("member"), cause: text("cause"), reason: text("reason") }
    };
    failures.iter().map(parse).collect()
}
