//! `tidelog group seek`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use tidelog_client::{Admin, AdminError, CheckedOffset, ErrorCode};
use tidelog_command::error::CommandError;
use tidelog_command::flags::values;
use tidelog_command::losses::{Loss, announce, readers};
use tidelog_command::ranges::{PartitionSpan, numbers};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, Output, Table, listed, note, or_dash, warn};
use tidelog_command::views::groups::{Offsets, commits, existing, logs_of, lowered, offsets_of, places};
use tidelog_command::views::offsets::Place;
use tidelog_command::views::routes::with_marks;
use tidelog_command::views::unix_time::check_not_time;

use super::offsets_file::{self, SavedOffsets};

#[derive(Clone, Debug, Args)]
#[command(override_usage = "tidelog group seek [OPTIONS] <GROUP> --to <OFFSET>
       tidelog group seek [OPTIONS] <GROUP> --to-group <GROUP>
       tidelog group seek [OPTIONS] <GROUP> --from-file <FILE>")]
#[group(id = "place", required = true, multiple = false)]
pub struct Seek {
    /// Name of the group. It is created if it does not exist.
    group: String,
    /// New position: `start`, `end`, an offset N, +N, -N or @TIME. +N and -N are relative to the committed offset. An
    /// offset outside the log is replaced by the nearest valid one.
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true, group = "place")]
    to: Option<Place>,
    /// Use the committed offsets of another group.
    #[arg(long, value_name = "GROUP", group = "place")]
    to_group: Option<String>,
    /// Use the offsets in a file: the output of `group describe --output json`, or a table with topic, partition and
    /// offset.
    #[arg(long, value_name = "FILE", group = "place", value_parser = values::path())]
    from_file: Option<PathBuf>,
    /// Reset the partitions of these topics, and no others.
    #[arg(long, value_name = "TOPIC,...", value_delimiter = ',', value_parser = topic)]
    topics: Vec<String>,
    /// Partitions of --topics to reset, such as 0,1 or 0-2 [default: all].
    #[arg(short, long, value_name = "N,...", value_delimiter = ',', requires = "topics")]
    partitions: Vec<PartitionSpan>,
    /// Show the new offsets, but do not commit them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Trims one item of a comma-separated list, so that spaces after the commas are allowed.
fn topic(text: &str) -> Result<String, String> {
    match text.trim().split_once([':', '/']) {
        Some((topic, partition)) => {
            Err(format!("to select a partition, write --topics {topic} --partitions {partition}"))
        }
        None => Ok(text.trim().to_owned()),
    }
}

