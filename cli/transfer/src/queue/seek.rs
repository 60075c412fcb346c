//! `tidelog queue seek` and `purge`.

use clap::Args;
use serde_json::json;
use tidelog_client::Offset;
use tidelog_command::error::CommandError;
use tidelog_command::losses::{announce, readers};
use tidelog_command::ranges::{PartitionSpan, numbers};
use tidelog_command::session::{Confirmation, Connection};
use tidelog_command::terminal::{Counted, Output, Table, warn};
use tidelog_command::views::groups::{Offsets, lowered};
use tidelog_command::views::offsets::Place;
use tidelog_command::views::partitions::chosen;
use tidelog_command::views::queues::{Move, filter_of, plan};
use tidelog_proto::queue::DLQ_SUFFIX;

#[derive(Clone, Debug, Args)]
pub struct Seek {
    /// New position: `start`, `end`, an offset N, +N, -N or @TIME. +N and -N are relative to the first record that the
    /// queue has not finished processing. An offset outside the log is replaced by the nearest valid one.
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true)]
    to: Place,
    #[command(flatten)]
    moved: Moved,
}

/// The partitions of a queue that a command moves.
#[derive(Clone, Debug, Args)]
pub struct Moved {
    /// Name of the queue.
    queue: String,
    /// Partitions, such as 0,1 or 0-2 [default: all].
    #[arg(short, long, value_name = "N,...", value_delimiter = ',')]
    partitions: Vec<PartitionSpan>,
    /// Show the new positions, but do not set them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: Connection,
}

impl Seek {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        self.moved.seek(self.to, output).await.map(drop)
    }
}

impl Moved {
    pub(super) async fn purge(&self, output: &mut Output) -> Result<(), CommandError> {
        let (records, is_filtered) = self.seek(Place::End, output).await?;
        if self.dry_run {
            return Ok(());
        }
        let (queue, counted) = (&self.queue, Counted(records, "record", "records"));
        // The backlog includes unread records, which the filter may exclude.
        let bound = if is_filtered && records > 0 { "up to " } else { "" };
        let kept = if queue.ends_with(DLQ_SUFFIX) { "the topic is" } else { "the topic and the dead letters are" };
        output.line(
            format_args!("queue {queue}: {bound}{counted} purged; {kept} unchanged"),
            || json!({ "type": "purged", "queue": queue, "records": records }),
        )
    }

    /// Moves the partitions, and returns the backlog that they had, and whether the queue has a filter.
    async fn seek(&self, to: Place, output: &mut Output) -> Result<(u64, bool), CommandError> {
        let client = self.connection.connect().await?;
        let (admin, queue) = (client.admin(), client.queue(&self.queue).open().await?);
        let partitions = chosen(&admin.describe_topic(queue.topic()).await?, &numbers(&self.partitions))?;
        let moves = plan(&admin, &queue, to, |partition| partitions.contains(&partition)).await?;
        let offsets = |offset_of: fn(&Move) -> u64| -> Offsets {
            moves.iter().map(|it| ((queue.topic().to_owned(), it.partition), Offset::new(offset_of(it)))).collect()
        };
        lowered(to, &offsets(|it| it.from), &offsets(|it| it.to)).into_iter().for_each(warn);
        if !self.dry_run {
            let skipped = moves.iter().map(|it| it.to.saturating_sub(it.from).min(it.unsettled_before)).sum();
            announce(async { Ok(Vec::from_iter(readers::of_backlog(&self.queue, skipped))) }).await;
            let cluster = self.connection.cluster()?;
            self.confirmation.ask(&cluster, format_args!("the delivery state of queue {}", self.queue))?;
        }
        let mut table = Table::new(&["PARTITION", "FROM", "TO", "UNSETTLED BEFORE", "UNSETTLED AFTER"]);
        let mut backlog = 0;
        for planned in moves {
            let Move { partition, from, to, unsettled_before, unsettled_after } = planned;
            if !self.dry_run
                && let Err(error) = queue.seek_partition(partition, to).await
            {
                // Before failing, show the user which partitions have already been moved.
                table.write(output)?;
                return Err(error.into());
            }
            backlog += unsettled_before;
            let object = json!({
                "type": "partition",
                "queue": self.queue,
                "partition": partition,
                "from": from,
                "offset": to,
                "unsettled_before": unsettled_before,
                "unsettled_after": unsettled_after,
                "is_set": !self.dry_run,
            });
            table.row([partition.into(), from, to, unsettled_before, unsettled_after].map(|it| it.to_string()), object);
        }
        table.write(output)?;
        if self.dry_run {
            output.heading("nothing was set: this was a dry run")?;
        }
        Ok((backlog, filter_of(queue.listing()).is_some()))
    }
}
