//! Converts internal errors to the errors that clients receive in replies.

use std::error::Error;

use futures_util::stream::BoxStream;
use tidelog_log::ReadError;
use tidelog_proto::api::{FieldError, v1};
use tidelog_proto::batch;
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::ids::{Offset, ProducerEpoch};
use tidelog_raft::{Leadership, ProduceError, SequenceError};

use crate::cold::{ColdError, ReadFailure};
use crate::partitions::table::{ClusterSnapshot, LookupError};

/// An error that ends a whole call. Each protocol has its own form of it.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("{}", .0.message)]
    Refused(Box<v1::Error>),
    /// A message is too large, so the client should split its request.
    #[error("{}", .0.message)]
    TooLarge(Box<v1::Error>),
    #[error("the member has opened a newer stream")]
    Replaced,
    /// The broker has a bug, or its runtime is shutting down.
    #[error("{0}")]
    Internal(String),
    /// An error of the protocol's own, such as a broken stream of requests. It returns to that protocol unchanged.
    #[error("{0}")]
    Transport(Box<dyn Error + Send + Sync>),
}

/// The requests or responses of a call.
pub type CallStream<T> = BoxStream<'static, Result<T, CallError>>;

impl From<v1::Error> for CallError {
    fn from(error: v1::Error) -> Self {
        Self::Refused(Box::new(error))
    }
}

impl From<ReadFailure> for CallError {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Cold(ColdError::Stopped) => shutting_down(),
            ReadFailure::Cold(error) => v1::Error::from(error).into(),
            ReadFailure::Log(_) | ReadFailure::NotLoaded(_) => {
                v1::Error::new(ErrorCode::CorruptLog, failure.to_string()).into()
            }
        }
    }
}

/// Converts the error of a failed lookup.
pub(crate) fn lookup_error(topology: &ClusterSnapshot, error: &LookupError) -> v1::Error {
    if !topology.is_published() {
        return v1::Error::new(ErrorCode::NotLeader, "the broker is starting, and has not opened its partitions yet");
    }
    match error {
        LookupError::TopicId(_) => v1::Error::new(ErrorCode::UnknownTopicId, error.to_string()),
        LookupError::TopicName(_) | LookupError::Partition { .. } => {
            v1::Error::new(ErrorCode::UnknownTopicOrPartition, error.to_string())
        }
        LookupError::Elsewhere(leadership) => v1::Error {
            leader: leader_hint(topology, *leadership),
            ..v1::Error::new(ErrorCode::NotLeader, error.to_string())
        },
    }
}

/// How long producers should wait before a retry when the disk is full, in milliseconds. The wait is long, as space
/// rarely becomes free by itself.
const DISK_FULL_RETRY_MS: u32 = 1_000;

/// How long clients should wait before they retry a request that was rejected for lack of memory, in milliseconds.
const OVERLOADED_RETRY_MS: u32 = 100;

/// Converts the error from a failed attempt to append or delete records. `epoch` is the producer epoch of the rejected
/// batch, if any.
pub(crate) fn produce_error(
    topology: &ClusterSnapshot,
    leadership: Leadership,
    epoch: Option<ProducerEpoch>,
    error: &ProduceError,
) -> v1::Error {
    let mut reply = v1::Error::new(error.code(), error.to_string());
    match error {
        ProduceError::NotLeader(leadership) => reply.leader = leader_hint(topology, *leadership),
        ProduceError::Behind | ProduceError::UnknownProducer => reply.leader = leader_hint(topology, leadership),
        ProduceError::Sequence(error) => reply.sequence = expected_sequence(epoch, error),
        ProduceError::OffsetOutOfRange { log_start_offset, high_watermark, .. } => {
            reply.offset_range = Some(offset_range(*log_start_offset, *high_watermark));
        }
        ProduceError::OffsetMismatch { end, .. } => {
            let mismatch = v1::Error::extended(ExtendedErrorCode::OffsetMismatch, error.to_string());
            return v1::Error { offset_range: Some(offset_range(Offset::ZERO, *end)), ..mismatch };
        }
        ProduceError::Transaction(error) => return error.to_error(),
        ProduceError::DiskFull => return disk_full(error.to_string()),
        ProduceError::Shortage(_) => reply.retry_after_ms = Some(DISK_FULL_RETRY_MS),
        ProduceError::NoRecords | ProduceError::Stopped => {}
    }
    reply
}

