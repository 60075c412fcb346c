//! Reads all that a backup holds beside the records.
//!
//! The state of every group and queue is read before the end of any partition. So a record that moves to another topic
//! meanwhile, as a dead letter does, can be in the backup more than once, but cannot be missing.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tidelog_admin::security::transfer;
use tidelog_client::{AccessMode, Admin, Client, IsolationLevel, QueueError, TopicDescription};
use tidelog_command::error::{BackupError, CommandError};
use tidelog_command::options::Options;
use tidelog_command::terminal::{Progress, listed};
use tidelog_command::views::groups::committed_in;
use tidelog_command::views::health::is_deleted;
use tidelog_command::views::offsets::Place;
use tidelog_command::views::partitions::{chosen, offsets_at};
use tidelog_command::views::queues::{LOOKUP_TIMEOUT, Queues, TopicQueue};
use tidelog_command::views::transactions::{HeldBack, held_back};
use tidelog_records::clock::now_ms;

use super::index::{Index, Owner};
use super::omissions::Kind;
use super::{amqp, journal, sight};
use crate::commands::backup::queues::{SavedQueue, SavedQueues, resting};
use crate::commands::backup::save::Source;

/// What no backup holds.
const OMISSIONS: [&str; 3] = [
    "the brokers' config files, the cluster secret, mirrors, the placement of replicas, and the audit log",
    "producer IDs, transactions, the metadata of committed offsets, and topic configs that only Kafka has",
    "the statuses, results and message IDs of settled tasks, and the owners of schedules",
];

/// The first cluster version that has cluster configs.
const CONFIGS_VERSION: u32 = 4;

pub(super) struct Survey {
    /// Lacks the topics and the checksums.
    pub(super) index: Index,
    pub(super) access: Value,
    pub(super) amqp: Value,
    pub(super) sources: Vec<Source>,
}

impl Survey {
    pub(super) async fn of(client: &Client, options: Options) -> Result<Self, CommandError> {
        let admin = client.admin();
        let mut index = new_index(client).await?;
        let access = json!(transfer::read(&admin).await?);
        for queues in resting(&admin, None).await? {
            index.omissions.add(Kind::Queues, queues);
        }
        // In this order, each listed queue has its topic and its AMQP declaration.
        let mut queues = queues_by_topic(client).await?;
        let mut topics = topics(&admin).await?;
        let amqp = amqp::export(client, &mut topics, &mut index).await?;
        for (queue, owner) in client.queues_with_owners().await.map_err(QueueError::Call)? {
            let owner = owner.map(|owner| Owner { user: owner.user, is_suspended: owner.suspension.is_some() });
            index.owners.extend(owner.map(|owner| (queue.name, owner)));
        }
        let progress = Progress::step("topics examined", topics.len(), options.quiet);
        let mut without_ends = Vec::new();
        for topic in topics {
            let queues = queues.remove(topic.name.as_str()).unwrap_or_default();
            match readers(client, &topic, queues).await {
                Ok(source) => without_ends.push(Source { omits_amqp: !index.amqp_queues.is_empty(), ..source }),
                Err(error) => omit_if_deleted(&admin, &topic, error, &mut index).await?,
            }
            progress.advance(1);
        }
        for (topic, queues) in queues {
            let names = listed(queues.iter().map(|it| &it.queue));
            index
                .omissions
                .add(Kind::Queues, format!("these queues of the internal or deleted topic {topic}: {names}"));
        }
        let mut sources = Vec::new();
        for mut source in without_ends {
            match find_ends(&admin, &mut source, &mut index).await {
                Ok(()) => sources.push(source),
                Err(error) => omit_if_deleted(&admin, &source.topic, error, &mut index).await?,
            }
        }
        for queue in sources.iter().flat_map(|source| &source.queues.saved) {
            if !queue.suspended_schedules.is_empty() {
                index.suspended_schedules.insert(queue.summary.queue.clone(), queue.suspended_schedules.clone());
            }
        }
        Ok(Self { index, access, amqp, sources })
    }
}

/// Returns `error`, unless the topic was deleted meanwhile. AMQP clients delete topics all the time.
pub(super) async fn omit_if_deleted(
    admin: &Admin,
    topic: &TopicDescription,
    error: CommandError,
    index: &mut Index,
) -> Result<(), CommandError> {
    let now = admin.describe_topic(topic.name.as_str()).await;
    if !now.map_or_else(|error| is_deleted(&error), |now| now.id != topic.id) {
        return Err(error);
    }
    index.omissions.add(Kind::Topics, format!("topic {}, which was deleted during the backup", topic.name));
    Ok(())
}

