//! Restores the committed offsets of consumer groups.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;
use tidelog_client::{Admin, Client, Offset, OffsetCommit, Position, QueueError};
use tidelog_command::error::{BackupError, CommandError};
use tidelog_command::terminal::{Counted, Output, note};
use tidelog_command::views::groups::existing;
use tidelog_proto::batch::Record;

use super::manifest::{GroupOffsets, Manifest};
use super::restoring::{Renumbered, scan};

/// Checks that all groups can get offsets. A member would read the restored topic from its start.
pub(super) async fn check_stopped(client: &Client, groups: &GroupOffsets) -> Result<(), CommandError> {
    let queues = client.queues().await.map_err(QueueError::Call)?;
    let mut in_use = Vec::new();
    for name in groups.keys() {
        if queues.iter().any(|queue| queue.name == *name) {
            in_use.push(format!("{name} is the name of a queue"));
        } else if existing(&client.admin(), name).await?.is_some_and(|group| !group.members.is_empty()) {
            in_use.push(format!("group {name} has members"));
        }
    }
    if in_use.is_empty() { Ok(()) } else { Err(BackupError::GroupsInUse { reasons: in_use }.into()) }
}

/// Commits the converted offsets, so that groups resume at the same records as when the backup was made. Tries every
/// group, and returns those that have failed.
pub(super) async fn commit(
    admin: &Admin,
    topic: &str,
    groups: &GroupOffsets,
    partitions: &[Renumbered],
    output: &mut Output,
) -> Result<Vec<String>, CommandError> {
    let mut failed = Vec::new();
    for (group, committed) in groups {
        let commits = converted(topic, committed, partitions);
        if let Err(error) = admin.commit_group_offsets(group, &commits).await {
            note(format_args!("the offsets of group {group} are not restored: {}", CommandError::from(error)));
            failed.push(group.clone());
            continue;
        }
        let count = Counted(commits.len() as u64, "partition", "partitions");
        output.line(
            format_args!("restored the committed offsets of group {group} in {count}"),
            || json!({ "type": "group", "group": group, "topic": topic, "offset_count": commits.len() }),
        )?;
    }
    Ok(failed)
}

/// Converts the committed offsets of a group to the numbering of the restored partitions.
pub(super) fn converted(topic: &str, committed: &BTreeMap<u32, u64>, partitions: &[Renumbered]) -> Vec<OffsetCommit> {
    let commits = committed.iter().filter_map(|(partition, offset)| {
        let offset = Offset::new(partitions.get(*partition as usize)?.new_offset(*offset));
        Some(OffsetCommit { topic: topic.to_owned(), partition: *partition, offset, metadata: String::new() })
    });
    commits.collect()
}

/// Computes the offsets that an earlier restore has given the records, and checks them against its topic.
pub(super) async fn renumber(
    client: &Client,
    topic: &str,
    dir: &Path,
    manifest: &Manifest,
) -> Result<Vec<Renumbered>, CommandError> {
    let mut partitions = Vec::new();
    for (number, partition) in (0..).zip(&manifest.partitions) {
        let mut renumbered =
            Renumbered::new(manifest.groups.values().filter_map(|offsets| offsets.get(&number).copied()));
        if let Some(last) = scan(&partition.files(dir, number), partition.start..partition.end, &mut renumbered)?
            && !has_had(client, topic, number, Offset::new(renumbered.records - 1), &last).await?
        {
            return Err(BackupError::OtherTopic { topic: topic.to_owned(), partition: number }.into());
        }
        partitions.push(renumbered);
    }
    Ok(partitions)
}

/// Checks that a partition has this record at `offset`, unless retention or compaction has removed that offset.
async fn has_had(
    client: &Client,
    topic: &str,
    partition: u32,
    offset: Offset,
    record: &Record,
) -> Result<bool, CommandError> {
    let log = client.admin().offset_range(topic, partition).await?;
    if !(log.log_start_offset..log.high_watermark).contains(&offset) {
        return Ok(offset < log.log_start_offset);
    }
    let mut consumer =
        client.consumer().assign_until(topic, partition, Position::Offset(offset), offset.next()).build().await?;
    let found = consumer.next().await.transpose()?;
    Ok(found.is_none_or(|it| it.timestamp_ms == record.timestamp && it.key == record.key && it.value == record.value))
}
