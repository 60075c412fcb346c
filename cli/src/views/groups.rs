//! The committed offsets of consumer groups.

mod behind;

use std::collections::BTreeMap;

use tidelog_client::{Admin, AdminError, ErrorCode, GroupDescription, IsolationLevel, Offset, OffsetCommit};

pub(crate) use self::behind::{Behind, look_up_all};
use super::error::RequestError;
use super::offsets::Place;
use super::partitions::{chosen, offset_at};
use super::routes::with_marks;

/// Offsets by topic and partition.
pub(crate) type Offsets = BTreeMap<(String, u32), Offset>;

/// Resolves a target position to an offset in the partitions `numbers` of `topics`, or in all their partitions if
/// `numbers` is empty. If `topics` is empty, uses the partitions for which the group has a committed offset.
///
/// # Errors
/// A topic or partition is unknown, or a partition has no leader.
pub(crate) async fn places(
    admin: &Admin,
    before: &Offsets,
    topics: &[String],
    numbers: &[u32],
    place: Place,
) -> Result<Offsets, RequestError> {
    let mut partitions: Vec<(String, u32)> = before.keys().cloned().collect();
    if !topics.is_empty() {
        partitions.clear();
        for topic in topics {
            let numbers = chosen(&admin.describe_topic(topic).await?, numbers)?;
            partitions.extend(numbers.into_iter().map(|number| (topic.clone(), number)));
        }
    }
    let mut targets = Offsets::new();
    for partition in partitions {
        let place = match (place, before.get(&partition)) {
            (Place::AfterStart(count), Some(at)) => Place::Offset(at.get().saturating_add(count)),
            (Place::BeforeEnd(count), Some(at)) => Place::Offset(at.get().saturating_sub(count)),
            // +N and -N are relative to the committed offset, so skip a partition that has none.
            (Place::AfterStart(_) | Place::BeforeEnd(_), None) => continue,
            (place, _) => place,
        };
        let at = |place, isolation| offset_at(admin, (&partition.0, partition.1), place, isolation);
        let start = at(Place::Start, IsolationLevel::ReadUncommitted).await?;
        let end = at(Place::End, IsolationLevel::ReadUncommitted).await?;
        // The end stops before an open transaction, so that the group misses none of its records.
        let offset = at(place, IsolationLevel::ReadCommitted).await?.clamp(start, end);
        targets.insert(partition, offset);
    }
    Ok(targets)
}

/// Commits offsets for a group, after the same checks as `group seek`.
///
/// # Errors
/// The group has members, or an offset is invalid.
pub(crate) async fn set(admin: &Admin, group: &str, offsets: &Offsets) -> Result<(), AdminError> {
    // The group may be new. The commit reports any other error.
    let before = admin.describe_group(group).await.ok();
    admin.commit_group_offsets(group, &with_marks(commits(offsets), before.as_ref())).await
}

/// Converts offsets to commits without metadata.
pub(crate) fn commits(offsets: &Offsets) -> Vec<OffsetCommit> {
    let commit = |((topic, partition), offset): (&(String, u32), &Offset)| OffsetCommit {
        topic: topic.clone(),
        partition: *partition,
        offset: *offset,
        metadata: String::new(),
    };
    offsets.iter().map(commit).collect()
}

/// Returns the committed offsets of a group; none if it does not exist.
///
/// # Errors
/// The group cannot be described.
pub(crate) async fn committed(admin: &Admin, group: &str) -> Result<Offsets, RequestError> {
    Ok(existing(admin, group).await?.map(offsets_of).unwrap_or_default())
}

/// Describes a group; `None` if it does not exist.
///
/// # Errors
/// The group cannot be described.
pub(crate) async fn existing(admin: &Admin, group: &str) -> Result<Option<GroupDescription>, RequestError> {
    match admin.describe_group(group).await {
        Ok(group) => Ok(Some(group)),
        Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::GroupIdNotFound) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the committed offsets of a group in the topics that exist.
pub(crate) fn offsets_of(group: GroupDescription) -> Offsets {
    let offset = |partition: tidelog_client::GroupPartition| {
        let topic = partition.topic?.to_string();
        Some(((topic, partition.partition.get()), partition.committed?.offset))
    };
    group.partitions.into_iter().filter_map(offset).collect()
}
