//! Keeps the target of a mirror like its sources: their partitions, and configs that keep their records.
//!
//! A mirror never changes a config so that its target keeps less. A mistake in the source must not reach the standby.

use std::time::Duration;

use tidelog_client::{Admin, AdminError, ConfigChange, ErrorCode, NewTopic, TopicDescription};
use tidelog_command::error::{CommandError, RouteError};
use tidelog_command::terminal::{Counted, note};
use tidelog_command::topic_configs::{Cleanup, Configs, Limit, config, own_configs};
use tidelog_raft::metadata::TopicConfigKey;

use super::Route;

/// The configs by which a topic refuses records.
const RECORD_LIMITS: [TopicConfigKey; 4] = [
    TopicConfigKey::BatchBytesMax,
    TopicConfigKey::DecompressedBatchBytesMax,
    TopicConfigKey::HeadersMax,
    TopicConfigKey::TimestampAheadMaxMs,
];

/// What the records of a mirror's sources need from its target.
#[derive(Clone, Debug, Default)]
pub(super) struct Needs {
    partition_count: u32,
    /// Keeps all that any source keeps; `None` if the user may describe the configs of none.
    cleanup: Option<Cleanup>,
    /// The highest value of each of `RECORD_LIMITS`.
    limits: [Option<Limit>; RECORD_LIMITS.len()],
    /// The configs that are set on the source, if there is only one.
    own: Configs,
    has_hidden_configs: bool,
    /// Whether a queue holds records beyond the retention of a source.
    has_queues: bool,
}

impl Route {
    /// Looks up the current sources.
    pub(super) async fn needs(&self, source: &Admin) -> Result<Needs, AdminError> {
        let mut sources = Vec::new();
        for topic in source.list_topics(true).await? {
            let name = topic.name.as_str();
            if self.names(name) || !topic.internal && self.matches(name) {
                sources.extend(existing(source, name).await?);
            }
        }
        let mut cleanups = Vec::new();
        let mut has_queues = false;
        for topic in &sources {
            let Some(cleanup) = Cleanup::of(topic) else { continue };
            let held =
                if self.allow_other_configs { cleanup } else { cleanup.held(longest_hold(source, topic).await?) };
            has_queues |= held != cleanup;
            cleanups.push(held);
        }
        Ok(Needs {
            has_queues,
            partition_count: sources.iter().map(partition_count).max().unwrap_or(0),
            cleanup: cleanups.into_iter().reduce(Cleanup::merged),
            limits: RECORD_LIMITS.map(|key| sources.iter().filter_map(|it| limit(it, key)).max()),
            own: if let [only] = &sources[..] { own_configs(only) } else { Configs::new() },
            has_hidden_configs: sources.iter().any(|it| it.configs.is_empty()),
        })
    }

    /// Returns the target, and creates it like the sources if it is missing.
    pub(super) async fn mirror_target(&self, admin: &Admin, needs: &Needs) -> Result<TopicDescription, CommandError> {
        if let Some(target) = existing(admin, &self.into).await? {
            return Ok(target);
        }
        let topic = self.into.clone();
        let Some(cleanup) = needs.cleanup.filter(|_| !needs.has_hidden_configs) else {
            return Err(RouteError::NoModel { topic }.into());
        };
        let mut configs = needs.own.clone();
        configs.extend(cleanup.configs());
        configs.extend(
            RECORD_LIMITS.iter().zip(needs.limits).filter_map(|(key, it)| Some((key.to_string(), it?.to_string()))),
        );
        // The copies keep their timestamps, and must be durable before the mirror commits their offsets.
        configs.insert(TopicConfigKey::TimestampType.to_string(), "create_time".to_owned());
        configs.insert(TopicConfigKey::FlushMode.to_string(), "commit".to_owned());
        let new = NewTopic::new(&topic).partitions(needs.partition_count);
        let new = configs.iter().fold(new, |new, (key, value)| new.config(key, value));
        if let Err(error) = admin.create_topic_if_missing(new).await {
            let flags = format!("-p {} {} {}", needs.partition_count, flags(&configs), self.target_flag());
            return Err(RouteError::NoTarget { topic, cause: error.to_string(), flags }.into());
        }
        note(format_args!(
            "created topic {topic} in the target's cluster, with the partitions and configs of its source"
        ));
        Ok(admin.describe_topic(&topic).await?)
    }

    /// Prints the differences of the target that do not stop the mirror.
    pub(super) fn note_differences(&self, target: &TopicDescription, needs: &Needs) {
        let topic = &self.into;
        if (1..partition_count(target)).contains(&needs.partition_count) {
            note(format_args!(
                "topic {topic} has {} partitions, but its source {}; after a failover, producers write keys to other \
                 partitions than those of their mirrored records",
                partition_count(target),
                needs.partition_count
            ));
        }
        if needs.has_queues {
            note(format_args!(
                "a queue keeps its backlog beyond the retention of the source, so topic {topic} must keep all records \
                 that long, without a size limit; to choose its retention yourself, add --allow-other-configs"
            ));
        }
        if !self.allow_other_configs && (needs.has_hidden_configs || target.configs.is_empty()) {
            note(format_args!(
                "the mirror cannot check that topic {topic} keeps records as long as its source; that needs the \
                 permission describe-configs on both"
            ));
        }
    }

