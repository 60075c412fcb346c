//! The settings and the progress of a mirror.

use std::fmt;
use std::time::Duration;

use tidelog_proto::api::v1;

use crate::admin::difference::Difference;

/// The settings of a mirror. `None` keeps a value, or stands for its default. Patterns are regular expressions that
/// must match a whole name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorSettings {
    /// The name of a file in the brokers' `mirror_sources_dir`, without `.toml`. By default, the name of the mirror.
    pub source: Option<String>,
    /// The pattern of the topics to copy. By default all, except internal ones.
    pub topics: Option<String>,
    /// The pattern of the topics to leave out.
    pub excluded_topics: Option<String>,
    /// The pattern of the groups and queues to copy. By default all.
    pub groups: Option<String>,
    /// The replicas of new topics.
    pub replication_factor: Option<u32>,
    /// Configs of new topics that take precedence over those of the source.
    pub configs: Vec<(String, String)>,
    /// Whether the topics' retention applies here. By default, records are deleted when the source deletes them.
    pub own_retention: Option<bool>,
    /// The most bytes that each broker fetches in a second; 0 for no limit.
    pub rate_bytes: Option<u64>,
    /// Whether this cluster is the standby of a Tidelog source, and takes over its logins, cluster configs and AMQP
    /// topology at the promotion.
    pub standby: Option<bool>,
}

/// A mirror and its topics.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorListing {
    /// The name of the mirror.
    pub name: String,
    /// The settings; all absent if the caller may not describe the cluster.
    pub settings: MirrorSettings,
    /// The ID of the source cluster.
    pub source_cluster_id: String,
    /// The user with whose permissions the mirror works.
    pub owner: Option<String>,
    /// Whether the mirror is paused.
    pub is_paused: bool,
    /// Whether the mirror was promoted as a whole, so that it adds no more topics.
    pub is_promoted: bool,
    /// The topics that the caller may describe, ordered by name.
    pub topics: Vec<MirroredTopic>,
}

/// A topic that a mirror has created.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirroredTopic {
    /// The name, which is the same in both clusters.
    pub name: String,
    /// Whether the topic takes records of producers.
    pub is_promoted: bool,
    /// The IDs of the clusters through which its records arrive, the source last.
    pub origins: Vec<String>,
}

/// The progress of a mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorDescription {
    /// The mirror.
    pub mirror: MirrorListing,
    /// The partitions, ordered by topic and number.
    pub partitions: Vec<MirroredPartition>,
    /// The consumer groups, ordered by name.
    pub groups: Vec<MirroredGroup>,
    /// The queues that rest until the promotion, ordered by name.
    pub queues: Vec<RestingQueue>,
    /// The problems that concern no single partition.
    pub problems: Vec<String>,
    /// What will differ after a promotion, losses first, as the brokers have last read it from the source.
    pub differences: Vec<Difference>,
    /// The time since the last complete copy of topics, configs and queues began.
    pub topics_age: Option<Duration>,
    /// The time since the last complete copy of the groups began.
    pub groups_age: Option<Duration>,
}

/// What a mirror does with a partition. The states that need more attention are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum MirrorState {
    /// The topic takes records of producers.
    Promoted,
    /// The source has deleted the topic. The copy stays, and can be promoted.
    Orphaned,
    /// The copy has all records that the source had committed at the last fetch.
    CaughtUp,
    /// The leader copies records.
    Copying,
    /// The copy has ended, and the topic is about to take records of producers.
    Promoting,
    /// No leader has reported on the partition.
    Unknown,
    /// The mirror is paused.
    Paused,
    /// The leader retries after a problem.
    Waiting,
    /// The copy needs an operator.
    Stopped,
}

/// The progress of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirroredPartition {
    /// The name of the topic.
    pub topic: String,
    /// The number of the partition.
    pub partition: u32,
    /// What the mirror does with it.
    pub state: MirrorState,
    /// The offset after the last copied one.
    pub end_offset: Option<u64>,
    /// The source's high watermark, as the leader has last seen it.
    pub source_end_offset: Option<u64>,
    /// The copy has all that the source had committed this long ago; `None` if it has not caught up under this leader.
    pub behind: Option<Duration>,
    /// Why the copy waits or has stopped.
    pub problem: Option<String>,
}

/// A consumer group of the source that has offsets in mirrored topics, or a queue while it has members there.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirroredGroup {
    /// The name of the group.
    pub name: String,
    /// The number of offsets that are the same as at the source.
    pub exact: u32,
    /// The number of offsets that are lower than at the source, because the copy or a transaction has not ended.
    pub lowered: u32,
    /// The number of offsets that clients have committed here, and that the mirror no longer sets.
    pub moved: u32,
    /// Whether the group has members at the source.
    pub has_members_at_source: bool,
}

