//! The finished steps of a restore. They are the records of a topic in the restored cluster, so that the restore can
//! resume on any machine, and the backup can be read-only.

use std::collections::BTreeSet;

use bytes::Bytes;
use tidelog_client::{Client, NewTopic, Position, Producer, Record};
use tidelog_command::error::CommandError;
use tidelog_proto::ids::TopicId;
use tidelog_raft::metadata::TopicConfigKey;
use tidelog_records::RunError;

const PREFIX: &str = "__tidelog_restore_";

/// A step that must not be repeated. It names its topic by ID, so it no longer counts once that topic is deleted.
#[derive(Clone, Copy)]
pub(super) enum Step<'a> {
    Records(TopicId),
    Groups(TopicId),
    Queue(TopicId, &'a str),
}

pub(super) struct Journal {
    topic: String,
    producer: Producer,
    finished: BTreeSet<Bytes>,
}

impl Journal {
    /// Reads the journal of a backup, or starts it.
    pub(super) async fn open(client: &Client, backup_id: u32) -> Result<Self, CommandError> {
        let topic = name(backup_id);
        let new = NewTopic::new(&topic).partitions(1).config(TopicConfigKey::CleanupPolicy.as_str(), "delete");
        let new = new
            .config(TopicConfigKey::RetentionMs.as_str(), "none")
            .config(TopicConfigKey::RetentionBytes.as_str(), "none");
        client.admin().create_topic_if_missing(new).await?;
        let end = client.admin().offset_range(&topic, 0).await?.high_watermark;
        let mut consumer = client.consumer().assign_until(&topic, 0, Position::Start, end).build().await?;
        let mut finished = BTreeSet::new();
        while let Some(record) = consumer.next().await.transpose()? {
            finished.extend(record.value);
        }
        Ok(Self { topic, producer: client.producer().build().await?, finished })
    }

    /// Checks whether an earlier run has finished a step.
    pub(super) fn has(&self, step: Step<'_>) -> bool {
        self.finished.contains(step.text().as_bytes())
    }

    pub(super) async fn add(&self, step: Step<'_>) -> Result<(), RunError> {
        let delivery = self.producer.send(Record::to(&self.topic).value(step.text())).await?;
        delivery.await.map(drop).map_err(|error| RunError::NotRestored(error.to_string()))
    }
}

impl Step<'_> {
    fn text(self) -> String {
        match self {
            Self::Records(topic) => format!("records {topic}"),
            Self::Groups(topic) => format!("groups {topic}"),
            Self::Queue(topic, queue) => format!("queue {topic} {queue}"),
        }
    }
}

/// Returns the name of the topic with the journal of a backup.
pub(super) fn name(backup_id: u32) -> String {
    format!("{PREFIX}{backup_id:08x}")
}

pub(super) fn is_journal(topic: &str) -> bool {
    topic.starts_with(PREFIX)
}
