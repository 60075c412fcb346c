//! Errors of a replay.

use std::ops::Range;

use tidelog_proto::ids::{Offset, PartitionId, TopicName};

use crate::{AdminError, ConsumeError, ConsumerConfigError};

/// A replay cannot start, or cannot return a record. Stopped brokers and new leaders cause no error while it runs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// Retention or `delete-records` has deleted a part of the range before the replay read it. To continue without
    /// these records, call [`Replay::next`](crate::Replay::next) again.
    #[error(
        "{topic}/{partition}: offsets {} to {} (exclusive) were deleted before the replay read them",
        .offsets.start, .offsets.end
    )]
    #[non_exhaustive]
    RecordsDeleted {
        /// The replayed topic.
        topic: TopicName,
        /// The partition that has lost records.
        partition: PartitionId,
        /// The deleted part of the range.
        offsets: Range<Offset>,
    },
    /// The topic is not the one in which the replay began, so the offsets of the cursor mean other records.
    #[error("topic {topic} was deleted and created again since the replay began; start a new replay")]
    #[non_exhaustive]
    TopicRecreated {
        /// The replayed topic.
        topic: TopicName,
    },
    /// The cursor is that of another topic.
    #[error("the cursor belongs to a replay of topic {of_cursor}, not of {topic}")]
    #[non_exhaustive]
    OtherTopic {
        /// The topic to replay.
        topic: TopicName,
        /// The topic that the cursor names.
        of_cursor: TopicName,
    },
    /// The start of the range, or an end in a cursor, is beyond the log end. One offset for all partitions is refused
    /// only if it is beyond the end of each; the error then names the longest partition.
    #[error("{topic}/{partition}: offset {offset} is beyond the log end, which is {log_end}")]
    #[non_exhaustive]
    BeyondLogEnd {
        /// The topic to replay.
        topic: TopicName,
        /// The partition that is too short.
        partition: PartitionId,
        /// The requested offset.
        offset: Offset,
        /// The high watermark of the partition.
        log_end: Offset,
    },
    /// The range ends before it starts.
    #[error("the replay ends before it starts; swap from and to")]
    Backwards,
    /// A bound with one offset for each partition lacks a partition.
    #[error("there is no offset for {topic}/{partition}; add one, or select the other partitions with `partitions`")]
    #[non_exhaustive]
    OffsetMissing {
        /// The topic to replay.
        topic: TopicName,
        /// The first partition without an offset.
        partition: PartitionId,
    },
    /// The group of a bound has never committed an offset in the topic.
    #[error("group {group_id} has no committed offsets in topic {topic}")]
    #[non_exhaustive]
    GroupWithoutOffsets {
        /// The topic to replay.
        topic: TopicName,
        /// The name of the group.
        group_id: String,
    },
    /// A speed or a rate is zero, negative or not a number.
    #[error("{name} must be above 0")]
    #[non_exhaustive]
    Pace {
        /// The name of the setting.
        name: &'static str,
    },
    /// The topic, the group or an offset cannot be looked up.
    #[error("{0}")]
    Lookup(#[from] AdminError),
    /// A setting, the filter or a partition is invalid.
    #[error("{0}")]
    Config(#[from] ConsumerConfigError),
    /// A partition cannot be read.
    #[error("{0}")]
    Consume(ConsumeError),
}

impl ReplayError {
    /// Checks whether the same replay may succeed if it is built or resumed later.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Lookup(error) => error.is_retriable(),
            Self::Config(error) => error.is_retriable(),
            Self::Consume(error) => error.is_retriable(),
            Self::RecordsDeleted { .. }
            | Self::TopicRecreated { .. }
            | Self::OtherTopic { .. }
            | Self::BeyondLogEnd { .. }
            | Self::Backwards
            | Self::OffsetMissing { .. }
            | Self::GroupWithoutOffsets { .. }
            | Self::Pace { .. } => false,
        }
    }
}
