//! The committed offsets of consumer groups.

mod behind;

use std::collections::BTreeMap;

use tidelog_client::{
    Admin, AdminError, ErrorCode, GroupDescription, IsolationLevel, Offset, OffsetCommit, OffsetRange,
};

pub use self::behind::{Behind, look_up_all};
use super::error::RequestError;
use super::offsets::Place;
use super::partitions::{chosen, offsets_at};
use super::routes::with_marks;
use super::text::Counted;
use super::unix_time::check_not_time;

/// Offsets by topic and partition.
pub type Offsets = BTreeMap<(String, u32), Offset>;

/// Resolves a target position to an offset in the partitions `numbers` of `topics`, or in all their partitions if
/// `numbers` is empty. If `topics` is empty, uses the partitions for which the group has a committed offset.
///
/// # Errors
/// A topic or partition is unknown, a partition has no leader, or the offset is a Unix time.
pub async fn places(
    admin: &Admin,
    before: &Offsets,
    topics: &[String],
    numbers: &[u32],
    place: Place,
) -> Result<Offsets, RequestError> {
    let mut partitions = BTreeMap::<&str, Vec<u32>>::new();
    for (topic, number) in before.keys().filter(|_| topics.is_empty()) {
        partitions.entry(topic).or_default().push(*number);
    }
    for topic in topics {
        partitions.insert(topic, chosen(&admin.describe_topic(topic).await?, numbers)?);
    }
    let mut targets = Offsets::new();
    for (topic, numbers) in partitions {
        let keys = numbers.iter().map(|number| (topic.to_owned(), *number));
        match place {
            // +N and -N are relative to the committed offset, so skip a partition that has none.
            Place::AfterStart(count) | Place::BeforeEnd(count) => {
                let moved = if place == Place::AfterStart(count) { u64::saturating_add } else { u64::saturating_sub };
                let committed = keys.filter_map(|key| before.get_key_value(&key));
                targets.extend(committed.map(|(key, at)| (key.clone(), Offset::new(moved(at.get(), count)))));
            }
            _ => {
                // The end stops before an open transaction, so that the group misses none of its records.
                let offsets = offsets_at(admin, topic, &numbers, place, IsolationLevel::ReadCommitted).await?;
                targets.extend(keys.zip(offsets));
            }
        }
    }
    let logs = logs_of(admin, &targets).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    if let Place::Offset(number) = place {
        check_not_time(number, logs.iter().map(|log| log.high_watermark))?;
    }
    for (target, log) in targets.values_mut().zip(logs) {
        *target = log.high_watermark.min(*target).max(log.log_start_offset);
    }
    Ok(targets)
}

/// Describes the partitions in which [`places`] has lowered the requested offset to the log end, if there are any. A
/// seek there skips all unread records, although the user has not asked for `end`.
pub fn lowered(place: Place, before: &Offsets, targets: &Offsets) -> Option<String> {
    let mut lowered = targets.iter().filter_map(|(partition, target)| {
        let requested = match place {
            Place::Offset(offset) => offset,
            Place::AfterStart(count) => before.get(partition)?.get().saturating_add(count),
            Place::Start | Place::End | Place::BeforeEnd(_) | Place::Time(_) => return None,
        };
        (target.get() < requested).then_some((partition, requested, target))
    });
    let ((topic, partition), requested, end) = lowered.next()?;
    let others = match lowered.count() {
        0 => String::new(),
        count => format!(", as in {}", Counted(count as u64, "other partition", "other partitions")),
    };
    Some(format!(
        "offset {requested} is beyond the end of {topic}/{partition}; the log end ({end}) is used instead{others}"
    ))
}

/// Looks up the readable range of the partition of each offset, in their order.
pub async fn logs_of(admin: &Admin, offsets: &Offsets) -> Vec<Result<OffsetRange, AdminError>> {
    let partitions: Vec<_> = offsets.keys().map(|(topic, partition)| (topic.as_str(), *partition)).collect();
    admin.offset_ranges(&partitions).await
}

/// Returns the committed offsets of all groups that have some in a topic, by group and partition.
///
/// # Errors
/// The groups cannot be listed, or one of them cannot be described.
pub async fn committed_in(admin: &Admin, topic: &str) -> Result<BTreeMap<String, BTreeMap<u32, u64>>, RequestError> {
    let mut groups = BTreeMap::new();
    for (group, offsets) in admin.list_group_offsets(topic).await? {
        groups.insert(group, offsets.into_iter().map(|(partition, offset)| (partition, offset.get())).collect());
    }
    Ok(groups)
}

/// Commits offsets for a group, after the same checks as `group seek`.
///
/// # Errors
/// The group has members, or an offset is invalid.
pub async fn set(admin: &Admin, group: &str, offsets: &Offsets) -> Result<(), AdminError> {
    // The group may be new. The commit reports any other error.
    let before = admin.describe_group(group).await.ok();
    admin.commit_group_offsets(group, &with_marks(commits(offsets), before.as_ref())).await
}

/// Converts offsets to commits without metadata.
pub fn commits(offsets: &Offsets) -> Vec<OffsetCommit> {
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
pub async fn committed(admin: &Admin, group: &str) -> Result<Offsets, RequestError> {
    Ok(existing(admin, group).await?.map_or_default(offsets_of))
}

/// Describes a group; `None` if it does not exist.
///
/// # Errors
/// The group cannot be described.
pub async fn existing(admin: &Admin, group: &str) -> Result<Option<GroupDescription>, RequestError> {
    match admin.describe_group(group).await {
        Ok(group) => Ok(Some(group)),
        Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::GroupIdNotFound) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the committed offsets of a group in the topics that exist.
pub fn offsets_of(group: GroupDescription) -> Offsets {
    let offset = |partition: tidelog_client::GroupPartition| {
        let topic = partition.topic?.to_string();
        Some(((topic, partition.partition.get()), partition.committed?.offset))
    };
    group.partitions.into_iter().filter_map(offset).collect()
}
