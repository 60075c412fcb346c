//! Creates and fills the topics of a cluster. A partition resumes after the records that it has.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_client::{
    Admin, Client, Compression, ConfigChange, IsolationLevel, NewTopic, Offset, Partitioning, Position, QueueError,
    TopicDescription,
};
use tidelog_command::error::{BackupError, CommandError};
use tidelog_command::session::POLL_INTERVAL;
use tidelog_command::terminal::Progress;
use tidelog_command::topic_configs::{Configs, own_configs, unfinished_restore};
use tidelog_command::views::health::is_deleted;
use tidelog_command::views::offsets::Place;
use tidelog_command::views::partitions::{chosen, offsets_at};
use tidelog_proto::batch::TOPIC_BATCH_BYTES_MAX;
use tidelog_proto::ids::TopicId;
use tidelog_raft::metadata::RESTORING;
use tidelog_raft::metadata::TopicConfigKey;
use tidelog_records::Totals;
use tokio::time::{sleep, timeout};

use super::journal::{Journal, Step};
use super::verified::Topic;
use crate::commands::backup::restore::{Saved, is_tiered_last};
use crate::commands::backup::restoring::{Renumbered, Restoring};

/// How long the leaders of a topic may take to learn its new configs.
const CONFIGS_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a topic with configs that reject, change and delete no record.
pub(super) fn new_topic(topic: &Topic) -> NewTopic {
    let new = NewTopic::new(&topic.name).partitions(partition_count(topic));
    let new = topic.replicas.into_iter().fold(new, NewTopic::replication_factor);
    restoring_configs(topic).into_iter().fold(new, |new, (key, value)| new.config(key, value))
}

/// Gives a topic all its records, and returns its ID.
pub(super) async fn restore(
    client: &Client,
    journal: &Journal,
    topic: &Topic,
    progress: &Progress,
) -> Result<TopicId, CommandError> {
    let admin = client.admin();
    match admin.describe_topic(&topic.name).await {
        Ok(existing) if journal.has(Step::Records(existing.id)) => {
            progress.advance(topic.saved.manifest.totals.records);
            return Ok(existing.id);
        }
        Ok(existing) => take_over(client, topic, &existing).await?,
        Err(error) if is_deleted(&error) => drop(admin.create_topic(new_topic(topic)).await?),
        Err(error) => return Err(error.into()),
    }
    let described = admin.describe_topic(&topic.name).await?;
    let present = ends(&admin, &described).await?;
    produce(client, topic, &described, &present, progress).await?;
    let ends = ends(&admin, &described).await?;
    let is_resumed = present.iter().any(|end| *end > Offset::ZERO);
    if !ends.iter().map(|end| end.get()).eq(topic.partitions.iter().map(|partition| partition.records))
        || is_resumed && read_totals(client, &topic.name, &ends).await? != topic.saved.manifest.totals
    {
        return Err(BackupError::ForeignRecords { topic: topic.name.clone() }.into());
    }
    journal.add(Step::Records(described.id)).await?;
    Ok(described.id)
}

/// Gives a topic exactly the configs of the backup, which starts its retention. Returns its replication factor.
pub(super) async fn finish(admin: &Admin, topic: &Topic) -> Result<u32, CommandError> {
    let described = admin.describe_topic(&topic.name).await?;
    let wanted = &topic.saved.manifest.configs;
    let others = own_configs(&described).into_keys().filter(|key| !wanted.contains_key(key));
    let changes = others.map(|key| ConfigChange::Reset { key }).chain(settings(wanted.clone()));
    let changes: Vec<_> = changes.collect();
    if !changes.is_empty() {
        admin.alter_topic_configs(&topic.name, changes).await?;
    }
    Ok(described.replication_factor)
}

pub(super) fn settings(configs: Configs) -> impl Iterator<Item = ConfigChange> {
    configs.into_iter().map(|(key, value)| ConfigChange::Set { key, value })
}

