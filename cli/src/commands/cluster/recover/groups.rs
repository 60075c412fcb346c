//! Moves back the consumer groups that have read records which a recovery loses. New records get the offsets of the
//! lost ones, and such a group would skip them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use tidelog_client::{Admin, AdminError, Offset, OffsetCommit};
use tidelog_proto::group::COORDINATOR_TOPIC;
use tokio::time::{sleep, timeout};

use super::AT_ONCE;
use super::plan::Plan;
use crate::error::{ClusterError, CommandError};
use crate::session::POLL_INTERVAL;
use crate::terminal::{Output, note};

/// How long a recovery waits for the coordinators.
const LISTING_TIMEOUT: Duration = Duration::from_secs(15);

/// The log end offsets of recovered partitions, by topic and number.
pub(super) type Ends = BTreeMap<(String, u32), Offset>;

/// The offsets that groups had committed before a recovery. Later commits may refer to new records.
#[derive(Default)]
pub(super) struct Committed(BTreeMap<String, Vec<OffsetCommit>>);

impl Committed {
    /// Reads the offsets in the partitions of `plans`. A failure is only noted, because it must not prevent the recovery.
    pub(super) async fn read(admin: &Admin, plans: &[&Plan]) -> Self {
        if plans.iter().all(|plan| plan.topic == COORDINATOR_TOPIC) {
            return Self::default();
        }
        let partitions = plans.iter().map(|plan| (plan.topic.as_str(), plan.number)).collect();
        let read = async {
            loop {
                match Self::read_once(admin, &partitions).await {
                    Err(error) if error.is_retriable() => sleep(POLL_INTERVAL).await,
                    read => return read.map_err(|error| error.to_string()),
                }
            }
        };
        let read = timeout(LISTING_TIMEOUT, read).await.unwrap_or_else(|_| Err("a coordinator is offline".to_owned()));
        read.unwrap_or_else(|cause| {
            note(format_args!(
                "consumer groups are not checked ({cause}); a group that is beyond the recovered offset skips new \
                 records, until tidelog group seek moves it there"
            ));
            Self::default()
        })
    }

    async fn read_once(admin: &Admin, partitions: &BTreeSet<(&str, u32)>) -> Result<Self, AdminError> {
        let groups = admin.list_groups().await?.into_iter().filter(|group| group.offset_count > 0);
        let described = groups.map(async |group| {
            let described = admin.describe_group(&group.group_id).await?;
            let offsets = described.partitions.into_iter().filter_map(|partition| {
                let committed = partition.committed?;
                let offset = OffsetCommit {
                    topic: partition.topic?.to_string(),
                    partition: partition.partition.get(),
                    offset: committed.offset,
                    metadata: committed.metadata,
                };
                partitions.contains(&(offset.topic.as_str(), offset.partition)).then_some(offset)
            });
            Ok((group.group_id, offsets.collect::<Vec<_>>()))
        });
        stream::iter(described).buffer_unordered(AT_ONCE).try_collect().await.map(Self)
    }

    /// Lowers each offset that is beyond the end of its recovered partition.
    ///
    /// # Errors
    /// A group was not moved, for example because it has members. The notes then have the commands that move it.
    pub(super) async fn rewind(self, admin: &Admin, ends: &Ends, output: &mut Output) -> Result<(), CommandError> {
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
            match admin.commit_group_offsets(&group, &lowered).await {
                Ok(()) => lowered.iter().try_for_each(|commit| report(output, &group, commit))?,
                Err(error) => {
                    left += 1;
                    note(format_args!("group {group} has read lost records, and was not moved back: {error}"));
                    for OffsetCommit { topic, partition, offset, .. } in &lowered {
                        let group = quoted(&group);
                        note(format_args!(
                            "  tidelog group seek --topics={topic} -p {partition} --to {offset} -- {group}"
                        ));
                    }
                }
            }
        }
        if left == 0 { Ok(()) } else { Err(ClusterError::GroupsBeyondEnd { groups: left }.into()) }
    }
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
