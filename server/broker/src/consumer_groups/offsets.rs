//! Converts partitions and offsets between API messages and Rust types.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{self, FieldError, TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{GroupId, GroupNameError};
use tidelog_proto::ids::{LeaderEpoch, PartitionId, TopicId};
use tidelog_proto::text::Counted;
use tidelog_raft::coordinator::CommittedOffset;
use tidelog_raft::metadata::MetadataState;

use crate::access::Access;
use crate::access::permission::ReadTopic;
use crate::access::permit::Denied;

/// Validates a group ID.
pub fn group_id(group_id: &str) -> Result<GroupId, v1::Error> {
    GroupId::new(group_id).map_err(|error| refused_name(ErrorCode::InvalidGroupId, "group_id", error))
}

/// Returns the error for an invalid group name.
pub(crate) fn refused_name(code: ErrorCode, field: &str, error: GroupNameError) -> v1::Error {
    v1::Error { field: Some(field.to_owned()), ..v1::Error::new(code, format!("{field}: {error}")) }
}

/// Parses partitions identified by topic ID.
pub(crate) fn partitions(topics: &[v1::TopicPartitions]) -> Result<BTreeSet<LogIdentity>, FieldError> {
    let mut partitions = BTreeSet::new();
    for topic in topics {
        let topic_id = api::topic_id("partitions.topic_id", &topic.topic_id)?;
        let identity = |number: &u32| LogIdentity { topic_id, partition: PartitionId::new(*number) };
        partitions.extend(topic.partitions.iter().map(identity));
    }
    Ok(partitions)
}

/// Encodes partitions, grouped by topic ID.
pub(crate) fn topic_partitions(partitions: impl IntoIterator<Item = LogIdentity>) -> Vec<v1::TopicPartitions> {
    let mut by_topic: BTreeMap<TopicId, Vec<u32>> = BTreeMap::new();
    for partition in partitions {
        by_topic.entry(partition.topic_id).or_default().push(partition.partition.get());
    }
    let topics = by_topic.into_iter();
    topics.map(|(topic_id, partitions)| v1::TopicPartitions { topic_id: id_bytes(topic_id), partitions }).collect()
}

pub(crate) fn id_bytes(topic_id: TopicId) -> Bytes {
    Bytes::copy_from_slice(topic_id.as_bytes())
}

/// Parses offsets to commit. A topic given by ID may still be unknown to this broker; a topic given by name must be
/// known.
pub(crate) fn committed(
    offsets: &[v1::GroupOffset],
    metadata: &MetadataState,
    access: &Access,
    time_ms: i64,
) -> Result<BTreeMap<LogIdentity, CommittedOffset>, v1::Error> {
    let mut committed = BTreeMap::new();
    for (index, offset) in offsets.iter().enumerate() {
        let path = format!("offsets[{index}]");
        let refused = |error: FieldError| error.into_error(&path);
        let selector = TopicSelector::from_field(offset.topic.as_ref()).map_err(refused)?;
        check_readable(metadata, access, &selector)?;
        let topic_id = match (&selector, metadata.select(&selector)) {
            (_, Some(topic)) if topic.partition_count() <= offset.partition => {
                let partitions = Counted(topic.partition_count().into(), "partition", "partitions");
                let message = format!("topic {} has {partitions}, {} is none of them", topic.name, offset.partition);
                return Err(v1::Error::new(ErrorCode::UnknownTopicOrPartition, message));
            }
            (_, Some(topic)) => topic.id,
            (TopicSelector::Id(topic_id), None) => *topic_id,
            (TopicSelector::Name(name), None) => {
                return Err(v1::Error::new(ErrorCode::UnknownTopicOrPartition, format!("no topic is named {name}")));
            }
        };
        let leader_epoch = offset.leader_epoch.map(|epoch| api::leader_epoch("leader_epoch", epoch));
        let value = CommittedOffset {
            offset: api::offset("offset", offset.offset).map_err(refused)?,
            leader_epoch: leader_epoch.transpose().map_err(refused)?,
            metadata: offset.metadata.clone(),
            time_ms,
        };
        committed.insert(LogIdentity { topic_id, partition: PartitionId::new(offset.partition) }, value);
    }
    Ok(committed)
}

/// Checks that the caller may read a topic. An unknown ID passes: an offset in a deleted topic grants nothing.
pub(crate) fn check_readable(
    metadata: &MetadataState,
    access: &Access,
    selector: &TopicSelector,
) -> Result<(), Denied> {
    match (selector, metadata.select(selector)) {
        (TopicSelector::Id(_), None) => Ok(()),
        (_, topic) => access.topic::<ReadTopic>(selector, topic.map(|topic| &topic.name)).map(drop),
    }
}

/// Encodes a committed offset.
pub(crate) fn described(committed: &CommittedOffset) -> v1::CommittedOffset {
    v1::CommittedOffset {
        offset: committed.offset.get(),
        leader_epoch: committed.leader_epoch.map(LeaderEpoch::get),
        metadata: committed.metadata.clone(),
        time_ms: committed.time_ms,
    }
}
