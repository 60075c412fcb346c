//! `tidelog topic create`.

use clap::Args;
use serde_json::json;
use tidelog_client::{AdminError, CreatedTopic, ErrorCode, NewTopic};
use tidelog_command::error::CommandError;
use tidelog_command::flags::values::key_value;
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, Output};
use tidelog_raft::metadata::TopicConfigKey;

use super::configs::note_short_retention;
use super::describe::more_replicas;

#[derive(Clone, Debug, Args)]
pub struct Create {
    /// Name of the topic: 1 to 249 letters, digits, dots, dashes and underscores.
    topic: String,
    /// Number of partitions [default: num_partitions of the broker].
    #[arg(short, long, value_name = "N")]
    partitions: Option<u32>,
    /// Number of replicas of each partition [default: 3, but at most the number of brokers].
    #[arg(short, long, value_name = "N")]
    replication_factor: Option<u32>,
    /// Config to set. Can be repeated.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Move old records to the object store of the brokers. Short for --config tiered=true.
    #[arg(long)]
    tiered: bool,
    /// Succeed if the topic exists already, and leave it unchanged.
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Create {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let admin = self.connection.admin().await?;
        let mut topic = NewTopic::new(&self.topic);
        if let Some(partitions) = self.partitions {
            topic = topic.partitions(partitions);
        }
        if let Some(replicas) = self.replication_factor {
            topic = topic.replication_factor(replicas);
        }
        if self.tiered {
            topic = topic.config(TopicConfigKey::Tiered.as_str(), "true");
        }
        for (key, value) in &self.config {
            topic = topic.config(key, value);
        }
        match admin.create_topic(topic).await {
            Err(AdminError::Refused { error, .. })
                if self.if_not_exists && error.code == Some(ErrorCode::TopicAlreadyExists) =>
            {
                let topic = admin.describe_topic(&self.topic).await?;
                let existing = CreatedTopic {
                    id: Some(topic.id),
                    partition_count: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
                    replication_factor: topic.replication_factor,
                    replicas_wanted: topic.replicas_wanted,
                };
                self.print(existing, false, output)
            }
            created => {
                let created = created?;
                note_short_retention(&self.config);
                self.print(created, true, output)
            }
        }
    }

    /// Prints the number of partitions and replicas of the topic.
    fn print(&self, topic: CreatedTopic, is_new: bool, output: &mut Output) -> Result<(), CommandError> {
        let text = format!(
            "topic {} {} {}, {} each{}",
            self.topic,
            if is_new { "has" } else { "exists and has" },
            Counted(topic.partition_count.into(), "partition", "partitions"),
            Counted(topic.replication_factor.into(), "replica", "replicas"),
            more_replicas(topic.replicas_wanted)
        );
        output.line(text, || {
            json!({
                "type": "topic",
                "topic": self.topic,
                "name": self.topic,
                "id": topic.id.map(|id| id.to_string()),
                "partition_count": topic.partition_count,
                "replication_factor": topic.replication_factor,
                "replicas_wanted": topic.replicas_wanted,
                "created": is_new,
            })
        })
    }
}
