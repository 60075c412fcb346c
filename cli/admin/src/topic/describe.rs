//! `tidelog topic describe`.

use clap::Args;
use serde_json::{Value, json};
use tidelog_client::{
    BrokerId, ConfigEntry, ConfigSource, PartitionDescription, PartitionMove, RetentionHold, TierDescription,
    TopicDescription,
};
use tidelog_command::error::CommandError;
use tidelog_command::session::{ANSWER_TIMEOUT, Connection};
use tidelog_command::terminal::{ByteCount, Output, Table, listed, note, or_dash};
use tidelog_command::topic_configs::unfinished_restore;
use tidelog_command::views::mirrors::mirror_of;
use tidelog_command::views::text::age;
use tidelog_command::views::transactions::{HeldBack, held_back};
use tidelog_proto::text::{annotated_bytes, annotated_ms};

#[derive(Clone, Debug, Args)]
pub struct Describe {
    /// Name of the topic.
    topic: String,
    #[command(flatten)]
    connection: Connection,
}

impl Describe {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let admin = self.connection.admin().await?;
        let topic = admin.describe_topic_at_leaders(&self.topic).await?;
        let holds = admin.retention_holds(&self.topic).await?;
        let (text, object) = heading(&topic);
        output.line(text + "\n", || object)?;
        if let Some(mirror) = mirror_of(&admin, &self.topic).await {
            let text = format!("read-only while mirror {mirror} copies it\n");
            output.line(text, || json!({ "type": "mirror", "mirror": mirror }))?;
        }
        partitions_table(&topic).write(output)?;
        output.heading("")?;
        if topic.partitions.iter().any(|partition| partition.is_moving) {
            moves_table(admin.partition_moves(&self.topic).await?).write(output)?;
            output.heading("")?;
        }
        let tiers = admin.describe_tier(&topic, ANSWER_TIMEOUT).await;
        if !tiers.is_empty() {
            tier_table(&self.topic, tiers).write(output)?;
            output.heading("")?;
        }
        let held = held_back(&admin, &topic).await;
        if !held.is_empty() {
            stable_table(held).write(output)?;
            output.heading("")?;
        }
        if !holds.is_empty() {
            holds_table(holds).write(output)?;
            output.heading("")?;
        }
        configs_table(&topic.configs).write(output)?;
        if let Some(warning) = unfinished_restore(&topic) {
            output.flush()?;
            note(warning);
        }
        if topic.partitions.iter().any(|partition| partition.replica.is_none()) {
            output.flush()?;
            note("some offsets are unknown; to find missing brokers, run: tidelog cluster health");
        }
        Ok(())
    }
}

/// Lists what the partitions have in the object store.
fn tier_table(topic: &str, tiers: Vec<TierDescription>) -> Table<6> {
    let mut table = Table::new(&["PARTITION", "LOCAL START", "UPLOADED END", "STORED", "WAITING", "FAULT"]);
    for tier in tiers {
        let object = json!({
            "type": "tier",
            "topic": topic,
            "partition": tier.partition.get(),
            "local_start_offset": tier.local_start_offset.get(),
            "uploaded_end_offset": tier.uploaded_end_offset.get(),
            "stored_bytes": tier.stored_bytes,
            "waiting_bytes": tier.waiting_bytes,
            "fault": tier.fault,
        });
        let cells = [
            tier.partition.to_string(),
            tier.local_start_offset.to_string(),
            tier.uploaded_end_offset.to_string(),
            ByteCount(tier.stored_bytes).to_string(),
            ByteCount(tier.waiting_bytes).to_string(),
            or_dash(tier.fault),
        ];
        table.row(cells, object);
    }
    table
}

/// Lists the partitions whose actual replicas differ from the assigned ones.
fn moves_table(moves: Vec<PartitionMove>) -> Table<3> {
    let mut table = Table::new(&["MOVING PARTITION", "CATCHING UP", "LEAVING"]);
    let ids = |brokers: &[BrokerId]| brokers.iter().map(|broker| broker.get()).collect::<Vec<_>>();
    let cell = |brokers: &[BrokerId]| or_dash((!brokers.is_empty()).then(|| listed(brokers)));
    for PartitionMove { partition, joining, leaving, .. } in moves {
        let object =
            json!({ "type": "move", "partition": partition.get(), "joining": ids(&joining), "leaving": ids(&leaving) });
        table.row([partition.to_string(), cell(&joining), cell(&leaving)], object);
    }
    table
}

/// Lists the partitions in which committed reads end before the high watermark.
fn stable_table(held: Vec<HeldBack>) -> Table<4> {
    let mut table = Table::new(&["PARTITION", "LAST STABLE OFFSET", "HELD BY TRANSACTION", "OPEN FOR"]);
    for HeldBack { offset, transaction } in held {
        let object = json!({
            "type": "last_stable_offset",
            "topic": transaction.topic,
            "partition": transaction.partition,
            "offset": offset.get(),
            "transactional_id": transaction.id,
            "began_ms": transaction.began_ms,
        });
        let id = transaction.id.unwrap_or_else(|| "(hidden)".to_owned());
        table.row([transaction.partition.to_string(), offset.to_string(), id, age(transaction.began_ms)], object);
    }
    table
}

