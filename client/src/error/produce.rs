//! Errors of the producer.

use std::fmt;
use std::time::Duration;

use tidelog_proto::batch::BuildError;
use tidelog_proto::ids::{PartitionId, TopicName, TopicNameError};

use crate::error::broker::AboutTopic;
use crate::{BrokerError, CallError};

/// The configuration of a producer is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum ProducerConfigError {
    /// A setting is out of range.
    #[error("{name} is {value}, allowed are {min} to {max}")]
    OutOfRange {
        /// The name of the setting.
        name: &'static str,
        /// The value of the setting.
        value: u64,
        /// The smallest allowed value.
        min: u64,
        /// The largest allowed value.
        max: u64,
    },
    /// The client does not support the compression codec.
    #[error("compression {codec} is not supported, use none, gzip or lz4")]
    Compression {
        /// The name of the codec.
        codec: &'static str,
    },
}

/// A record was not accepted, and is not sent. From `flush` and `close`: accepted records have failed, see
/// [`SendError::failed_records`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum SendError {
    /// The name of the topic is invalid.
    #[error("topic {topic:?}: {error}")]
    TopicName {
        /// The invalid name.
        topic: String,
        /// The naming rule that the name violates.
        error: TopicNameError,
    },
    /// The brokers returned an error instead of the topic's metadata. From `flush` and `close`: records have failed,
    /// see [`SendError::failed_records`].
    #[error(fmt = fmt_topic)]
    Topic {
        /// The topic of the record, or of the first failed record.
        topic: TopicName,
        /// The broker's error. Its code is [`RequestTimedOut`](crate::ErrorCode::RequestTimedOut) if no broker answered
        /// for the first failed record.
        error: BrokerError,
    },
    /// No broker answered the request for the topic's metadata.
    #[error("topic {topic} cannot be looked up: {error}")]
    Metadata {
        /// The topic of the record.
        topic: TopicName,
        /// The error of the last try.
        error: CallError,
    },
    /// The topic has no such partition.
    #[error("topic {topic} has no partition {partition}; its partition count is {partition_count}")]
    Partition {
        /// The topic of the record.
        topic: TopicName,
        /// The missing partition.
        partition: PartitionId,
        /// The number of partitions of the topic.
        partition_count: u32,
    },
    /// The record names no partition, and the producer has no partitioner.
    #[error(
        "record for topic {topic} names no partition, and the producer chooses none; set Record::partition, or another \
         Partitioning"
    )]
    NoPartition {
        /// The topic of the record.
        topic: TopicName,
    },
    /// The record exceeds the maximum size of a batch or of the buffer.
    #[error("record for topic {topic} needs {bytes} bytes, {limit} is {bytes_max}; split it, or raise {limit}")]
    RecordTooLarge {
        /// The topic of the record.
        topic: TopicName,
        /// The name of the exceeded setting.
        limit: &'static str,
        /// The bytes that the record needs.
        bytes: u64,
        /// The value of the setting.
        bytes_max: u64,
    },
    /// The buffer had no room for the record within `max_block`.
    #[error(
        "no room for a record for topic {topic} after {} ms, buffer_bytes is {buffer_bytes}; the cluster stores \
         records more slowly than they are sent",
        .waited.as_millis()
    )]
    BufferFull {
        /// The topic of the record.
        topic: TopicName,
        /// The size of the buffer.
        buffer_bytes: usize,
        /// The time that `send` waited for room.
        waited: Duration,
    },
    /// The producer is closed.
    #[error("the producer is closed; build another one")]
    Closed,
}

impl SendError {
    /// Returns the failed records that [`flush`](crate::Producer::flush) or [`close`](crate::Producer::close) reports
    /// with this error; `None` for any other error.
    #[must_use]
    pub fn failed_records(&self) -> Option<&FailedRecords> {
        match self {
            Self::Topic { error, .. } => error.failed_records(),
            _ => None,
        }
    }

    /// Checks whether sending the same record again may succeed. Returns false for
    /// [failed records](Self::failed_records), because another `flush` does not send them again.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Topic { error, .. } => error.is_retriable() && error.failed_records().is_none(),
            Self::Metadata { error, .. } => error.is_retriable(),
            Self::BufferFull { .. } => true,
            Self::TopicName { .. }
            | Self::Partition { .. }
            | Self::NoPartition { .. }
            | Self::RecordTooLarge { .. }
            | Self::Closed => false,
        }
    }
}

