//! An error that a broker returned.

use std::fmt;
use std::time::Duration;

use tidelog_proto::api::v1;
use tidelog_proto::error_code::{ErrorCode, ExtendedErrorCode};
use tidelog_proto::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, Sequence, TopicName};

use crate::FailedRecords;

/// An error that a broker returned about a topic, partition, batch or config, or about a whole call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerError {
    /// The error code; `None` if it is an [extended code](Self::extended_code), or unknown to this version.
    pub code: Option<ErrorCode>,
    /// The numeric error code. It is set even if the client does not know the code.
    pub code_number: i32,
    /// A human-readable description. Its text may change between versions.
    pub message: String,
    /// How long the broker asked the client to wait before retrying; `None` if it asked for no wait.
    pub retry_after: Option<Duration>,
    /// Whether the broker marked the error as retriable. Used for codes that this version does not know.
    retriable_by_sender: bool,
    /// Additional fields of the error. They are boxed to keep `Result`s small, as few errors have any.
    details: Option<Box<Details>>,
}

/// The wait before a retry when a broker's error names the new leader. It doubles with every further failure.
const LEADER_MOVED: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Details {
    leader: Option<Leader>,
    offset_range: Option<OffsetRange>,
    limit: Option<ExceededLimit>,
    config: Option<InvalidConfig>,
    next_sequence: Option<Sequence>,
    /// Set only by the producer, for the error of `flush` and `close`.
    failed_records: Option<FailedRecords>,
}

/// A config that was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct InvalidConfig {
    /// The key of the config.
    pub key: String,
    /// The refused value; `None` if the key itself is unknown, or the value is secret.
    pub value: Option<String>,
    /// The description of the allowed values.
    pub allowed: String,
}

/// The leader of a partition, as another broker reported it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct Leader {
    /// The id of the leader.
    pub broker: BrokerId,
    /// The leader's address for clients: `host:port`.
    pub address: String,
    /// The leader epoch, if known.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// The readable offsets of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct OffsetRange {
    /// The first readable offset, inclusive.
    pub log_start_offset: Offset,
    /// The offset after the last committed record.
    pub high_watermark: Offset,
}

/// A limit and the value that exceeded it. The limit's name states the unit of both, as in `batch_bytes_max`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct ExceededLimit {
    /// The name of the limit, such as `batch_bytes_max`.
    pub name: String,
    /// The largest allowed value, inclusive.
    pub allowed: u64,
    /// The refused value, if the broker determined it.
    pub actual: Option<u64>,
    /// The key of the config that sets the limit; `None` if the limit is fixed.
    pub config_key: Option<String>,
}

impl BrokerError {
    /// Returns the error code if it was added after release 0.2.0, such as the codes of transactions.
    #[must_use]
    pub fn extended_code(&self) -> Option<ExtendedErrorCode> {
        u16::try_from(self.code_number).ok().and_then(ExtendedErrorCode::from_number)
    }

    /// Returns the name of the error code, such as `NOT_LEADER`; `None` if this version does not know it.
    #[must_use]
    pub fn code_name(&self) -> Option<&'static str> {
        self.code.map(ErrorCode::name).or_else(|| self.extended_code().map(ExtendedErrorCode::name))
    }

    /// Checks whether the same request may succeed later or at another broker.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        self.code.map_or(self.retriable_by_sender, ErrorCode::retriable)
    }

    /// Returns the current leader, if the error names one. The request can be sent there instead.
    #[must_use]
    pub fn leader(&self) -> Option<&Leader> {
        self.details.as_ref()?.leader.as_ref()
    }

    /// Returns the wait before a retry, if the error implies one. A wait that the broker requested takes precedence.
    /// Otherwise, an error that names a new leader implies a short wait, because that leader may not be ready yet. This
    /// wait grows with `failures`.
    pub(crate) fn requested_delay(&self, failures: u32) -> Option<Duration> {
        let moved = || self.leader().map(|_| LEADER_MOVED * 2_u32.saturating_pow(failures.saturating_sub(1).min(6)));
        self.retry_after.or_else(moved)
    }

    /// Returns the readable offsets. Set only with [`ErrorCode::OffsetOutOfRange`] and
    /// [`ExtendedErrorCode::OffsetMismatch`].
    #[must_use]
    pub fn offset_range(&self) -> Option<OffsetRange> {
        self.details.as_ref()?.offset_range
    }

    /// Returns the exceeded limit, if the error is about one.
    #[must_use]
    pub fn limit(&self) -> Option<&ExceededLimit> {
        self.details.as_ref()?.limit.as_ref()
    }

    /// Returns the refused config. Set only with [`ErrorCode::InvalidConfig`].
    #[must_use]
    pub fn config(&self) -> Option<&InvalidConfig> {
        self.details.as_ref()?.config.as_ref()
    }

    /// For a sequence error, returns the next sequence that the broker expects from the idempotent producer.
    #[must_use]
    pub fn next_sequence(&self) -> Option<Sequence> {
        self.details.as_ref()?.next_sequence
    }

    pub(crate) fn failed_records(&self) -> Option<&FailedRecords> {
        self.details.as_ref()?.failed_records.as_ref()
    }

    pub(crate) fn with_failed_records(mut self, failed: FailedRecords) -> Self {
        self.details.get_or_insert_default().failed_records = Some(failed);
        self
    }

    /// Checks whether the error shows that the client's metadata is stale.
    pub(crate) fn is_stale_metadata(&self) -> bool {
        matches!(
            self.code,
            Some(
                ErrorCode::NotLeader
                    | ErrorCode::LeaderNotAvailable
                    | ErrorCode::UnknownTopicOrPartition
                    | ErrorCode::UnknownTopicId
                    | ErrorCode::FencedLeaderEpoch
                    | ErrorCode::UnknownLeaderEpoch
                    | ErrorCode::FetchFromLeader
                    | ErrorCode::NotController
                    | ErrorCode::StorageError
            )
        )
    }

    /// Creates an error with this code, as a broker would send it.
    pub(crate) fn of_code(code: ErrorCode, message: impl Into<String>) -> Self {
        v1::Error::new(code, message).into()
    }

    /// Checks whether a batch that has failed with this error may be stored.
    pub(crate) fn leaves_open(&self) -> bool {
        self.code.map_or_else(|| self.extended_code().is_none(), ErrorCode::leaves_open)
    }

    /// Creates the error for a partition that a topic does not have.
    pub(crate) fn unknown_partition(topic: &TopicName, partition: PartitionId, partition_count: usize) -> Self {
        let partitions = if partition_count == 1 { "partition" } else { "partitions" };
        let message =
            format!("topic {topic} has {partition_count} {partitions}, numbered from 0; {partition} is none of them");
        Self::of_code(ErrorCode::UnknownTopicOrPartition, message)
    }

    /// Creates the error for an offset beyond the log end, as a broker would send it.
    pub(crate) fn out_of_range(offset: Offset, log: OffsetRange) -> Self {
        let OffsetRange { log_start_offset, high_watermark } = log;
        let message = format!("offset {offset} is beyond the log end, which is {high_watermark}");
        let range = v1::OffsetRange { log_start_offset: log_start_offset.get(), high_watermark: high_watermark.get() };
        v1::Error { offset_range: Some(range), ..v1::Error::new(ErrorCode::OffsetOutOfRange, message) }.into()
    }
}

