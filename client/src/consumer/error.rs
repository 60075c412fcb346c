//! Errors of the consumer.

use std::fmt;

use tidelog_proto::batch::BatchError;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::filter::FilterError;
use tidelog_proto::group::GroupNameError;
use tidelog_proto::ids::{Offset, PartitionId, TopicName, TopicNameError};

use crate::error::broker::AboutTopic;
use crate::{AdminError, BrokerError, CallError, OffsetCheck, OffsetRange};

/// The configuration of a consumer is invalid, or its topics cannot be looked up.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum ConsumerConfigError {
    /// The consumer has neither assigned partitions nor a subscription.
    #[error("the consumer has nothing to read; call assign, or group and subscribe")]
    NothingAssigned,
    /// The consumer subscribes to topics without a group.
    #[error("a subscription requires a group; call group, or read partitions with assign")]
    NoGroup,
    /// Partitions are assigned manually to a consumer in a group. Only the group may assign them.
    #[error("assign cannot be combined with group, as the group assigns the partitions; leave out one of them")]
    AssignedInGroup,
    /// The name of the group or the instance id is invalid.
    #[error("{name}: {error}")]
    GroupName {
        /// The name of the setting.
        name: &'static str,
        /// The naming rule that the value violates.
        error: GroupNameError,
    },
    /// A partition is assigned twice.
    #[error("{topic}/{partition} is assigned twice; assign each partition once")]
    AssignedTwice {
        /// The topic of the partition.
        topic: TopicName,
        /// The number of the partition.
        partition: PartitionId,
    },
    /// The filter is invalid.
    #[error("{0}")]
    Filter(FilterError),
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
    /// The name of a topic is invalid.
    #[error("topic {topic:?}: {error}")]
    TopicName {
        /// The invalid name.
        topic: String,
        /// The naming rule that the name violates.
        error: TopicNameError,
    },
    /// The brokers returned an error instead of a topic's metadata.
    #[error("{}", AboutTopic(.topic, .error))]
    Topic {
        /// The name of the topic.
        topic: TopicName,
        /// The broker's error.
        error: BrokerError,
    },
    /// No broker answered the request for a topic's metadata.
    #[error("topic {topic} cannot be looked up: {error}")]
    Metadata {
        /// The name of the topic.
        topic: TopicName,
        /// The error of the last try.
        error: CallError,
    },
    /// A topic has no such partition.
    #[error("topic {topic} has no partition {partition}; its partition count is {partition_count}")]
    Partition {
        /// The name of the topic.
        topic: TopicName,
        /// The missing partition.
        partition: PartitionId,
        /// The number of partitions of the topic.
        partition_count: usize,
    },
}

impl ConsumerConfigError {
    /// Checks whether building the same consumer may succeed later.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Topic { error, .. } => error.is_retriable(),
            Self::Metadata { error, .. } => error.is_retriable(),
            Self::NothingAssigned
            | Self::NoGroup
            | Self::AssignedInGroup
            | Self::Filter(_)
            | Self::GroupName { .. }
            | Self::AssignedTwice { .. }
            | Self::OutOfRange { .. }
            | Self::TopicName { .. }
            | Self::Partition { .. } => false,
        }
    }
}

/// An error that stops the reading of one partition until the application seeks. The other partitions continue.
///
/// The consumer handles temporary failures, such as a stopped broker or a new leader, without an error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum ConsumeError {
    /// The position is not in the log, and [`OutOfRange::Error`](crate::OutOfRange::Error) is set.
    #[error(fmt = fmt_out_of_range)]
    OffsetOutOfRange {
        /// The topic of the partition.
        topic: TopicName,
        /// The number of the partition.
        partition: PartitionId,
        /// The requested offset; `None` if the position was not given as an offset.
        position: Option<Offset>,
        /// The readable offsets, if reported.
        range: Option<OffsetRange>,
    },
    /// The broker refused to read the partition, or its topic was deleted before a bounded read reached its end.
    #[error("{topic}/{partition}: {error}")]
    Refused {
        /// The topic of the partition.
        topic: TopicName,
        /// The number of the partition.
        partition: PartitionId,
        /// The broker's error.
        error: BrokerError,
    },
    /// A batch is corrupt or exceeds the limits for decompression.
    #[error(
        "{topic}/{partition}: corrupt batch at {}: {error}; seek past it to continue",
        .position.map_or_else(|| "its start".to_owned(), |offset| format!("offset {offset}"))
    )]
    Corrupt {
        /// The topic of the partition.
        topic: TopicName,
        /// The number of the partition.
        partition: PartitionId,
        /// The offset of the corrupt batch, if known.
        position: Option<Offset>,
        /// The decoding error.
        error: BatchError,
    },
    /// The topic was deleted and created again, so the old offsets are invalid.
    #[error("{topic}/{partition}: the topic was deleted and created again; seek to its start to read the new one")]
    TopicRecreated {
        /// The topic of the partition.
        topic: TopicName,
        /// The number of the partition.
        partition: PartitionId,
    },
    /// The group refused the consumer, or another consumer has taken over its instance id. The stream ends.
    #[error("the consumer is not in the group: {0}")]
    Group(CallError),
    /// Another cluster has replaced the one that the consumer was reading, or the brokers have refused its credentials
    /// for three seconds. The stream ends.
    #[error("{0}")]
    Cluster(CallError),
}