async fn new_index(client: &Client) -> Result<Index, CommandError> {
    let admin = client.admin();
    let caller = admin.describe_caller().await?;
    sight::check(&admin, &caller).await?;
    let mut index = Index {
        id: fastrand::u32(..),
        cluster_id: client.cluster_id(),
        started_ms: now_ms(),
        requires_login: caller.mode == AccessMode::Login,
        ..Index::default()
    };
    for omission in OMISSIONS {
        index.omissions.add(Kind::NotSaved, omission);
    }
    if admin.describe_cluster().await?.cluster_version >= CONFIGS_VERSION {
        let configs = admin.describe_cluster_configs().await?.into_iter();
        // A restored cluster must deliver its jobs.
        let configs = configs.filter(|config| config.is_set && config.key != "queues_frozen");
        index.configs = configs.map(|config| (config.key, config.value)).collect();
    }
    let users = admin.list_users().await?.users.into_iter();
    let with_password: BTreeSet<_> = users.filter(|user| user.has_password).map(|user| user.name).collect();
    let with_token: BTreeSet<_> = admin.list_tokens().await?.into_iter().map(|token| token.user).collect();
    for (secrets, users) in [("passwords", with_password), ("tokens", with_token)] {
        if !users.is_empty() {
            index.omissions.add(Kind::Logins, format!("the {secrets} of these users: {}", listed(users)));
        }
    }
    Ok(index)
}

async fn queues_by_topic(client: &Client) -> Result<BTreeMap<String, Vec<TopicQueue>>, QueueError> {
    let queues = Queues::list(client).await?;
    let listings: Vec<_> = queues.listings.iter().collect();
    let mut by_topic = BTreeMap::<_, Vec<_>>::new();
    for summary in queues.summaries(&listings, LOOKUP_TIMEOUT).await {
        by_topic.entry(summary.listing.topic.clone()).or_default().push(summary.into());
    }
    Ok(by_topic)
}

async fn topics(admin: &Admin) -> Result<Vec<TopicDescription>, CommandError> {
    let listed = admin.list_topics(false).await?;
    let names: Vec<&str> = listed.iter().map(|topic| topic.name.as_str()).collect();
    if let Some(name) = names.iter().find(|name| journal::is_journal(name)) {
        return Err(BackupError::Restoring { journal: (*name).to_owned() }.into());
    }
    let mut topics = Vec::new();
    for described in admin.describe_topics(&names).await {
        match described {
            Err(error) if is_deleted(&error) => {}
            Ok(topic) if topic.configs.is_empty() => {
                return Err(BackupError::HiddenConfigs { topic: topic.name.to_string() }.into());
            }
            described => topics.push(described?),
        }
    }
    Ok(topics)
}

/// Reads the state of the groups and queues of a topic.
async fn readers(client: &Client, topic: &TopicDescription, queues: Vec<TopicQueue>) -> Result<Source, CommandError> {
    let groups = Some(committed_in(&client.admin(), topic.name.as_str()).await?);
    let mut saved = Vec::new();
    for summary in queues {
        match SavedQueue::of(client, summary, topic).await {
            // The queue was deleted meanwhile.
            Err(QueueError::Unknown { .. }) => {}
            queue => saved.push(queue?),
        }
    }
    let queues = SavedQueues { saved, omitted: Some(Vec::new()) };
    Ok(Source { topic: topic.clone(), groups, queues, omits_amqp: false, ends: Vec::new() })
}

async fn find_ends(admin: &Admin, source: &mut Source, index: &mut Index) -> Result<(), CommandError> {
    let name = source.topic.name.as_str();
    let partitions = chosen(&source.topic, &[])?;
    source.ends = offsets_at(admin, name, &partitions, Place::End, IsolationLevel::ReadCommitted).await?;
    for HeldBack { transaction, .. } in held_back(admin, &source.topic).await {
        let partition = transaction.partition;
        if let Some(end) = source.ends.get(partition as usize) {
            index
                .omissions
                .add(Kind::Records, format!("{name}/{partition} from offset {end} on, because a transaction was open"));
        }
    }
    Ok(())
}
