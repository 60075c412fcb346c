//! Moves back the consumer groups that have read records which a recovery loses. New records get the offsets of the
//! lost ones, and such a group would skip them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use tidelog_client::{Admin, AdminError, ErrorCode, GroupListing, IsolationLevel, Offset, OffsetCommit, OffsetSpec};
use tidelog_command::error::{ClusterError, CommandError};
use tidelog_command::session::POLL_INTERVAL;
use tidelog_command::terminal::{Output, note};
use tokio::time::{Instant, sleep, timeout};

use super::AT_ONCE;

/// How long a recovery waits for the coordinators.
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a recovery waits for members to leave. One that has stopped during the outage stays until its session ends,
/// which takes 45 s for Kafka's clients.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(60);

/// The log end offsets of partitions, by topic and number.
pub(super) type Ends = BTreeMap<(String, u32), Offset>;

/// The offsets that groups had committed before a recovery. Later commits may refer to new records.
#[derive(Default)]
pub(super) struct Committed(BTreeMap<String, Vec<OffsetCommit>>);

impl Committed {
    /// Reads the offsets of all groups. A failure is only noted, because it must not prevent the recovery.
    pub(super) async fn read(admin: &Admin) -> Self {
        let read = match timeout(LISTING_TIMEOUT, list(admin)).await {
            Ok(Ok(groups)) => Self::describe(admin, groups).await.map_err(|error| error.to_string()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("a coordinator is offline".to_owned()),
        };
        read.unwrap_or_else(|cause| {
            note_unchecked(&cause);
            Self::default()
        })
    }

    async fn describe(admin: &Admin, groups: Vec<GroupListing>) -> Result<Self, AdminError> {
        let described = groups.into_iter().filter(|group| group.offset_count > 0).map(async |group| {
            let described = admin.describe_group(&group.group_id).await?;
            let offsets = described.partitions.into_iter().filter_map(|partition| {
                let committed = partition.committed?;
                Some(OffsetCommit {
                    topic: partition.topic?.to_string(),
                    partition: partition.partition.get(),
                    offset: committed.offset,
                    metadata: committed.metadata,
                })
            });
            Ok((group.group_id, offsets.collect::<Vec<_>>()))
        });
        stream::iter(described).buffer_unordered(AT_ONCE).try_collect().await.map(Self)
    }

    /// Asks for the ends of the groups' partitions, except the `offline` ones. An earlier run may have recovered them.
    pub(super) async fn ends(&self, admin: &Admin, offline: &BTreeSet<(&str, u32)>) -> Ends {
        let read: BTreeSet<_> = self.0.values().flatten().map(|it| (it.topic.as_str(), it.partition)).collect();
        let asked: Vec<_> = read.difference(offline).copied().collect();
        let latest = OffsetSpec::Latest(IsolationLevel::ReadUncommitted);
        let listed = admin.list_offsets(asked.iter().map(|(topic, number)| (*topic, *number, latest))).await;
        let mut ends = Ends::new();
        for ((topic, number), listed) in asked.into_iter().zip(listed) {
            match listed {
                Ok(listed) => ends.extend(listed.offset.map(|end| ((topic.to_owned(), number), end))),
                Err(error) => note_unchecked(&error.to_string()),
            }
        }
        ends
    }

    /// Lowers each offset that is beyond the end of its partition.
    ///
    /// # Errors
    /// A group was not moved, for example because it has members. The notes then have the commands that move it.
    pub(super) async fn rewind(self, admin: &Admin, ends: &Ends, output: &mut Output) -> Result<(), CommandError> {
        let deadline = Instant::now() + MEMBERS_TIMEOUT;
        let mut left = 0;
        for (group, offsets) in self.0 {
            let lowered = offsets.into_iter().filter_map(|commit| {
                let end = *ends.get(&(commit.topic.clone(), commit.partition))?;
                (commit.offset > end).then_some(OffsetCommit { offset: end, ..commit })
            });
            let lowered: Vec<OffsetCommit> = lowered.collect();
            if lowered.is_empty() {
                continue;
            }
            output.flush()?;
            match commit(admin, &group, &lowered, deadline).await {
                Ok(()) => lowered.iter().try_for_each(|commit| report(output, &group, commit))?,
                Err(error) => {
                    left += 1;
                    note(format_args!("group {group} has read lost records, and was not moved back: {error}"));
                    let group = quoted(&group);
                    for OffsetCommit { topic, partition, offset, .. } in &lowered {
                        note(format_args!(
                            "  tidelog group seek --topics={topic} -p {partition} --to {offset} -- {group}"
                        ));
                    }
                }
            }
        }
        output.flush()?;
        if left == 0 { Ok(()) } else { Err(ClusterError::GroupsBeyondEnd { groups: left }.into()) }
    }
}

/// Lists the groups. Coordinators that were just recovered may not be known yet.
async fn list(admin: &Admin) -> Result<Vec<GroupListing>, AdminError> {
    loop {
        match admin.list_groups().await {
            Err(error) if error.is_retriable() => sleep(POLL_INTERVAL).await,
            listed => return listed,
        }
    }
}

/// Sets the offsets of a group, as soon as it has no members.
async fn commit(admin: &Admin, group: &str, offsets: &[OffsetCommit], deadline: Instant) -> Result<(), AdminError> {
    let mut has_noted = false;
    loop {
        match admin.commit_group_offsets(group, offsets).await {
            Err(AdminError::Refused { error, .. })
                if error.code == Some(ErrorCode::NonEmptyGroup) && Instant::now() < deadline => {}
            committed => return committed,
        }
        if !std::mem::replace(&mut has_noted, true) {
            note(format_args!("group {group} must go back; waiting up to a minute for its members to stop"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn note_unchecked(cause: &str) {
    note(format_args!(
        "consumer groups are not checked ({cause}), and may skip new records; before clients start, run: tidelog \
         cluster recover --all --accept-loss"
    ));
}

fn report(output: &mut Output, group: &str, commit: &OffsetCommit) -> Result<(), CommandError> {
    let OffsetCommit { topic, partition, offset, .. } = commit;
    output.line(
        format_args!("group {group} has read lost records, and resumes {topic}/{partition} at offset {offset}"),
        || {
            json!({
                "type": "group_rewound",
                "group": group,
                "topic": topic,
                "partition": partition,
                "offset": offset.get(),
            })
        },
    )
}

/// Returns `text` as one word of a shell.
fn quoted(text: &str) -> String {
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
