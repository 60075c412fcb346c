//! `tidelog transaction abort`, `delete` and `end`.

use clap::Args;
use serde_json::json;
use tidelog_client::{OpenTransaction, TransactionState};
use tidelog_command::error::CommandError;
use tidelog_command::losses::{Loss, Preview};
use tidelog_command::session::{Confirmation, Connection};
use tidelog_command::terminal::Output;
use tidelog_command::views::transactions::Transactions;

use crate::cluster::targets::named_partition;

#[derive(Clone, Debug, Args)]
pub struct Abort {
    /// The transactional id.
    id: String,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    connection: Connection,
}

impl Abort {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let id = &self.id;
        let admin = self.connection.admin().await?;
        let losses = async { Ok(Transactions::describe(&admin, id).await?.1.iter().map(aborted).collect()) };
        if self.preview.ends_with(losses, output).await? {
            return Ok(());
        }
        let is_aborted = admin.abort_transaction(id).await?;
        if !is_aborted && Transactions::describe(&admin, id).await?.1.iter().any(|open| open.is_orphaned) {
            return Err(CommandError::TransactionOrphaned { id: id.clone() });
        }
        let text = if is_aborted {
            format!("the transaction of {id} is aborted")
        } else {
            format!("{id} has no open transaction")
        };
        output.line(text, || json!({ "type": "aborted", "transactional_id": id, "aborted": is_aborted }))
    }
}

#[derive(Clone, Debug, Args)]
pub struct Delete {
    /// The transactional id.
    id: String,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: Connection,
}

impl Delete {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let (id, cluster) = (&self.id, self.connection.cluster()?);
        let admin = self.connection.admin().await?;
        // The client would repeat the call for some seconds, in the hope that the transaction ends.
        if admin.describe_transaction(id).await.is_ok_and(|described| described.state == TransactionState::Open) {
            return Err(CommandError::TransactionOpen { id: id.clone() });
        }
        let losses = async {
            let producer_id = admin.describe_transaction(id).await?.producer_id;
            let text = format!("producer {producer_id} loses the transactional id {id}, and is fenced");
            Ok(vec![Loss::new(text, json!({ "transactional_id": id, "producer_id": producer_id }))])
        };
        if self.preview.ends_with(losses, output).await? {
            return Ok(());
        }
        self.confirmation.ask(&cluster, format_args!("transactional id {id}"))?;
        admin.delete_transactional_id(id).await?;
        output.line(
            format_args!("transactional id {id} is deleted from the cluster at {cluster}"),
            || json!({ "type": "deleted", "transactional_id": id, "cluster": cluster.addresses }),
        )
    }
}

#[derive(Clone, Debug, Args)]
pub struct End {
    /// The partition, such as orders/0.
    #[arg(long, value_name = "TOPIC/N")]
    partition: String,
    /// The producer id of the orphan, as `tidelog transaction list` shows it.
    #[arg(long, value_name = "N")]
    producer: u64,
    /// Make its records in this partition visible.
    #[arg(long, required_unless_present = "abort", conflicts_with = "abort")]
    commit: bool,
    /// Hide its records in this partition for good.
    #[arg(long)]
    abort: bool,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    connection: Connection,
}

impl End {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let ((topic, partition), producer_id) = (named_partition(&self.partition)?, self.producer);
        let admin = self.connection.admin().await?;
        let losses = async {
            let rows = Transactions::list(&admin).await?.rows;
            let open =
                rows.iter().flat_map(|row| &row.open).filter(|it| it.topic == topic && it.partition == partition);
            Ok(open.filter(|it| self.abort && it.producer_id == producer_id).map(aborted).collect())
        };
        if self.preview.ends_with(losses, output).await? {
            return Ok(());
        }
        admin.end_orphaned_transaction(topic, partition, producer_id, self.commit).await?;
        let outcome = if self.commit { "committed" } else { "aborted" };
        output.line(
            format_args!("the transaction of producer {producer_id} is {outcome} in {topic}/{partition}"),
            || {
                json!({
                    "type": "ended",
                    "topic": topic,
                    "partition": partition,
                    "producer_id": producer_id,
                    "outcome": outcome,
                })
            },
        )
    }
}

/// Describes the abort of a transaction in one partition.
fn aborted(open: &OpenTransaction) -> Loss {
    let OpenTransaction { topic, partition, producer_id, first_offset, .. } = open;
    let what = first_offset
        .map_or_else(|| "offsets or accepts".to_owned(), |offset| format!("records from offset {offset} on"));
    Loss::new(
        format_args!("producer {producer_id} loses its uncommitted {what} in {topic}/{partition}"),
        json!({ "topic": topic, "partition": partition, "producer_id": producer_id, "records": null }),
    )
}