/// Returns the error for a full disk, with a retry delay.
pub(crate) fn disk_full(message: String) -> v1::Error {
    v1::Error { retry_after_ms: Some(DISK_FULL_RETRY_MS), ..v1::Error::new(ErrorCode::DiskFull, message) }
}

/// Returns the error for an overloaded broker, with a retry delay.
pub(crate) fn overloaded(message: &str) -> v1::Error {
    v1::Error { retry_after_ms: Some(OVERLOADED_RETRY_MS), ..v1::Error::new(ErrorCode::Overloaded, message) }
}

/// The name of the limit for the decompressed records of a batch.
pub const DECOMPRESSED_LIMIT: &str = "decompressed_bytes_max";

/// Converts the error of an invalid batch. The reply's `record_index` is relative to the start of the batch.
pub(crate) fn refused_batch(error: &batch::ProduceError) -> v1::Error {
    let mut reply = v1::Error::new(error.error_code(), error.to_string());
    match *error {
        batch::ProduceError::TooLarge { batch_bytes, batch_bytes_max } => {
            reply.limit = Some(limit("batch_bytes_max", batch_bytes_max.into(), Some(batch_bytes.into()), true));
        }
        batch::ProduceError::TooManyHeaders { record, headers, headers_max } => {
            reply.record_index = Some(record);
            reply.limit = Some(limit("headers_max", headers_max.into(), Some(headers.into()), false));
        }
        batch::ProduceError::TimestampAhead { record, .. } => reply.record_index = record,
        batch::ProduceError::NoKey { record }
        | batch::ProduceError::TimestampBehind { record, .. }
        | batch::ProduceError::Batch(batch::BatchError::Record { record, .. }) => reply.record_index = Some(record),
        batch::ProduceError::Batch(batch::BatchError::Decompress(batch::DecompressError::OutputLimit {
            output_bytes_max,
        })) => reply.limit = Some(limit(DECOMPRESSED_LIMIT, output_bytes_max, None, false)),
        _ => {}
    }
    reply
}

/// Converts the error of a failed read. If the offset is out of range, the reply depends on `leadership`, because only
/// the leader knows which offsets exist.
pub(crate) fn read_error(
    topology: &ClusterSnapshot,
    leadership: Leadership,
    high_watermark: Offset,
    error: &ReadError,
) -> v1::Error {
    match error {
        ReadError::OffsetOutOfRange { offset, log_start_offset, .. } => {
            out_of_range(topology, leadership, *offset, *log_start_offset, high_watermark)
        }
        ReadError::Damaged(_) | ReadError::Batch { .. } | ReadError::IndexOutOfRange { .. } => {
            v1::Error::new(ErrorCode::CorruptLog, error.to_string())
        }
        ReadError::Io { .. } => v1::Error::new(ErrorCode::StorageError, error.to_string()),
    }
}

/// Returns the error for an offset outside of this replica's log. If this replica is a follower, the leader may still
/// have the offset.
pub(crate) fn out_of_range(
    topology: &ClusterSnapshot,
    leadership: Leadership,
    offset: Offset,
    log_start_offset: Offset,
    high_watermark: Offset,
) -> v1::Error {
    if leadership.is_serving {
        let message = format!("offset {offset} is not within {log_start_offset} to {high_watermark}");
        let mut reply = v1::Error::new(ErrorCode::OffsetOutOfRange, message);
        reply.offset_range = Some(offset_range(log_start_offset, high_watermark));
        reply
    } else {
        let message = format!("offset {offset} is not kept by this follower");
        let mut reply = v1::Error::new(ErrorCode::FetchFromLeader, message);
        reply.leader = leader_hint(topology, leadership);
        reply
    }
}