impl ConsumeError {
    /// Returns the partition that this error has stopped; `None` if the error stops the whole consumer.
    #[must_use]
    pub const fn partition(&self) -> Option<(&TopicName, PartitionId)> {
        match self {
            Self::OffsetOutOfRange { topic, partition, .. }
            | Self::Refused { topic, partition, .. }
            | Self::Corrupt { topic, partition, .. }
            | Self::TopicRecreated { topic, partition } => Some((topic, *partition)),
            Self::Group(_) | Self::Cluster(_) => None,
        }
    }

    /// Checks whether a retry, by seeking to the same position, may succeed.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Refused { error, .. } => error.is_retriable(),
            Self::Group(error) | Self::Cluster(error) => error.is_retriable(),
            Self::OffsetOutOfRange { .. } | Self::Corrupt { .. } | Self::TopicRecreated { .. } => false,
        }
    }
}

fn fmt_out_of_range(
    topic: &TopicName,
    partition: &PartitionId,
    position: &Option<Offset>,
    range: &Option<OffsetRange>,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    let position_text = position.map_or_else(|| "the position".to_owned(), |position| format!("offset {position}"));
    write!(f, "{topic}/{partition}: {position_text} is out of range")?;
    let Some(range) = range else { return f.write_str("; seek to another position") };
    write!(f, ", valid are {} to {} (exclusive)", range.log_start_offset, range.high_watermark)?;
    match position.map(|position| range.check(position)) {
        Some(OffsetCheck::BelowLogStart { deleted: 1 }) => f.write_str(": 1 unread record was deleted"),
        Some(OffsetCheck::BelowLogStart { deleted }) => write!(f, ": {deleted} unread records were deleted"),
        Some(OffsetCheck::BeyondLogEnd) => {
            f.write_str(": it belongs to another topic, or to an earlier one of this name")
        }
        Some(OffsetCheck::InLog) | None => f.write_str("; seek to one of them"),
    }
}

/// The partition is not assigned to the consumer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{topic}/{partition} is not assigned to this consumer, which reads only partitions from assign or its group")]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct NotAssigned {
    /// The name of the topic, not validated.
    pub topic: String,
    /// The number of the partition.
    pub partition: u32,
}

/// Offsets were not committed, or the outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum CommitError {
    /// The group has reassigned one of the partitions or removed this member. Uncommitted records are read again.
    #[error("the partition was reassigned; its new group member reads the uncommitted records again")]
    Fenced,
    /// The consumer is not in a group.
    #[error("the consumer is not in a group; call ConsumerBuilder::group")]
    NoGroup,
    /// The coordinator refused the commit, and a retry is pointless.
    #[error("{0}")]
    Refused(BrokerError),
    /// The call to the coordinator failed.
    #[error("{0}")]
    Call(CallError),
}

impl CommitError {
    /// Converts an error of `Admin::check_offsets`, which validates offsets before they are committed.
    pub(crate) fn of_check(error: AdminError) -> Self {
        match error {
            AdminError::Refused { error, .. } => Self::Refused(error),
            AdminError::Call(error) => Self::Call(error),
            AdminError::TopicName { .. } | AdminError::GroupName { .. } => {
                Self::Refused(BrokerError::of_code(ErrorCode::InvalidTopic, error.to_string()))
            }
        }
    }

    /// Checks whether the same commit may succeed later.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Fenced | Self::NoGroup => false,
            Self::Refused(error) => error.is_retriable(),
            Self::Call(error) => error.is_retriable(),
        }
    }
}