impl From<v1::Error> for BrokerError {
    fn from(error: v1::Error) -> Self {
        let code = error.known_code();
        let code_number = error.code;
        let details = Details {
            leader: error.leader.map(|leader| Leader {
                broker: BrokerId::new(leader.broker_id),
                address: leader.address,
                leader_epoch: leader.leader_epoch.map(LeaderEpoch::new),
            }),
            offset_range: error.offset_range.map(|range| OffsetRange {
                log_start_offset: Offset::new(range.log_start_offset),
                high_watermark: Offset::new(range.high_watermark),
            }),
            limit: error.limit.map(|limit| {
                let v1::ExceededLimit { name, allowed, actual, config_key } = limit;
                ExceededLimit { name, allowed, actual, config_key }
            }),
            config: error.config.map(|v1::InvalidConfig { key, value, allowed }| InvalidConfig { key, value, allowed }),
            next_sequence: error.sequence.map(|expected| Sequence::new(expected.next_sequence)),
            failed_records: None,
        };
        Self {
            code,
            code_number,
            message: error.message,
            retry_after: error.retry_after_ms.map(|ms| Duration::from_millis(ms.into())),
            retriable_by_sender: error.retriable,
            details: (details != Details::default()).then(|| Box::new(details)),
        }
    }
}

/// Formats a broker's error about a topic. If the topic does not exist, the text includes the command to create it.
pub(crate) struct AboutTopic<'a>(pub(crate) &'a TopicName, pub(crate) &'a BrokerError);

impl fmt::Display for AboutTopic<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(topic, error) = self;
        match error.code {
            Some(ErrorCode::UnknownTopicOrPartition) => {
                write!(f, "there is no topic {topic}; to create it, run: tidelog topic create {topic}")
            }
            _ => write!(f, "topic {topic}: {error}"),
        }
    }
}

impl fmt::Display for BrokerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code_name() {
            Some(code) => write!(f, "{code}: {}", self.message)?,
            None => write!(f, "unknown error code {}: {}", self.code_number, self.message)?,
        }
        if let Some(limit) = self.limit() {
            write!(f, " (limit {} is {}", limit.name, limit.allowed)?;
            if let Some(actual) = limit.actual {
                write!(f, ", found {actual}")?;
            }
            if let Some(key) = &limit.config_key {
                write!(f, ", set by {key}")?;
            }
            f.write_str(")")?;
        }
        Ok(())
    }
}

impl std::error::Error for BrokerError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_codes_are_retriable_if_the_broker_says_so() {
        let error = |retriable| BrokerError::from(v1::Error { code: 9999, retriable, ..v1::Error::default() });
        assert!(error(true).is_retriable());
        assert!(!error(false).is_retriable());
        assert!(BrokerError::of_code(ErrorCode::NotLeader, "moved").is_retriable());
    }

    #[test]
    fn an_exceeded_limit_is_named_with_its_value_and_its_config() {
        let limit = v1::ExceededLimit {
            name: "batch_bytes_max".to_owned(),
            allowed: 10,
            actual: Some(12),
            config_key: Some("batch_bytes_max".to_owned()),
        };
        let error = v1::Error { limit: Some(limit), ..v1::Error::new(ErrorCode::BatchTooLarge, "too large") };
        let text = BrokerError::from(error).to_string();
        assert_eq!(text, "BATCH_TOO_LARGE: too large (limit batch_bytes_max is 10, found 12, set by batch_bytes_max)");
    }
}
