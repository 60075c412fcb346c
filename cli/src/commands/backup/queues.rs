//! `queues.json`: the queues of a backup, and how they are saved and restored.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tidelog_client::{
    Admin, AdminError, Client, DeliveryState, Queue, QueueBuilder, QueueError, Record, Schedule, TopicDescription,
};
use tidelog_command::error::{BackupError, CommandError};
use tidelog_command::session::state_file;
use tidelog_command::terminal::{listed, note};
use tidelog_command::views::error::RequestError;
use tidelog_command::views::queues::TopicQueue;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_proto::security::AMQP_TOPIC;
use tidelog_proto::text::without_bom;

use super::manifest::CLUSTER_FILE;
use super::restoring::Renumbered;

const FILE: &str = "queues.json";

/// The queues of a topic.
pub(super) struct SavedQueues {
    pub(super) saved: Vec<SavedQueue>,
    /// Those that could not be saved; `None` if the queues could not be listed.
    pub(super) omitted: Option<Vec<TopicQueue>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SavedQueue {
    pub(super) summary: TopicQueue,
    /// The configs that differ from their defaults.
    pub(super) configs: BTreeMap<String, String>,
    schedules: Vec<SavedSchedule>,
    /// The names of the schedules whose owners may not write. Only the index of a cluster's backup stores them.
    #[serde(skip)]
    pub(super) suspended_schedules: Vec<String>,
    /// The delivery state, by partition.
    partitions: Vec<DeliveryState>,
}

#[derive(Serialize, Deserialize)]
struct SavedSchedule {
    name: String,
    cron: String,
    time_zone: String,
    key: Option<Base64>,
    value: Option<Base64>,
    headers: Vec<(String, Option<Base64>)>,
}

struct Base64(Bytes);

impl SavedQueues {
    /// Exports the queues of a topic, and names those that cannot be exported.
    pub(super) async fn of(client: &Client, topic: &TopicDescription) -> Self {
        let unknown = |error: &QueueError| note(format_args!("the backup lacks any queues of the topic: {error}"));
        let Ok(listed) = TopicQueue::list(client, topic.name.as_str()).await.inspect_err(unknown) else {
            return Self { saved: Vec::new(), omitted: None };
        };
        let (mut saved, mut omitted) = (Vec::new(), Vec::new());
        for summary in listed {
            match SavedQueue::of(client, summary.clone(), topic).await {
                Ok(queue) => saved.push(queue),
                Err(error) => {
                    note(format_args!("the backup lacks queue {}: {}", summary.queue, CommandError::from(error)));
                    omitted.push(summary);
                }
            }
        }
        Self { saved, omitted: Some(omitted) }
    }

    /// Checks whether the cluster has had AMQP clients.
    pub(super) async fn may_serve_amqp(&self, client: &Client) -> bool {
        match client.admin().describe_topic(AMQP_TOPIC).await.map_err(RequestError::from) {
            Ok(_) => true,
            Err(RequestError::UnknownTopic(_)) => false,
            // Few users may describe that topic. The queues that AMQP clients create have this config.
            Err(_) => self.saved.iter().any(|queue| queue.configs.contains_key("on_disk_low")),
        }
    }
}

/// Describes the resting queues of a topic, or of all topics. No backup holds them.
pub(super) async fn resting(admin: &Admin, topic: Option<&str>) -> Result<Vec<String>, AdminError> {
    let is_chosen = |name: &str| topic.is_none_or(|topic| topic == name);
    let mut found = Vec::new();
    for mirror in admin.list_mirrors().await? {
        if mirror.topics.iter().any(|it| !it.is_promoted && is_chosen(&it.name)) {
            let mut queues = admin.describe_mirror(&mirror.name).await?.queues;
            queues.retain(|queue| is_chosen(&queue.topic));
            if !queues.is_empty() {
                let names = listed(queues.iter().map(|queue| &queue.name));
                found.push(format!("these queues, which rest until mirror {} is promoted: {names}", mirror.name));
            }
        }
    }
    Ok(found)
}

impl SavedQueue {
    pub(super) async fn of(client: &Client, summary: TopicQueue, topic: &TopicDescription) -> Result<Self, QueueError> {
        let (queue, mut partitions) = (client.queue(&summary.queue).open().await?, Vec::new());
        for partition in &topic.partitions {
            partitions.push(queue.export_state(partition.partition.get()).await?);
        }
        let set = queue.listing().configs.iter().filter(|(_, (_, is_default))| !is_default);
        let configs = set.map(|(key, (value, _))| (key.clone(), value.clone())).collect();
        let listed = queue.schedules().await?;
        let suspended = listed.iter().filter(|listed| listed.suspension.is_some());
        let suspended_schedules = suspended.map(|listed| listed.schedule.name.clone()).collect();
        let schedules = listed.into_iter().map(|listed| {
            let Schedule { name, cron, time_zone, key, value, headers, .. } = listed.schedule;
            let headers = headers.into_iter().map(|(name, value)| (name, value.map(Base64))).collect();
            SavedSchedule { name, cron, time_zone, key: key.map(Base64), value: value.map(Base64), headers }
        });
        Ok(Self { summary, configs, schedules: schedules.collect(), suspended_schedules, partitions })
    }

    pub(super) fn remove_schedule(&mut self, name: &str) {
        self.schedules.retain(|schedule| schedule.name != name);
    }

