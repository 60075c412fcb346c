//! `tidelog tier list`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};
use tidelog_client::{SavedCluster, SavedPartition, SavedTopic};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{ByteCount, LocalTimestamp, Output, Table, or_dash};

#[derive(Clone, Debug, Args)]
pub struct List {
    /// List the topics of this cluster. The default if the store has only one.
    #[arg(long, value_name = "CLUSTER_ID", value_parser = NonEmptyStringValueParser::new())]
    from: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl List {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let admin = self.connection.admin().await?;
        if let Some(cluster_id) = &self.from {
            let topics = admin.list_saved_topics(cluster_id).await?;
            return options.print(|output| print_topics(&topics, output));
        }
        let clusters = admin.list_saved_clusters().await?;
        let topics = match clusters.as_slice() {
            [] => return options.print(|output| output.heading("the object store has no cluster")),
            [only] if only.is_own || only.saved_ms.is_some() => Some(admin.list_saved_topics(&only.cluster_id).await?),
            _ => None,
        };
        options.print(|output| {
            print_clusters(&clusters, output)?;
            output.heading("")?;
            match &topics {
                Some(topics) => print_topics(topics, output),
                None => output.heading("to see the topics of one, add --from CLUSTER_ID"),
            }
        })
    }
}

fn print_clusters(clusters: &[SavedCluster], output: &mut Output) -> Result<(), CommandError> {
    let mut table = Table::new(&["CLUSTER", "SAVED", "TOPICS", "TIERED", "NOTE"]);
    for cluster in clusters {
        let cells = [
            cluster.cluster_id.clone(),
            or_dash(cluster.saved_ms.map(LocalTimestamp)),
            cluster.topic_count.to_string(),
            cluster.tiered_topic_count.to_string(),
            or_dash(cluster.fault.clone().or_else(|| origin(cluster))),
        ];
        let object = json!({
            "type": "cluster",
            "cluster_id": cluster.cluster_id,
            "is_own": cluster.is_own,
            "saved_ms": cluster.saved_ms,
            "topic_count": cluster.topic_count,
            "tiered_topic_count": cluster.tiered_topic_count,
            "fault": cluster.fault,
            "copy_of": cluster.copy_of,
            "taken_over_by": cluster.taken_over_by,
        });
        table.row(cells, object);
    }
    table.write(output)
}

/// Tells a drill, and a cluster that has a successor, from the one to restore.
fn origin(cluster: &SavedCluster) -> Option<String> {
    let named = |what: &str, ids: &[String]| (!ids.is_empty()).then(|| format!("{what} {}", ids.join(", ")));
    let own = cluster.is_own.then(|| "this cluster".to_owned());
    let notes = [own, named("a copy of", &cluster.copy_of), named("taken over by", &cluster.taken_over_by)];
    notes.into_iter().flatten().reduce(|all, note| format!("{all}, {note}"))
}

fn print_topics(topics: &[SavedTopic], output: &mut Output) -> Result<(), CommandError> {
    let mut table = Table::new(&["TOPIC", "PARTITIONS", "SIZE", "LAST APPEND", "NOTE"]);
    for topic in topics {
        let bytes: u64 = topic.partitions.iter().map(|partition| partition.bytes).sum();
        let last_append_ms = topic.partitions.iter().filter_map(|partition| partition.last_append_ms).max();
        let cells = [
            topic.name.clone(),
            topic.partition_count.to_string(),
            ByteCount(bytes).to_string(),
            or_dash(last_append_ms.map(LocalTimestamp)),
            or_dash(topic.fault.clone().or_else(|| remark(topic))),
        ];
        let partitions: Vec<_> = topic.partitions.iter().map(|it| partition_object(&topic.name, it)).collect();
        let object = json!({
            "type": "topic",
            "topic": topic.name,
            "topic_id": topic.topic_id.to_string(),
            "partition_count": topic.partition_count,
            "is_tiered": topic.is_tiered,
            "is_deleted": topic.is_deleted,
            "purge_at_ms": topic.purge_at_ms,
            "restorable_until_ms": topic.restorable_until_ms,
            "bytes": bytes,
            "partitions": partitions,
            "fault": topic.fault,
        });
        table.row(cells, object);
    }
    table.write(output)
}

fn remark(topic: &SavedTopic) -> Option<String> {
    if let Some(until_ms) = topic.restorable_until_ms {
        return Some(format!("retention shortened, removed records kept until {}", LocalTimestamp(until_ms)));
    }
    if !topic.is_deleted {
        return (!topic.is_tiered).then(|| "not tiered".to_owned());
    }
    let kept = topic.purge_at_ms.map_or_default(|at_ms| format!(", kept until {}", LocalTimestamp(at_ms)));
    Some(format!("deleted{kept}, ID {}", topic.topic_id))
}

pub(super) fn partition_object(topic: &str, partition: &SavedPartition) -> Value {
    json!({
        "type": "partition",
        "topic": topic,
        "partition": partition.partition.get(),
        "start_offset": partition.offsets.start.get(),
        "end_offset": partition.offsets.end.get(),
        "former_high_watermark": partition.high_watermark.get(),
        "bytes": partition.bytes,
        "last_append_ms": partition.last_append_ms,
    })
}
