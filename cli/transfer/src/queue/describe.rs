//! `tidelog queue describe`.

use clap::Args;
use serde_json::json;
use tidelog_client::{QueueError, QueueListing, QueueMember, QueuePartition};
use tidelog_command::error::CommandError;
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, Output, Table, listed, or_dash, printable, rounded_duration};
use tidelog_command::views::queues::{LOOKUP_TIMEOUT, Queues, Summary, config, config_text, ready};
use tidelog_command::views::transactions::{HeldBack, held_back};
use tidelog_proto::text::Timestamp;
use tokio::time::Instant;

use super::list::{self, note_unknown_counts};

#[derive(Clone, Debug, Args)]
pub struct Describe {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    connection: Connection,
}

impl Describe {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let client = self.connection.connect().await?;
        let queues = Queues::list(&client).await?;
        let listing = queues.get(&self.queue).ok_or_else(|| QueueError::Unknown { name: self.queue.clone() })?;
        let queue = client.listed_queue(listing.clone())?;
        let described = queue.describe().await?;
        let missing = queue.missing_partitions(&described)?;
        let (partitions, members) = (partitions_table(&described.partitions), members_table(&described.members));
        let dead_letters = queues.dead_letters(listing, Instant::now() + LOOKUP_TIMEOUT).await;
        let summary = queues.summary_of(listing, missing.is_empty().then_some(described), dead_letters);
        let (mut lines, admin) = (heading(&summary, &missing), client.admin());
        if summary.sum(|it| it.unread) > Some(0)
            && let Ok(topic) = admin.describe_topic(&listing.topic).await
        {
            lines.extend(held_back(&admin, &topic).await.into_iter().map(|HeldBack { offset, transaction }| {
                format!("partition {} waits at offset {offset}, where a transaction is open", transaction.partition)
            }));
        }
        output.line(lines.join("\n") + "\n", || {
            let mut object = list::object(&summary);
            object["missing_partitions"] = json!(missing);
            object
        })?;
        if !queues.is_complete(&summary) {
            note_unknown_counts();
        }
        super::owner::print(&queue, output).await?;
        partitions.write(output)?;
        output.heading("")?;
        if !members.is_empty() {
            members.write(output)?;
            output.heading("")?;
        }
        // Only brokers that know `length_max` have schedules.
        let schedules = if listing.config("length_max").is_some() { queue.schedules().await? } else { Vec::new() };
        if !schedules.is_empty() {
            super::schedule::print(&queue, &schedules, output)?;
            output.heading("")?;
        }
        configs_table(listing).write(output)
    }
}

/// Returns the lines that summarize a queue and explain why its records are waiting.
fn heading(queue: &Summary, missing: &[u32]) -> Vec<String> {
    let QueueListing { name, topic, dead_letter_topic, .. } = &queue.listing;
    let sum = |count: fn(&QueuePartition) -> u64| queue.sum(count).unwrap_or_default();
    let members = queue.member_count().map(|count| format!(", {}", Counted(count, "member", "members")));
    let mut lines = vec![format!("queue {name} on topic {topic}: {}{}", queue.state(), members.unwrap_or_default())];
    if !missing.is_empty() {
        lines.push(format!("partitions without a leader, which are left out below: {}", listed(missing)));
    }
    let totals = [
        (sum(|it| it.accepted), "accepted"),
        (sum(|it| it.dead_letters), "dead"),
        (sum(|it| it.expired), "expired"),
        (sum(|it| it.cancelled), "cancelled"),
        (sum(|it| it.duplicates), "deduplicated"),
        (sum(|it| it.missed), "deleted before their delivery"),
        (sum(|it| it.compacted), "compacted"),
    ];
    let totals = listed(totals.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")));
    if !totals.is_empty() {
        lines.push(format!("records so far: {totals}"));
    }
    lines.push(match (dead_letter_topic, queue.dead_letters) {
        (None, _) => "dead letters: dropped".to_owned(),
        (Some(topic), Some(count @ 1..)) => {
            format!("dead letters: {count} in topic {topic}; to list them, run: tidelog queue dlq {name}")
        }
        (Some(topic), count) => format!("dead letters: {} in topic {topic}", or_dash(count)),
    });
    let partitions = || queue.described.iter().flat_map(|described| &described.partitions);
    if let Some(due_ms) = partitions().filter_map(|partition| partition.next_due_ms).min() {
        lines.push(format!("the next delayed record is due at {}", Timestamp(due_ms)));
    }
    if let (unread @ 1.., "true" | "strict") = (sum(|it| it.unread), config(&queue.listing, "priority")) {
        lines.push(format!("the priority of {} has no effect yet", Counted(unread, "unread record", "unread records")));
    }
    lines.extend(partitions().filter(|partition| partition.is_full).map(|full| {
        format!("partition {} is full: new records wait, or are refused, until others are settled", full.partition)
    }));
    lines
}

fn partitions_table(partitions: &[QueuePartition]) -> Table<9> {
    let mut table = Table::new(&[
        "PARTITION",
        "READY",
        "UNREAD",
        "ACQUIRED",
        "DELAYED",
        "BACKOFF",
        "BLOCKED",
        "ACCEPTED",
        "OLDEST",
    ]);
    for partition in partitions {
        let object = json!({
            "type": "partition",
            "partition": partition.partition,
            "ready": ready(partition),
            "undelivered": partition.undelivered,
            "unread": partition.unread,
            "acquired": partition.acquired,
            "delayed": partition.delayed,
            "backoff": partition.backoff,
            "blocked": partition.blocked,
            "dead": partition.dead,
            "dead_letters": partition.dead_letters,
            "accepted": partition.accepted,
            "expired": partition.expired,
            "cancelled": partition.cancelled,
            "duplicates": partition.duplicates,
            "missed": partition.missed,
            "compacted": partition.compacted,
            "first_unsettled_offset": partition.first_unsettled_offset,
            "end_offset": partition.end_offset,
            "oldest_age_ms": partition.oldest_age_ms,
            "next_due_ms": partition.next_due_ms,
            "state_bytes": partition.state_bytes,
            "is_full": partition.is_full,
        });
        let cells = [
            partition.partition.to_string(),
            ready(partition).to_string(),
            partition.unread.to_string(),
            partition.acquired.to_string(),
            partition.delayed.to_string(),
            partition.backoff.to_string(),
            partition.blocked.to_string(),
            partition.accepted.to_string(),
            or_dash(partition.oldest_age_ms.map(rounded_duration)),
        ];
        table.row(cells, object);
    }
    table
}

fn members_table(members: &[QueueMember]) -> Table<4> {
    let mut table = Table::new(&["MEMBER", "CLIENT", "ACQUIRED", "HELD FOR"]);
    for QueueMember { member_id, client_id, acquired, held_ms } in members {
        let object = json!({
            "type": "member",
            "member_id": member_id,
            "client_id": client_id,
            "acquired": acquired,
            "held_ms": held_ms,
        });
        let held = or_dash((*acquired > 0).then(|| rounded_duration(*held_ms)));
        table.row([printable(member_id), printable(client_id), acquired.to_string(), held], object);
    }
    table
}

fn configs_table(queue: &QueueListing) -> Table<3> {
    let mut table = Table::new(&["CONFIG", "SOURCE", "VALUE"]);
    for (key, (value, is_default)) in &queue.configs {
        let source = if *is_default { "default" } else { "queue" };
        let object = json!({ "type": "config", "key": key, "value": value, "source": source });
        table.row([key.clone(), source.to_owned(), printable(&config_text(key, value))], object);
    }
    table
}
