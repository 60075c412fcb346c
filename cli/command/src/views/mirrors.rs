//! Sums up the progress of a mirror.

use std::collections::BTreeMap;

use tidelog_client::{Admin, MirrorDescription, MirrorListing, MirrorState, MirroredGroup, MirroredPartition};

use super::text::ByteCount;

/// The progress of some partitions. A figure is absent unless it is known for all that are being copied.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// The state that needs most attention.
    pub state: MirrorState,
    pub lag: Option<u64>,
    pub behind_ms: Option<u64>,
}

impl Summary {
    pub fn of(partitions: &[MirroredPartition]) -> Self {
        let state = partitions.iter().map(|partition| partition.state).max().unwrap_or(MirrorState::CaughtUp);
        let copied = || partitions.iter().filter(|partition| partition.state >= MirrorState::CaughtUp);
        let behind: Option<Vec<_>> = copied().map(|partition| partition.behind).collect();
        let behind_ms = behind.and_then(|all| u64::try_from(all.into_iter().max()?.as_millis()).ok());
        // Without fetches, the source's end is out of date.
        let is_fetching = matches!(state, MirrorState::CaughtUp | MirrorState::Copying);
        Self {
            state,
            lag: copied().map(MirroredPartition::lag).sum::<Option<u64>>().filter(|_| is_fetching),
            behind_ms,
        }
    }

    /// Also takes account of topics, groups and queues that are not copied.
    pub fn of_mirror(described: &MirrorDescription) -> Self {
        let MirrorDescription { mirror, partitions, problems, .. } = described;
        let mut summary = Self::of(partitions);
        summary.state = if mirror.is_promoted {
            if mirror.topics.iter().all(|it| it.is_promoted) { MirrorState::Promoted } else { MirrorState::Promoting }
        } else if mirror.is_paused {
            summary.state.max(MirrorState::Paused)
        } else if !problems.is_empty() {
            summary.state.max(MirrorState::Waiting)
        } else if !is_surveyed(described) {
            summary.state.max(MirrorState::Copying)
        } else {
            summary.state.max(MirrorState::CaughtUp)
        };
        summary
    }
}

/// Checks whether the present brokers have once read all topics and groups that the mirror copies.
pub fn is_surveyed(described: &MirrorDescription) -> bool {
    let has_groups = described.groups_age.is_some() || described.mirror.settings.groups.as_deref() == Some("");
    described.topics_age.is_some() && has_groups
}

pub fn by_topic(partitions: &[MirroredPartition]) -> impl Iterator<Item = (&str, &[MirroredPartition])> {
    partitions.chunk_by(|one, next| one.topic == next.topic).map(|of_topic| (of_topic[0].topic.as_str(), of_topic))
}

/// Lists each problem once, with the first partition that has it.
pub fn problems(described: &MirrorDescription) -> Vec<String> {
    let mut places = BTreeMap::<&String, Vec<&MirroredPartition>>::new();
    for partition in &described.partitions {
        partition.problem.iter().for_each(|problem| places.entry(problem).or_default().push(partition));
    }
    let of_partitions = places.iter().map(|(problem, partitions)| {
        let more = if partitions.len() > 1 { format!(" and {} more", partitions.len() - 1) } else { String::new() };
        format!("{}/{}{more}: {problem}", partitions[0].topic, partitions[0].partition)
    });
    of_partitions.chain(described.problems.iter().filter(|problem| !places.contains_key(problem)).cloned()).collect()
}

/// Describes the settings that are in effect, on one line.
pub fn settings(mirror: &MirrorListing) -> String {
    let it = &mirror.settings;
    let parts = [
        it.source.as_ref().map(|source| format!("source {source}")),
        it.standby.filter(|is_standby| *is_standby).map(|_| "standby".to_owned()),
        it.topics.as_ref().map(|pattern| format!("topics '{pattern}'")),
        it.excluded_topics.as_ref().filter(|pattern| !pattern.is_empty()).map(|pattern| format!("without '{pattern}'")),
        it.groups.as_ref().map(|pattern| format!("groups '{pattern}'")),
        it.replication_factor.map(|count| format!("replication factor {count}")),
        it.own_retention.filter(|is_own| *is_own).map(|_| "own retention".to_owned()),
        it.rate_bytes.map(|bytes| format!("at most {}/s", ByteCount(bytes))),
        mirror.owner.as_ref().map(|owner| format!("owner {owner}")),
    ];
    let configs = it.configs.iter().map(|(key, value)| format!("{key}={value}"));
    parts.into_iter().flatten().chain(configs).collect::<Vec<_>>().join(", ")
}

/// Counts the offsets of a group by their kind, as in `2 exact, 1 lowered`.
pub fn offsets_of(group: &MirroredGroup) -> String {
    let counts = [(group.exact, "exact"), (group.lowered, "lowered"), (group.moved, "committed here")];
    let parts = counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, kind)| format!("{count} {kind}"));
    let parts: Vec<_> = parts.collect();
    if parts.is_empty() { "see its queue".to_owned() } else { parts.join(", ") }
}

/// Returns the mirror that keeps a topic read-only.
pub async fn mirror_of(admin: &Admin, topic: &str) -> Option<String> {
    let copies = |mirror: &MirrorListing| mirror.topics.iter().any(|it| it.name == topic && !it.is_promoted);
    admin.list_mirrors().await.ok()?.into_iter().find(copies).map(|mirror| mirror.name)
}