    /// Gives the target what the sources have come to need since `before`, and refuses a target that keeps less than
    /// they do for another reason.
    pub(super) async fn follow(
        &self,
        admin: &Admin,
        target: &TopicDescription,
        before: &Needs,
        needs: &Needs,
    ) -> Result<(), CommandError> {
        if !self.allow_other_configs {
            self.follow_cleanup(admin, target, before, needs).await?;
            for (place, key) in RECORD_LIMITS.into_iter().enumerate() {
                if let Some(needed) = needs.limits[place].filter(|it| Some(*it) > before.limits[place])
                    && limit(target, key).is_some_and(|limit| limit < needed)
                {
                    // After a refusal, the mirror continues until a record exceeds the limit.
                    self.alter(admin, &Configs::from([(key.to_string(), needed.to_string())])).await?;
                }
            }
        }
        self.follow_partitions(admin, target, needs.partition_count).await
    }

    async fn follow_cleanup(
        &self,
        admin: &Admin,
        target: &TopicDescription,
        before: &Needs,
        needs: &Needs,
    ) -> Result<(), CommandError> {
        let Some((kept, needed)) = Cleanup::of(target).zip(needs.cleanup) else { return Ok(()) };
        let changes = kept.widened(needed).changes_from(kept);
        if changes.is_empty() || needs.cleanup != before.cleanup && self.alter(admin, &changes).await? {
            return Ok(());
        }
        let advice = if kept.compacts == needed.compacts { changes } else { needed.changes_from(kept) };
        let flags = format!("{} {}", flags(&advice), self.target_flag());
        Err(RouteError::KeepsLess { topic: self.into.clone(), flags }.into())
    }

    async fn follow_partitions(
        &self,
        admin: &Admin,
        target: &TopicDescription,
        count: u32,
    ) -> Result<(), CommandError> {
        if partition_count(target) >= count {
            return Ok(());
        }
        let topic = self.into.clone();
        match admin.create_partitions(&topic, count).await {
            Ok(()) => note(format_args!(
                "topic {topic} now has {}, like its source",
                Counted(count.into(), "partition", "partitions")
            )),
            Err(error) if error.is_retriable() => return Err(error.into()),
            // Another process of the mirror has added them.
            Err(_) if partition_count(&admin.describe_topic(&topic).await?) >= count => {}
            Err(error) => {
                return Err(RouteError::TooFewPartitions {
                    topic,
                    count,
                    cause: error.to_string(),
                    cluster: self.target_flag(),
                }
                .into());
            }
        }
        Ok(())
    }

    /// Sets configs of the target. Returns false if its cluster refuses that.
    async fn alter(&self, admin: &Admin, configs: &Configs) -> Result<bool, CommandError> {
        let changes = configs.clone().into_iter().map(|(key, value)| ConfigChange::Set { key, value });
        match admin.alter_topic_configs(&self.into, changes).await {
            Ok(()) => {
                note(format_args!("topic {} follows its source: {}", self.into, flags(configs)));
                Ok(true)
            }
            Err(error) if error.is_retriable() => Err(error.into()),
            Err(error) => {
                note(format_args!("the target cannot follow its source with {}: {error}", flags(configs)));
                Ok(false)
            }
        }
    }

    /// Returns the flag with which other commands select the cluster of a mirror.
    fn target_flag(&self) -> String {
        match &self.into_context {
            Some(context) => format!("--context {context}"),
            None => format!("--bootstrap {}", self.into_bootstrap.as_deref().unwrap_or_default()),
        }
    }
}

/// Describes a topic; `None` if it does not exist.
async fn existing(admin: &Admin, topic: &str) -> Result<Option<TopicDescription>, AdminError> {
    match admin.describe_topic(topic).await {
        Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::UnknownTopicOrPartition) => Ok(None),
        described => described.map(Some),
    }
}

/// Returns how long the queues of a topic keep unsettled records beyond its retention.
async fn longest_hold(admin: &Admin, topic: &TopicDescription) -> Result<Duration, AdminError> {
    match admin.retention_holds(topic.name.as_str()).await {
        Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::UnknownTopicOrPartition) => {
            Ok(Duration::ZERO)
        }
        holds => Ok(holds?.iter().map(|hold| hold.duration).max().unwrap_or_default()),
    }
}

fn partition_count(topic: &TopicDescription) -> u32 {
    topic.partitions.len().try_into().unwrap_or(u32::MAX)
}

fn limit(topic: &TopicDescription, key: TopicConfigKey) -> Option<Limit> {
    Limit::of_topic(key, config(topic, key)?)
}

fn flags(configs: &Configs) -> String {
    configs.iter().map(|(key, value)| format!("-c {key}={value}")).collect::<Vec<_>>().join(" ")
}
