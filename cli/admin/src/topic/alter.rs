//! `tidelog topic alter` and `add-partitions`.

use clap::Args;
use serde_json::json;
use tidelog_client::{Client, ConfigChange};
use tidelog_command::error::CommandError;
use tidelog_command::flags::values::key_value;
use tidelog_command::losses::{Preview, records};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, Output, note};
use tidelog_command::topic_configs::settings;
use tidelog_command::views::queues::Queues;

use super::configs::note_short_retention;
use super::replication_factor;

#[derive(Clone, Debug, Args)]
pub struct Alter {
    /// Name of the topic.
    topic: String,
    /// Config to set. An empty value resets the config to its default. Can be repeated; the changes are applied
    /// atomically.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value, required_unless_present = "replication_factor")]
    config: Vec<(String, String)>,
    /// New number of replicas of each partition. The command waits until they are complete; after an interrupt, the
    /// brokers continue.
    #[arg(short, long, value_name = "N", conflicts_with = "config")]
    replication_factor: Option<u32>,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub struct AddPartitions {
    /// Name of the topic.
    topic: String,
    /// New total number of partitions.
    #[arg(value_name = "N")]
    partitions: u32,
    #[command(flatten)]
    connection: Connection,
}

impl Alter {
    pub(super) async fn run(&self, output: &mut Output, is_quiet: bool) -> Result<(), CommandError> {
        let Some(factor) = self.replication_factor else { return self.alter_configs(output).await };
        let topic = &self.topic;
        let admin = self.connection.admin().await?;
        if self.preview.ends_with(replication_factor::losses(&admin, topic, factor), output).await? {
            return Ok(());
        }
        replication_factor::change(&admin, topic, factor, is_quiet).await?;
        let text = format!("topic {topic} has {} of each partition", Counted(factor.into(), "replica", "replicas"));
        output.line(text, || {
            json!({ "type": "altered", "topic": topic, "name": topic, "config_count": 0, "replication_factor": factor })
        })
    }

    async fn alter_configs(&self, output: &mut Output) -> Result<(), CommandError> {
        let (topic, count) = (&self.topic, self.config.len());
        let changes = self.config.iter().map(|(key, value)| match value.as_str() {
            "" => ConfigChange::Reset { key: key.clone() },
            value => ConfigChange::Set { key: key.clone(), value: value.to_owned() },
        });
        let changes: Vec<_> = changes.collect();
        let client = self.connection.connect().await?;
        if self.preview.ends_with(records::of_configs(&client, topic, &changes), output).await? {
            return Ok(());
        }
        client.admin().alter_topic_configs(topic, changes).await?;
        note_short_retention(&self.config);
        if self.config.iter().any(|(key, _)| key.contains("bytes")) {
            note_small_dead_letter_topics(&client, topic).await;
        }
        let text = format!("topic {topic}: {} changed", Counted(count as u64, "config", "configs"));
        output.line(text, || json!({ "type": "altered", "topic": topic, "name": topic, "config_count": count }))
    }
}

impl AddPartitions {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let (topic, count) = (&self.topic, self.partitions);
        let client = self.connection.connect().await?;
        let warnings = match Queues::list(&client).await {
            Ok(queues) => queues.partition_warnings(topic).await,
            Err(error) => vec![format!("cannot check whether queues depend on the partitions of keys: {error}")],
        };
        client.admin().create_partitions(topic, count).await?;
        warnings.iter().for_each(note);
        let text = format!("topic {topic} has {}", Counted(count.into(), "partition", "partitions"));
        output.line(text, || json!({ "type": "topic", "topic": topic, "name": topic, "partition_count": count }))
    }
}

/// Warns of dead-letter topics that cannot hold the largest records of a topic. Skips those that it cannot describe.
async fn note_small_dead_letter_topics(client: &Client, topic: &str) {
    let Some(bytes) = batch_limit(client, topic).await else { return };
    for queue in client.queues().await.unwrap_or_default() {
        if queue.topic == topic
            && let Some(letters) = &queue.dead_letter_topic
            && batch_limit(client, letters).await.is_some_and(|limit| limit < bytes)
        {
            note(format!(
                "large dead letters of queue {} will lack their content; raise batch_bytes_max of topic {letters} too",
                queue.name
            ));
        }
    }
}

async fn batch_limit(client: &Client, topic: &str) -> Option<u32> {
    let described = client.admin().describe_topic(topic).await.ok()?;
    Some(settings(&described)?.batch_bytes_max)
}