impl Seek {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let admin = self.connection.admin().await?;
        let group = existing(&admin, &self.group).await?;
        let member_count = group.as_ref().map_or(0, |group| group.members.len());
        let before = group.clone().map_or_default(offsets_of);
        let mut targets = self.targets(&admin, &before).await?;
        skip_deleted(&admin, &mut targets).await?;
        if !targets.deleted.is_empty() {
            note(format_args!("skipped the offsets of deleted topics: {}", listed(&targets.deleted)));
        }
        for number in numbers(&self.partitions) {
            if targets.offsets.keys().all(|(_, found)| *found != number) {
                let source = self.to_group.as_ref().unwrap_or(&self.group);
                let source =
                    self.from_file.as_ref().map_or(format!("group {source}"), |path| path.display().to_string());
                note(format_args!("partition {number} is not set: {source} has no offset for it"));
            }
        }
        if before.is_empty() && !self.partitions.is_empty() && !targets.offsets.is_empty() {
            note("the group has no other offsets, so it reads all other partitions from their start");
        }
        if targets.offsets.is_empty() {
            return Err(match &self.from_file {
                Some(path) => CommandError::NoOffsets { path: path.clone() },
                None => CommandError::NothingToSeek { group: self.group.clone() },
            });
        }
        if let Some(path) = &self.from_file {
            check_no_times(&admin, path, &targets.offsets).await?;
        }
        let commits = with_marks(commits(&targets.offsets), group.as_ref());
        let checked = admin.check_offsets(&commits, &targets.topic_ids).await?;
        if !self.dry_run {
            announce(async { Ok(self.skipped(&before, &checked)) }).await;
            admin.commit_checked_offsets(&self.group, &checked).await?;
        }
        self.table(&before, checked).write(output)?;
        match (self.dry_run, member_count) {
            (false, _) => Ok(()),
            (true, 0) => output.heading("nothing was set: this was a dry run"),
            (true, count) => output.heading(format_args!(
                "nothing was set: this was a dry run; the group has {}, which must stop first",
                Counted(count as u64, "member", "members")
            )),
        }
    }

    /// Finds the new offset of each partition.
    async fn targets(&self, admin: &Admin, before: &Offsets) -> Result<SavedOffsets, CommandError> {
        let numbers = numbers(&self.partitions);
        let is_meant = |(topic, number): &(String, u32)| {
            (self.topics.is_empty() || self.topics.contains(topic)) && (numbers.is_empty() || numbers.contains(number))
        };
        let of = |offsets| SavedOffsets { offsets, ..SavedOffsets::default() };
        let mut targets = match (&self.to, &self.to_group, &self.from_file) {
            (Some(place), ..) => {
                let targets = places(admin, before, &self.topics, &numbers, *place).await?;
                lowered(*place, before, &targets).into_iter().for_each(warn);
                return Ok(of(targets));
            }
            (_, Some(other), _) => of(offsets_of(admin.describe_group(other).await?)),
            (_, _, Some(path)) => offsets_file::read(path)?,
            // Not reached: clap requires one of the three flags.
            (None, None, None) => SavedOffsets::default(),
        };
        targets.offsets.retain(|partition, _| is_meant(partition));
        targets.topic_ids.retain(|topic, _| targets.offsets.keys().any(|(meant, _)| meant == topic));
        Ok(targets)
    }

    /// Counts the records between the old and the new offsets.
    fn skipped(&self, before: &Offsets, checked: &[CheckedOffset]) -> Vec<Loss> {
        let mut by_topic = BTreeMap::<&str, u64>::new();
        for CheckedOffset { commit, .. } in checked {
            let from = before.get(&(commit.topic.clone(), commit.partition)).unwrap_or(&commit.offset);
            *by_topic.entry(&commit.topic).or_default() += commit.offset.get().saturating_sub(from.get());
        }
        by_topic.into_iter().filter_map(|(topic, records)| readers::of_unread(&self.group, topic, records)).collect()
    }

    fn table(&self, before: &Offsets, checked: Vec<CheckedOffset>) -> Table<4> {
        let mut table = Table::new(&["TOPIC", "PARTITION", "FROM", "TO"]);
        for CheckedOffset { commit, deleted, .. } in checked {
            let (topic, partition, offset) = (commit.topic, commit.partition, commit.offset);
            let from = before.get(&(topic.clone(), partition)).map(|from| from.get());
            let object = json!({
                "type": "partition",
                "topic": topic,
                "partition": partition,
                "from": from,
                "offset": offset.get(),
                "deleted_records": deleted,
                "is_set": !self.dry_run,
            });
            let to = match deleted {
                0 => offset.to_string(),
                deleted => format!(
                    "{offset} (the log start; {} before it)",
                    Counted(deleted, "deleted record", "deleted records")
                ),
            };
            table.row([topic, partition.to_string(), or_dash(from), to], object);
        }
        table
    }
}

/// Refuses a file that has a time in place of an offset.
async fn check_no_times(admin: &Admin, path: &Path, offsets: &Offsets) -> Result<(), CommandError> {
    // The check before the commit reports partitions that cannot be looked up.
    for (offset, log) in offsets.values().zip(logs_of(admin, offsets).await) {
        check_not_time(offset.get(), log.map(|log| log.high_watermark))
            .map_err(|error| CommandError::TimeInOffsetsFile { path: path.to_owned(), error })?;
    }
    Ok(())
}

/// Skips the offsets of topics that were deleted after the offsets were saved. Keeps an unknown topic if the file has
/// no ID for it, because its name may just be misspelt.
async fn skip_deleted(admin: &Admin, targets: &mut SavedOffsets) -> Result<(), CommandError> {
    for topic in targets.topic_ids.keys().cloned().collect::<Vec<_>>() {
        match admin.describe_topic(&topic).await {
            Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::UnknownTopicOrPartition) => {
                targets.topic_ids.remove(&topic);
                targets.offsets.retain(|(name, _), _| *name != topic);
                targets.deleted.insert(topic);
            }
            described => drop(described?),
        }
    }
    Ok(())
}