/// Prepares a topic that a declaration or an earlier run has created.
async fn take_over(client: &Client, topic: &Topic, existing: &TopicDescription) -> Result<(), CommandError> {
    let admin = client.admin();
    if unfinished_restore(existing).is_none() && ends(&admin, existing).await?.iter().any(|end| *end > Offset::ZERO) {
        return Err(BackupError::ForeignRecords { topic: topic.name.clone() }.into());
    }
    if topic.is_declared {
        match client.queue(&topic.name).config("paused", "restoring").open().await {
            Ok(_) | Err(QueueError::Unknown { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if existing.partitions.len() < topic.partitions.len() {
        admin.create_partitions(&topic.name, partition_count(topic)).await?;
    }
    admin.alter_topic_configs(&topic.name, settings(restoring_configs(topic))).await?;
    // A broker that has these configs also knows that the queue is paused.
    let leaders: BTreeSet<_> = existing.partitions.iter().filter_map(|partition| partition.leader).collect();
    let applied = async {
        for leader in leaders {
            while unfinished_restore(&admin.describe_topic_at(&topic.name, leader).await?).is_none() {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    };
    timeout(CONFIGS_TIMEOUT, applied).await.map_err(|_| BackupError::ConfigsPending { topic: topic.name.clone() })?
}

/// Produces the records of each partition from its `present` end on.
async fn produce(
    client: &Client,
    topic: &Topic,
    described: &TopicDescription,
    present: &[Offset],
    progress: &Progress,
) -> Result<(), CommandError> {
    let Saved { dir, manifest, .. } = &topic.saved;
    if manifest.totals.records == 0 {
        return Ok(());
    }
    let builder = client.producer().compression(Compression::Lz4).partitioning(Partitioning::Manual);
    let producer = builder.batch_bytes_max(TOPIC_BATCH_BYTES_MAX).build().await?;
    let mut totals = Totals::default();
    let mut restoring = Restoring::new(described.name.clone(), producer, &mut totals, progress);
    for ((number, partition), end) in (0..).zip(&manifest.partitions).zip(present) {
        restoring.present = end.get();
        for path in partition.files(dir, number) {
            restoring.file(path, number, partition.start..partition.end, &mut Renumbered::default()).await?;
        }
    }
    restoring.finish().await?;
    if totals == manifest.totals { Ok(()) } else { Err(BackupError::OtherRecords { dir: dir.clone() }.into()) }
}

async fn read_totals(client: &Client, topic: &str, ends: &[Offset]) -> Result<Totals, CommandError> {
    let mut builder = client.consumer();
    for (number, end) in (0..).zip(ends) {
        builder = builder.assign_until(topic, number, Position::Start, *end);
    }
    let mut consumer = builder.build().await?;
    let mut totals = Totals::default();
    while let Some(batch) = consumer.next_batch().await.transpose()? {
        totals.add_batch(&batch)?;
    }
    Ok(totals)
}

async fn ends(admin: &Admin, topic: &TopicDescription) -> Result<Vec<Offset>, CommandError> {
    let partitions = chosen(topic, &[])?;
    Ok(offsets_at(admin, topic.name.as_str(), &partitions, Place::End, IsolationLevel::ReadUncommitted).await?)
}

fn restoring_configs(topic: &Topic) -> Configs {
    let mut configs = topic.saved.manifest.configs.clone();
    if is_tiered_last(&configs) {
        configs.insert(TopicConfigKey::Tiered.to_string(), "false".to_owned());
    }
    configs.extend(RESTORING.map(|(key, value)| (key.to_owned(), value.to_owned())));
    configs.insert(TopicConfigKey::BatchBytesMax.to_string(), TOPIC_BATCH_BYTES_MAX.to_string());
    // A queue keeps its hold when the limit is lowered later.
    if !topic.is_declared && !topic.saved.queues.is_empty() {
        configs.insert(TopicConfigKey::QueueHoldMaxMs.to_string(), "none".to_owned());
    }
    configs
}

fn partition_count(topic: &Topic) -> u32 {
    topic.partitions.len().try_into().unwrap_or(u32::MAX)
}