    /// Lists the old offsets of a partition that [`SavedQueue::restore`] must convert.
    pub(super) fn offsets(&self, partition: usize) -> impl Iterator<Item = u64> {
        self.partitions.get(partition).into_iter().flat_map(|state| {
            let listed = state.records.iter().flat_map(|record| [record.offset, record.offset.saturating_add(1)]);
            listed.chain([state.read_offset])
        })
    }

    /// Creates the queue on a restored topic. `letters` has the queues and the partitions of its dead-letter topic, if
    /// that was restored too.
    pub(super) async fn restore(
        &self,
        client: &Client,
        topic: &str,
        partitions: &[Renumbered],
        letters: Option<(&[Self], &[Renumbered])>,
    ) -> Result<(), QueueError> {
        let TopicQueue { queue: name, dead_letter_topic, .. } = &self.summary;
        let queue = client.queue(name).topic(topic).dead_letter_topic(dead_letter_topic.as_deref());
        self.fill(queue, partitions).await?;
        let name = format!("{name}{DLQ_SUFFIX}");
        match letters.and_then(|(saved, new)| Some((saved.iter().find(|it| it.summary.queue == name)?, new))) {
            Some((saved, partitions)) => saved.fill(client.queue(name), partitions).await,
            None => Ok(()),
        }
    }

    /// Gives a queue its configs, state and schedules. It neither reads nor delivers meanwhile.
    async fn fill(&self, queue: QueueBuilder, partitions: &[Renumbered]) -> Result<(), QueueError> {
        let queue = self.prepare(queue).await?;
        self.import(&queue, partitions).await?;
        self.resume(&queue).await
    }

    /// Gives a queue its configs, and keeps it from reading and delivering.
    pub(super) async fn prepare(&self, queue: QueueBuilder) -> Result<Queue, QueueError> {
        let configs = self.configs.iter().filter(|(key, _)| *key != "paused");
        let queue = configs.fold(queue, |queue, (key, value)| queue.config(key, value));
        queue.config("paused", "restoring").open().await
    }

    /// Gives a queue the saved delivery state.
    pub(super) async fn import(&self, queue: &Queue, partitions: &[Renumbered]) -> Result<(), QueueError> {
        for ((number, state), renumbered) in (0..).zip(&self.partitions).zip(partitions) {
            let mut state = state.clone();
            state.read_offset = renumbered.new_offset(state.read_offset);
            // Retention or compaction may have removed a record before it was copied.
            state.records.retain_mut(|record| {
                let next = renumbered.new_offset(record.offset.saturating_add(1));
                record.offset = renumbered.new_offset(record.offset);
                record.offset < next
            });
            queue.import_state(number, &state).await?;
        }
        Ok(())
    }

    /// Lets a restored queue deliver, unless it was paused, and starts its schedules.
    pub(super) async fn resume(&self, queue: &Queue) -> Result<(), QueueError> {
        let bytes = |saved: &Option<Base64>| saved.as_ref().map(|bytes| bytes.0.clone());
        for SavedSchedule { name, cron, time_zone, key, value, headers } in &self.schedules {
            let mut schedule = Schedule::new(name, cron, Record::to("")).time_zone(time_zone);
            (schedule.key, schedule.value) = (bytes(key), bytes(value));
            schedule.headers = headers.iter().map(|(name, value)| (name.clone(), bytes(value))).collect();
            queue.put_schedule(schedule).await?;
        }
        match self.configs.get("paused").is_some_and(|paused| paused != "false") {
            true => queue.pause().await,
            false => queue.resume().await,
        }
    }
}

/// Returns where a backup keeps the backup of a dead-letter topic.
pub(super) fn dead_letters_dir(dir: &Path, topic: &str) -> PathBuf {
    dir.join("dead-letters").join(topic)
}

/// Like [`dead_letters_dir`], but also for a topic in the backup of a cluster, which has all topics side by side.
pub(super) fn find_dead_letters(dir: &Path, topic: &str) -> PathBuf {
    let is_in_cluster = dir.join("../..").join(CLUSTER_FILE).exists();
    if is_in_cluster { dir.join("..").join(topic) } else { dead_letters_dir(dir, topic) }
}

/// Writes the queues, if there are any, and returns their checksum.
pub(super) fn write(dir: &Path, queues: &[SavedQueue]) -> Result<Option<u32>, CommandError> {
    if queues.is_empty() {
        return Ok(None);
    }
    let (json, checksum) = encode(queues);
    state_file::write_private(&dir.join(FILE), &json).map(|()| Some(checksum))
}

pub(super) fn read(dir: &Path, checksum: u32) -> Result<Vec<SavedQueue>, CommandError> {
    let path = dir.join(FILE);
    let bytes = std::fs::read(&path).map_err(CommandError::at(&path))?;
    let damaged = |reason: String| BackupError::Description { path: path.clone(), reason };
    let queues: Result<Vec<_>, _> = serde_json::from_slice(without_bom(&bytes));
    let queues = queues.map_err(|error| damaged(error.to_string()))?;
    // Encoding them again makes the checksum independent of how the file is indented.
    if encode(&queues).1 != checksum {
        return Err(damaged("checksum mismatch; copy the backup again from its source".to_owned()).into());
    }
    Ok(queues)
}

fn encode(queues: &[SavedQueue]) -> (Vec<u8>, u32) {
    let (json, mut checksum) = (serde_json::to_vec(queues).expect("all keys are strings"), flate2::Crc::new());
    checksum.update(&json);
    (json, checksum.sum())
}

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)?;
        Ok(Self(bytes.into()))
    }
}