/// Returns the leader with its address, if both are known.
pub fn leader_hint(topology: &ClusterSnapshot, leadership: Leadership) -> Option<v1::LeaderHint> {
    let leader = leadership.leader?;
    let address = topology.address(leader)?.to_owned();
    Some(v1::LeaderHint { broker_id: leader.get(), address, leader_epoch: Some(leadership.epoch.get()) })
}

/// Describes an exceeded limit for an error reply. Set `is_config` if the limit comes from a config whose key is
/// `name`.
pub fn limit(name: &str, allowed: u64, actual: Option<u64>, is_config: bool) -> v1::ExceededLimit {
    let config_key = is_config.then(|| name.to_owned());
    v1::ExceededLimit { name: name.to_owned(), allowed, actual, config_key }
}

/// Returns the error for an invalid field.
pub(crate) fn refused_field(error: FieldError, message_path: &str) -> CallError {
    CallError::from(error.into_error(message_path))
}

/// Returns the error for an invalid request.
pub fn invalid_request(message: impl Into<String>, field: Option<String>) -> CallError {
    CallError::from(v1::Error { field, ..v1::Error::new(ErrorCode::InvalidRequest, message) })
}

/// Returns the error for a request that exceeds a limit.
pub(crate) fn passed_limit(message: impl Into<String>, limit: v1::ExceededLimit) -> CallError {
    CallError::from(v1::Error { limit: Some(limit), ..v1::Error::new(ErrorCode::InvalidRequest, message) })
}

/// Rejects a request with more items than allowed. `message` builds the error text, which should say how many items the
/// request has.
pub(crate) fn check_limit(
    name: &str,
    allowed: usize,
    actual: usize,
    message: impl FnOnce() -> String,
) -> Result<(), CallError> {
    if actual <= allowed {
        return Ok(());
    }
    Err(passed_limit(message(), limit(name, allowed as u64, Some(actual as u64), false)))
}

/// Returns the error for an oversized message.
pub fn too_large_message(message: impl Into<String>, limit: v1::ExceededLimit) -> CallError {
    let error = v1::Error { limit: Some(limit), ..v1::Error::new(ErrorCode::InvalidRequest, message) };
    CallError::TooLarge(Box::new(error))
}

/// Returns the error for a call interrupted by the broker's shutdown.
pub fn shutting_down() -> CallError {
    CallError::from(v1::Error::new(
        ErrorCode::LeaderNotAvailable,
        "the broker is shutting down; other brokers take over its partitions",
    ))
}

fn offset_range(log_start_offset: Offset, high_watermark: Offset) -> v1::OffsetRange {
    v1::OffsetRange { log_start_offset: log_start_offset.get(), high_watermark: high_watermark.get() }
}

/// Returns the sequence and epoch that the partition expects next from a producer. For a fenced producer, that is
/// sequence 0 of the epoch that fenced it.
fn expected_sequence(epoch: Option<ProducerEpoch>, error: &SequenceError) -> Option<v1::ExpectedSequence> {
    let (next_sequence, epoch) = match *error {
        // Every epoch starts with sequence 0.
        SequenceError::Fenced { current, .. } => (0, Some(current)),
        SequenceError::Gap { expected, .. } | SequenceError::Old { expected, .. } => (expected.get(), epoch),
    };
    Some(v1::ExpectedSequence { next_sequence, producer_epoch: u32::from(epoch?.get()) })
}

#[cfg(test)]
mod tests {
    use tidelog_proto::api::TopicSelector;
    use tidelog_proto::ids::TopicName;

    use super::*;
    use crate::partitions::table::PartitionTable;

    /// A broker that had just restarted denied an existing topic, and `replay` and `backup` gave up.
    #[test]
    fn a_starting_broker_does_not_call_a_topic_missing() {
        let table = PartitionTable::default();
        let orders = TopicSelector::Name(TopicName::new("orders").unwrap());
        let code = || lookup_error(&table.load(), &table.load().topic(&orders).unwrap_err()).known_code();
        assert_eq!(code(), Some(ErrorCode::NotLeader));

        table.replace(ClusterSnapshot::default());
        assert_eq!(code(), Some(ErrorCode::UnknownTopicOrPartition));
    }
}
