//! The definitions that a cluster has. Planning updates them, so that later checks see the earlier changes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream};
use tidelog_client::{Admin, Client, QueueDetails, QueueError, RoleListing, Rule, ScheduleListing, UserListing};
use tidelog_command::error::CommandError;
use tidelog_command::topic_configs::{Configs, own_configs};
use tidelog_command::views::health::is_deleted;
use tidelog_raft::metadata::TopicConfigKey;

use super::configs::Settings;

/// How many queues are asked for their schedules at a time.
const LOOKUPS_MAX: usize = 32;

/// The parts of a cluster that a command has read.
#[derive(Default)]
pub(super) struct Current {
    pub(super) topics: BTreeMap<String, Topic>,
    /// The configs that a new topic inherits; empty if the caller may not read them.
    pub(super) topic_defaults: Configs,
    pub(super) queues: BTreeMap<String, Queue>,
    /// The consumer groups, whose names no queue can have.
    pub(super) groups: BTreeSet<String>,
    pub(super) roles: BTreeMap<String, RoleListing>,
    pub(super) users: BTreeMap<String, UserListing>,
    pub(super) common_rules: Vec<Rule>,
}

#[derive(Default)]
pub(super) struct Topic {
    /// Whether the topic exists already, and so may have records that are older than the command.
    pub(super) exists: bool,
    pub(super) is_internal: bool,
    pub(super) partitions: u32,
    pub(super) replicas: u32,
    /// Set while the topic waits for more brokers.
    pub(super) replicas_wanted: Option<u32>,
    /// Empty if the caller may not read them.
    pub(super) settings: Settings,
}

#[derive(Clone, Default)]
pub(super) struct Queue {
    /// Whether the queue exists already, and so may have records.
    pub(super) exists: bool,
    pub(super) topic: String,
    pub(super) dead_letter_topic: Option<String>,
    pub(super) settings: Settings,
    pub(super) schedules: Vec<ScheduleListing>,
    /// Why the queue writes no dead letters, if its owner lacks permissions.
    pub(super) suspension: Option<String>,
    /// The protocol whose clients and policies define the queue.
    pub(super) managed_by: Option<String>,
    /// Whether that protocol has created the topic for the queue.
    pub(super) owns_topic: bool,
}

impl Current {
    /// Reads the selected topics.
    pub(super) async fn read_topics(
        &mut self,
        admin: &Admin,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<(), CommandError> {
        let listed = admin.list_topics(true).await?;
        let names: Vec<&str> =
            listed.iter().map(|topic| topic.name.as_str()).filter(|name| is_selected(name)).collect();
        for described in admin.describe_topics(&names).await {
            let described = match described {
                Err(error) if is_deleted(&error) => continue,
                described => described?,
            };
            let own = own_configs(&described);
            let effective = described.configs.into_iter().filter_map(|it| Some((it.key, it.value?))).collect();
            let topic = Topic {
                exists: true,
                is_internal: described.internal,
                partitions: u32::try_from(described.partitions.len()).unwrap_or(u32::MAX),
                replicas: described.replication_factor,
                replicas_wanted: described.replicas_wanted,
                settings: Settings { own, effective },
            };
            self.topics.insert(described.name.to_string(), topic);
        }
        Ok(())
    }

    /// Reads all queues, and the schedules of the selected ones.
    pub(super) async fn read_queues(
        &mut self,
        client: &Client,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<(), CommandError> {
        let scheduled = client.scheduled_queues().await.map_err(QueueError::Call)?;
        let scheduled: BTreeSet<String> = scheduled.into_iter().map(|listing| listing.name).collect();
        let lookups = client.queue_details().await.map_err(QueueError::Call)?.into_iter().map(async |details| {
            let mut schedules = Vec::new();
            if is_selected(&details.listing.name) && scheduled.contains(&details.listing.name) {
                schedules = client.listed_queue(details.listing.clone())?.schedules().await?;
            }
            Ok::<_, QueueError>((details, schedules))
        });
        let mut answers = stream::iter(lookups).buffer_unordered(LOOKUPS_MAX);
        while let Some((details, schedules)) = answers.next().await.transpose()? {
            let QueueDetails { listing, owner, managed_by, owns_topic, .. } = details;
            let mut settings = Settings::default();
            for (key, (value, is_default)) in listing.configs {
                if !is_default {
                    settings.own.insert(key.clone(), value.clone());
                }
                settings.effective.insert(key, value);
            }
            let queue = Queue {
                exists: true,
                topic: listing.topic,
                dead_letter_topic: listing.dead_letter_topic,
                settings,
                schedules,
                suspension: owner.and_then(|owner| owner.suspension),
                managed_by,
                owns_topic,
            };
            self.queues.insert(listing.name, queue);
        }
        Ok(())
    }

    pub(super) async fn read_access(&mut self, admin: &Admin) -> Result<(), CommandError> {
        self.roles = admin.list_roles().await?.into_iter().map(|role| (role.name.clone(), role)).collect();
        self.users = admin.list_users().await?.users.into_iter().map(|user| (user.name.clone(), user)).collect();
        self.common_rules = admin.list_common_rules().await?;
        Ok(())
    }

    /// Returns the effective value of a topic's config, if it is known.
    pub(super) fn topic_config(&self, topic: &str, key: TopicConfigKey) -> Option<&str> {
        self.topics.get(topic)?.settings.get(key.as_str())
    }
}
