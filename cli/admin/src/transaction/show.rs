//! `tidelog transaction list` and `describe`.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tidelog_client::{Offset, OpenTransaction, TransactionDescription};
use tidelog_command::error::CommandError;
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Output, Table, note, or_dash};
use tidelog_command::views::text::{age, listed};
use tidelog_command::views::transactions::{TransactionRow, Transactions};
use tidelog_proto::group::COORDINATOR_TOPIC;
use tidelog_proto::text::DurationText;

#[derive(Clone, Debug, Args)]
pub struct List {
    /// List only the transactions that have not ended.
    #[arg(long)]
    open: bool,
    /// List only the transactions that are open in this topic.
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl List {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let admin = self.connection.admin().await?;
        if let Some(topic) = &self.topic {
            admin.describe_topic(topic).await?;
        }
        let Transactions { mut rows, error, silent } = Transactions::list(&admin).await?;
        rows.retain(|row| !self.open || row.began_ms().is_some());
        rows.retain(|row| self.topic.as_ref().is_none_or(|topic| row.open.iter().any(|open| open.topic == *topic)));
        let mut table = Table::new(&["ID", "STATE", "OPEN FOR", "TIMEOUT", "PARTITIONS", "HOLDS BACK"]);
        for row in &rows {
            let timeout = row
                .described
                .as_ref()
                .map(|described| DurationText(Duration::from_millis(described.timeout_ms.into())));
            let cells = [
                row.id.clone().unwrap_or_else(|| "(hidden)".to_owned()),
                row.state(),
                or_dash(row.began_ms().map(age)),
                or_dash(timeout),
                row.partition_count().to_string(),
                or_dash(Some(row.holds_back()).filter(|places| !places.is_empty())),
            ];
            table.row(cells, object(row));
        }
        table.write(output)?;
        if rows.iter().any(TransactionRow::is_orphaned) {
            output.heading("\norphans do not time out; to abort them, run:")?;
            rows.iter().flat_map(TransactionRow::remedies).try_for_each(|it| output.heading(format_args!("  {it}")))?;
        }
        if !silent.is_empty() {
            note(format_args!("the partitions of these brokers are missing: {}", listed(silent)));
        }
        // The partitions have told what holds them back, which matters most while a coordinator is offline.
        error.map_or(Ok(()), |error| Err(error.into()))
    }
}

#[derive(Clone, Debug, Args)]
pub struct Describe {
    /// The transactional id.
    id: String,
    #[command(flatten)]
    connection: Connection,
}

impl Describe {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let (described, open) = Transactions::describe(&self.connection.admin().await?, &self.id).await?;
        let (mut text, table) = (heading(&described), partitions_table(&described, &open));
        if open.iter().any(|open| open.is_orphaned) {
            text += "\nthe id also has an orphan, whose outcome is unknown; to see it, run: tidelog transaction list";
        }
        let (id, producer_id) = (Some(self.id.clone()), described.producer_id);
        output.line(text, || object(&TransactionRow { id, producer_id, described: Some(described), open }))?;
        if table.is_empty() {
            return Ok(());
        }
        output.heading("")?;
        table.write(output)
    }
}

fn heading(described: &TransactionDescription) -> String {
    let TransactionDescription { id, state, producer_id, producer_epoch, coordinator, .. } = described;
    let reason = described.abort_reason.as_ref().map_or_default(|reason| format!(" ({reason})"));
    let when = match described.began_ms {
        Some(began_ms) => format!("began {} ago", age(began_ms)),
        None => format!("idle for {}", age(described.updated_ms)),
    };
    format!(
        "transaction {id}: {state}{reason}, {when}, timeout {}\nproducer {producer_id}, epoch {producer_epoch}, \
         coordinated by broker {coordinator}",
        DurationText(Duration::from_millis(described.timeout_ms.into()))
    )
}

fn partitions_table(described: &TransactionDescription, open: &[OpenTransaction]) -> Table<3> {
    let mut table = Table::new(&["TOPIC", "PARTITION", "FIRST OFFSET"]);
    for (topic, partitions) in &described.partitions {
        for partition in partitions {
            let open = open.iter().find(|open| open.topic == *topic && open.partition == *partition);
            let first_offset = open.and_then(|open| open.first_offset).map(Offset::get);
            let text =
                if topic == COORDINATOR_TOPIC { "(offsets of groups)".to_owned() } else { or_dash(first_offset) };
            let object =
                json!({ "type": "partition", "topic": topic, "partition": partition, "first_offset": first_offset });
            table.row([topic.clone(), partition.to_string(), text], object);
        }
    }
    table
}

fn object(row: &TransactionRow) -> Value {
    let described = row.described.as_ref();
    let open = |OpenTransaction { topic, partition, first_offset, .. }: &OpenTransaction| json!({ "topic": topic, "partition": partition, "first_offset": first_offset.map(Offset::get) });
    json!({
        "type": "transaction",
        "transactional_id": row.id,
        "state": row.state(),
        "producer_id": row.producer_id,
        "producer_epoch": described.map(|described| described.producer_epoch),
        "coordinator": described.map(|described| described.coordinator.get()),
        "timeout_ms": described.map(|described| described.timeout_ms),
        "began_ms": row.began_ms(),
        "updated_ms": described.map(|described| described.updated_ms),
        "abort_reason": described.and_then(|described| described.abort_reason.as_ref()),
        "partition_count": row.partition_count(),
        "open_in": row.open.iter().map(open).collect::<Vec<_>>(),
    })
}
