//! The offsets at which a group member with `--exit-at-end` exits.

use tidelog_client::{Admin, AdminError, IsolationLevel, Offset, OffsetSpec, TopicId, TopicListing, TopicName};

/// The end of a partition at the start of the command.
pub struct End {
    pub topic: TopicName,
    topic_id: TopicId,
    pub partition: u32,
    offset: Option<Offset>,
}

/// Returns the ends of all partitions.
pub async fn list(admin: &Admin, topics: &[TopicListing], isolation: IsolationLevel) -> Result<Vec<End>, AdminError> {
    let mut ends = Vec::new();
    for topic in topics {
        for partition in 0..topic.partition_count {
            ends.push(End { topic: topic.name.clone(), topic_id: topic.id, partition, offset: None });
        }
    }
    let latest = OffsetSpec::Latest(isolation);
    let queries: Vec<_> = ends.iter().map(|end| (end.topic.to_string(), end.partition, latest)).collect();
    for (end, listed) in ends.iter_mut().zip(admin.list_offsets(queries).await) {
        end.offset = listed?.offset;
    }
    Ok(ends)
}

/// Removes the ends that the group is known to have committed, and those of deleted topics. Returns the latter.
pub async fn retain_pending(ends: &mut Vec<End>, admin: &Admin, group: &str) -> Vec<End> {
    let Ok(group) = admin.describe_group(group).await else { return Vec::new() };
    let find = |end: &End| {
        group.partitions.iter().find(|it| it.topic_id == end.topic_id && it.partition.get() == end.partition)
    };
    ends.retain(|end| find(end).and_then(|it| Some(it.committed.as_ref()?.offset)) < end.offset);
    let is_unknown = |end: &End| find(end).is_none_or(|it| it.topic.is_none());
    if ends.iter().any(is_unknown)
        && let Ok(topics) = admin.list_topics(true).await
    {
        return ends.extract_if(.., |end| is_unknown(end) && topics.iter().all(|it| it.id != end.topic_id)).collect();
    }
    Vec::new()
}