/// Lists the queues that keep unsettled records beyond the topic's retention.
fn holds_table(holds: Vec<RetentionHold>) -> Table<4> {
    let mut table = Table::new(&["QUEUE", "OWNER", "HOLD BEYOND RETENTION", "IF DEAD LETTERS FAIL"]);
    for RetentionHold { queue, owner, duration, duration_max, is_suspended, .. } in holds {
        let [hold_ms, hold_max_ms] = [duration, duration_max].map(|it| it.as_millis().try_into().unwrap_or(u64::MAX));
        let object = json!({
            "type": "hold",
            "queue": queue,
            "owner": owner,
            "hold_ms": hold_ms,
            "hold_max_ms": hold_max_ms,
            "suspended": is_suspended,
        });
        let more = if is_suspended { "; suspended, so this applies now" } else { "" };
        table.row(
            [
                queue.unwrap_or_else(|| "(hidden)".to_owned()),
                or_dash(owner),
                annotated_ms(hold_ms),
                annotated_ms(hold_max_ms) + more,
            ],
            object,
        );
    }
    table
}

/// Returns the summary of a topic, as text and as a JSON object.
pub(crate) fn heading(topic: &TopicDescription) -> (String, Value) {
    let internal = if topic.internal { ", internal" } else { "" };
    let more = more_replicas(topic.replicas_wanted);
    let text =
        format!("topic {} ({}), replication factor {}{more}{internal}", topic.name, topic.id, topic.replication_factor);
    let object = json!({
        "type": "topic",
        "topic": topic.name.as_str(),
        "name": topic.name.as_str(),
        "id": topic.id.to_string(),
        "internal": topic.internal,
        "partition_count": topic.partitions.len(),
        "replication_factor": topic.replication_factor,
        "replicas_wanted": topic.replicas_wanted,
    });
    (text, object)
}

/// Returns a note on how many replicas the topic will have once more brokers join; empty if it already has them all.
pub(crate) fn more_replicas(wanted: Option<u32>) -> String {
    wanted.map_or_default(|wanted| format!(" ({wanted} once there are {wanted} brokers)"))
}

pub(crate) fn partitions_table(topic: &TopicDescription) -> Table<8> {
    let headings = &["PARTITION", "LEADER", "EPOCH", "REPLICAS", "START", "HIGH WATERMARK", "END", "SIZE"];
    let mut table = Table::new(headings);
    for partition in &topic.partitions {
        table.row(cells(partition), object(topic, partition));
    }
    table
}

fn cells(partition: &PartitionDescription) -> [String; 8] {
    let replicas: Vec<String> = partition.replicas.iter().map(ToString::to_string).collect();
    let number = |number: Option<u64>| number.map_or_else(|| "?".to_owned(), |number| number.to_string());
    let replica = partition.replica;
    [
        partition.partition.to_string(),
        partition.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string()),
        partition.leader_epoch.to_string(),
        replicas.join(","),
        number(replica.map(|replica| replica.log_start_offset.get())),
        number(replica.map(|replica| replica.high_watermark.get())),
        number(replica.map(|replica| replica.log_end_offset.get())),
        replica.map_or_else(|| "?".to_owned(), |replica| ByteCount(replica.log_bytes).to_string()),
    ]
}

fn object(topic: &TopicDescription, partition: &PartitionDescription) -> Value {
    let replica = partition.replica;
    json!({
        "type": "partition",
        "topic": topic.name.as_str(),
        "partition": partition.partition.get(),
        "leader": partition.leader.map(BrokerId::get),
        "leader_epoch": partition.leader_epoch.get(),
        "replicas": partition.replicas.iter().map(|replica| replica.get()).collect::<Vec<_>>(),
        "log_start_offset": replica.map(|replica| replica.log_start_offset.get()),
        "high_watermark": replica.map(|replica| replica.high_watermark.get()),
        "log_end_offset": replica.map(|replica| replica.log_end_offset.get()),
        "log_bytes": replica.map(|replica| replica.log_bytes),
    })
}

/// Lists configs of a topic or a broker. The values of sensitive configs are hidden, even if the broker has sent them.
pub(crate) fn configs_table<'a>(configs: impl IntoIterator<Item = &'a ConfigEntry>) -> Table<3> {
    let mut table = Table::new(&["CONFIG", "VALUE", "SET BY"]);
    for config in configs {
        let source = match config.source {
            ConfigSource::Default => "default",
            ConfigSource::Broker => "broker",
            ConfigSource::Topic => "topic",
            ConfigSource::Unknown => "unknown",
        };
        let value = config.value.as_deref().filter(|_| !config.sensitive);
        let text =
            if config.sensitive { "(secret)".to_owned() } else { readable(&config.key, value.unwrap_or_default()) };
        let object = json!({ "type": "config", "key": config.key, "value": value, "source": source });
        table.row([config.key.clone(), text, source.to_owned()], object);
    }
    table
}

/// Adds a unit to a time or a size, as in `604800000 (7 days)`.
fn readable(key: &str, value: &str) -> String {
    match value.parse() {
        Ok(ms) if key.ends_with("_ms") => annotated_ms(ms),
        Ok(bytes) if key.contains("_bytes") => annotated_bytes(bytes),
        _ => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_have_units() {
        assert_eq!(readable("retention_ms", "604800000"), "604800000 (7 days)");
        assert_eq!(readable("segment_bytes", "1073741824"), "1073741824 (1 GiB)");
        assert_eq!(readable("retention_ms", "none"), "none");
        assert_eq!(readable("num_partitions", "1000"), "1000");
    }

    #[test]
    fn secret_configs_are_listed_without_their_values() {
        let config = |key: &str, sensitive| ConfigEntry {
            key: key.to_owned(),
            value: Some("sesame".to_owned()),
            source: ConfigSource::Broker,
            read_only: true,
            sensitive,
        };
        let (_, rows) = configs_table(&[config("open", false), config("closed", true)]).lines();
        assert_eq!((rows[0].0.as_str(), &rows[0].1["value"]), ("open    sesame    broker", &json!("sesame")));
        assert_eq!((rows[1].0.as_str(), &rows[1].1["value"]), ("closed  (secret)  broker", &Value::Null));
    }
}