/// `send` accepted the record, but storing it failed or the outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum ProduceError {
    /// The broker refused the batch of the record.
    #[error("{topic}/{partition}: {error}{}", earlier_try(.may_be_stored))]
    Refused {
        /// The topic of the record.
        topic: TopicName,
        /// The partition of the record.
        partition: PartitionId,
        /// The broker's error.
        error: BrokerError,
        /// Whether the record may be in the log anyway, because an earlier try got no answer.
        may_be_stored: bool,
    },
    /// The broker is unreachable, or the producer got no producer id.
    #[error("{topic}/{partition}: {error}")]
    Call {
        /// The topic of the record.
        topic: TopicName,
        /// The partition of the record.
        partition: PartitionId,
        /// The error of the call.
        error: CallError,
    },
    /// The record was not acknowledged within the delivery timeout.
    #[error(fmt = fmt_timed_out)]
    TimedOut {
        /// The topic of the record.
        topic: TopicName,
        /// The partition of the record.
        partition: PartitionId,
        /// The delivery timeout.
        after: Duration,
        /// Whether the record was sent, and so may be in the log.
        may_be_stored: bool,
        /// The last failure, if any.
        cause: Option<Box<ProduceError>>,
    },
    /// The record was sent and may be in the log. The producer did not retry it: an earlier batch of its partition had
    /// failed for good, so the broker could no longer detect a duplicate.
    #[error(
        "{topic}/{partition}: an earlier batch failed, this record may or may not be stored; look for it before you \
         send it again"
    )]
    OutcomeUnknown {
        /// The topic of the record.
        topic: TopicName,
        /// The partition of the record.
        partition: PartitionId,
    },
    /// The batch of the record could not be encoded.
    #[error("{topic}/{partition}: {error}")]
    Encode {
        /// The topic of the record.
        topic: TopicName,
        /// The partition of the record.
        partition: PartitionId,
        /// The encoding error.
        error: BuildError,
    },
    /// The runtime was shut down before the record was acknowledged or had failed.
    #[error(
        "the producer stopped before the record was acknowledged, and the record may be stored; call Producer::close \
         before the runtime shuts down"
    )]
    Abandoned,
}

impl ProduceError {
    /// Checks whether sending the record again may succeed. The producer has already retried until the delivery
    /// timeout. If the record is already in the log despite the error, another `send` stores it twice.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Refused { error, .. } => error.is_retriable(),
            Self::Call { error, .. } => error.is_retriable(),
            Self::TimedOut { .. } | Self::OutcomeUnknown { .. } => true,
            Self::Encode { .. } | Self::Abandoned => false,
        }
    }

    /// Checks whether the record may have been stored despite the error.
    #[must_use]
    pub const fn may_be_stored(&self) -> bool {
        match self {
            Self::TimedOut { may_be_stored, .. } | Self::Refused { may_be_stored, .. } => *may_be_stored,
            Self::OutcomeUnknown { .. } | Self::Abandoned => true,
            Self::Call { .. } | Self::Encode { .. } => false,
        }
    }
}

/// Records that failed, and whose deliveries were dropped before they returned the error. See
/// [`SendError::failed_records`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedRecords {
    /// The number of records, in all topics.
    pub count: u64,
    /// The number of these records that may be stored despite their error, see [`ProduceError::may_be_stored`].
    pub uncertain_count: u64,
    /// The error of the first record.
    pub first_error: ProduceError,
}

impl fmt::Display for FailedRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            1 => write!(f, "1 record failed: {}", self.first_error),
            count => write!(f, "{count} records failed; the first error: {}", self.first_error),
        }
    }
}

fn fmt_topic(topic: &TopicName, error: &BrokerError, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match error.failed_records() {
        Some(failed) => write!(f, "{failed}"),
        None => write!(f, "{}", AboutTopic(topic, error)),
    }
}

fn earlier_try(may_be_stored: &bool) -> &'static str {
    if *may_be_stored { "; an earlier try may have stored the record" } else { "" }
}

fn fmt_timed_out(
    topic: &TopicName,
    partition: &PartitionId,
    after: &Duration,
    may_be_stored: &bool,
    cause: &Option<Box<ProduceError>>,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    write!(f, "{topic}/{partition}: no acknowledgement within {} ms", after.as_millis())?;
    if *may_be_stored {
        f.write_str(", but the record may be stored")?;
    }
    cause.as_ref().map_or(Ok(()), |cause| write!(f, "; last failure: {cause}"))
}
