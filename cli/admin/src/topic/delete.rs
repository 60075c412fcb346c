//! `tidelog topic delete` and `delete-records`.

use clap::Args;
use serde_json::json;
use tidelog_client::{Client, Offset};
use tidelog_command::error::CommandError;
use tidelog_command::losses::{Loss, Losses, Preview, readers, records};
use tidelog_command::session::{Confirmation, Connection};
use tidelog_command::terminal::{Output, listed, note};
use tidelog_command::views::partitions::chosen;
use tidelog_command::views::queues::{Queues, TopicQueue};

#[derive(Clone, Debug, Args)]
pub struct Delete {
    /// Name of the topic.
    topic: String,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub struct DeleteRecords {
    /// Partition, as topic/number.
    #[arg(value_name = "TOPIC/N", value_parser = topic_partition)]
    partition: (String, u32),
    /// First offset to keep, or `end` to delete all records, also those of open transactions.
    #[arg(long, value_name = "OFFSET", value_parser = before)]
    before: Before,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: Connection,
}

/// The offset at which the deletion stops.
#[derive(Clone, Copy, Debug)]
enum Before {
    Offset(Offset),
    End,
}

fn topic_partition(text: &str) -> Result<(String, u32), String> {
    let parts = text.rsplit_once('/').and_then(|(topic, partition)| Some((topic.to_owned(), partition.parse().ok()?)));
    parts.filter(|(topic, _)| !topic.is_empty()).ok_or_else(|| "a partition is TOPIC/N, such as orders/0".to_owned())
}

fn before(text: &str) -> Result<Before, String> {
    if text == "end" {
        return Ok(Before::End);
    }
    let is_plain = text.bytes().all(|byte| byte.is_ascii_digit());
    let offset = if is_plain { text.parse().ok() } else { None }.filter(|offset| *offset <= Offset::MAX.get());
    offset.map(|offset| Before::Offset(Offset::new(offset))).ok_or_else(|| "give an offset, or end".to_owned())
}

impl Delete {
    async fn losses(&self, client: &Client) -> Losses {
        let mut losses = records::of_topic(client, &self.topic).await?;
        let queues = Queues::list(client).await?;
        for listing in queues.listings.iter().filter(|it| it.topic == self.topic) {
            losses.extend(readers::of_queue(&client.queue(&listing.name).open().await?).await?);
        }
        for queue in queues.writing_to(&self.topic) {
            losses
                .push(Loss::new(format_args!("queue {queue} loses its dead-letter topic"), json!({ "queue": queue })));
        }
        Ok(losses)
    }

    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let client = self.connection.connect().await?;
        let (topic, cluster) = (&self.topic, self.connection.cluster()?);
        if self.preview.ends_with(self.losses(&client), output).await? {
            return Ok(());
        }
        let queues = TopicQueue::list(&client, topic).await;
        let and_queues = match &queues {
            Ok(queues) if queues.is_empty() => String::new(),
            Ok(queues) => format!(" and {}", listed(queues)),
            Err(_) => " and any queues".to_owned(),
        };
        let writers = Queues::list(&client).await.ok().map(|queues| queues.writing_to(topic));
        let role = writers.as_ref().filter(|writers| !writers.is_empty());
        let role = role.map_or_default(|writers| format!(" (the dead-letter topic of {})", listed(writers)));
        self.confirmation.ask(&cluster, format_args!("topic {topic}{role} with all its records{and_queues}"))?;
        client.admin().delete_topic(topic).await?;
        let queues = queues.inspect_err(|error| note(format_args!("any queues of the topic are deleted too: {error}")));
        let queues = queues.ok();
        output.line(format_args!("topic {topic} is deleted from the cluster at {cluster}"), || {
            json!({
                "type": "deleted",
                "topic": topic,
                "name": topic,
                "cluster": cluster.addresses,
                "deleted_queues": queues,
                "queues_dropping_dead_letters": writers,
            })
        })?;
        writers.iter().flatten().try_for_each(|queue| {
            output.heading(format_args!(
                "queue {queue} drops its dead letters from now on; to keep them again, run: tidelog queue alter \
                 {queue} --dead-letter-topic {queue}.dlq"
            ))
        })?;
        queues.iter().flatten().try_for_each(|queue| {
            let kept = queue.dead_letter_topic.as_ref().map(|topic| format!("; its dead-letter topic {topic} stays"));
            output.heading(format_args!("{queue} is deleted with it{}", kept.unwrap_or_default()))
        })
    }
}

impl DeleteRecords {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let (topic, partition) = (&self.partition.0, self.partition.1);
        let client = self.connection.connect().await?;
        let admin = client.admin();
        // Fails early if the topic or the partition does not exist.
        chosen(&admin.describe_topic(topic).await?, &[partition])?;
        let end = match self.before {
            Before::Offset(offset) => Some(offset),
            Before::End => None,
        };
        if self.preview.ends_with(records::before(&client, topic, partition, end), output).await? {
            return Ok(());
        }
        let cluster = self.connection.cluster()?;
        self.confirmation.ask(&cluster, format_args!("records of {topic}/{partition}"))?;
        let start = match self.before {
            Before::Offset(offset) => admin.delete_records(topic, partition, offset).await?,
            Before::End => admin.delete_all_records(topic, partition).await?,
        };
        output.line(
            format_args!("{topic}/{partition} starts at offset {start} now, in the cluster at {cluster}"),
            || {
                json!({
                    "type": "partition",
                    "topic": topic,
                    "partition": partition,
                    "log_start_offset": start.get(),
                    "cluster": cluster.addresses,
                })
            },
        )
    }
}