/// A queue of the source, which the promotion of its topic creates.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestingQueue {
    /// The name of the queue.
    pub name: String,
    /// Its topic.
    pub topic: String,
    /// Where it would start in each partition, unless the copy ends earlier.
    pub start_offsets: Vec<u64>,
    /// The names of its schedules.
    pub schedules: Vec<String>,
}

impl MirrorSettings {
    pub(super) fn into_message(self) -> v1::MirrorSettings {
        v1::MirrorSettings {
            source: self.source,
            topics: self.topics,
            excluded_topics: self.excluded_topics,
            groups: self.groups,
            replication_factor: self.replication_factor,
            configs: self.configs.into_iter().map(|(key, value)| v1::NewConfig { key, value }).collect(),
            own_retention: self.own_retention,
            rate_bytes: self.rate_bytes,
            standby: self.standby,
        }
    }

    fn read(it: v1::MirrorSettings) -> Self {
        Self {
            source: it.source,
            topics: it.topics,
            excluded_topics: it.excluded_topics,
            groups: it.groups,
            replication_factor: it.replication_factor,
            configs: it.configs.into_iter().map(|config| (config.key, config.value)).collect(),
            own_retention: it.own_retention,
            rate_bytes: it.rate_bytes,
            standby: it.standby,
        }
    }
}

impl MirrorListing {
    pub(super) fn read(it: v1::MirrorListing) -> Self {
        let topic = |v1::MirroredTopic { name, is_promoted, origins, .. }| MirroredTopic { name, is_promoted, origins };
        Self {
            name: it.name,
            settings: MirrorSettings::read(it.settings.unwrap_or_default()),
            source_cluster_id: it.source_cluster_id,
            owner: it.owner,
            is_paused: it.is_paused,
            is_promoted: it.is_promoted,
            topics: it.topics.into_iter().map(topic).collect(),
        }
    }
}

impl MirrorDescription {
    pub(super) fn read(it: v1::DescribeMirrorResponse) -> Self {
        let group = |v1::MirroredGroup { name, exact, lowered, moved, has_members_at_source, .. }| MirroredGroup {
            name,
            exact,
            lowered,
            moved,
            has_members_at_source,
        };
        let queue = |v1::RestingQueue { name, topic, start_offsets, schedules }| RestingQueue {
            name,
            topic,
            start_offsets,
            schedules,
        };
        Self {
            mirror: MirrorListing::read(it.mirror.unwrap_or_default()),
            partitions: it.partitions.into_iter().map(MirroredPartition::read).collect(),
            groups: it.groups.into_iter().map(group).collect(),
            queues: it.queues.into_iter().map(queue).collect(),
            problems: it.problems,
            differences: Difference::read_all(it.differences),
            topics_age: it.topics_age_ms.map(Duration::from_millis),
            groups_age: it.groups_age_ms.map(Duration::from_millis),
        }
    }
}

impl MirroredPartition {
    /// Returns the number of offsets that the copy lacks, as far as it is known. Offsets without records count too.
    #[must_use]
    pub fn lag(&self) -> Option<u64> {
        Some(self.source_end_offset?.saturating_sub(self.end_offset?))
    }

    pub(super) fn read(it: v1::MirroredPartition) -> Self {
        let state = match it.state() {
            v1::MirrorState::Unspecified => MirrorState::Unknown,
            v1::MirrorState::Copying => MirrorState::Copying,
            v1::MirrorState::CaughtUp => MirrorState::CaughtUp,
            v1::MirrorState::Waiting => MirrorState::Waiting,
            v1::MirrorState::Stopped => MirrorState::Stopped,
            v1::MirrorState::Paused => MirrorState::Paused,
            v1::MirrorState::Promoting => MirrorState::Promoting,
            v1::MirrorState::Promoted => MirrorState::Promoted,
            v1::MirrorState::Orphaned => MirrorState::Orphaned,
        };
        Self {
            topic: it.topic,
            partition: it.partition,
            state,
            end_offset: it.end_offset,
            source_end_offset: it.source_end_offset,
            behind: it.behind_ms.map(Duration::from_millis),
            problem: it.problem,
        }
    }
}

impl fmt::Display for MirrorState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Promoted => "promoted",
            Self::Orphaned => "orphaned",
            Self::CaughtUp => "caught-up",
            Self::Copying => "copying",
            Self::Promoting => "promoting",
            Self::Unknown => "unknown",
            Self::Paused => "paused",
            Self::Waiting => "waiting",
            Self::Stopped => "stopped",
        })
    }
}
