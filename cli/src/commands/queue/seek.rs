//! `tidelog queue seek`.

use clap::Args;
use serde_json::json;
use tidelog_client::{Admin, Offset, Queue, QueuePartition};

use super::summary::unsettled;
use crate::commands::group::seek::{Offsets, places};
use crate::error::{CommandError, QueueCommandError};
use crate::ranges::offsets::Place;
use crate::ranges::read_range::{PartitionSpan, chosen, numbers};
use crate::session::Connection;
use crate::terminal::{Confirmation, Output, Table};

#[derive(Clone, Debug, Args)]
pub(crate) struct Seek {
    /// Name of the queue.
    queue: String,
    /// New position: `start`, `end`, an offset N, +N, -N or @TIME. +N and -N are relative to the first record that the
    /// queue has not finished processing. An offset outside the log is replaced by the nearest valid one.
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true)]
    to: Place,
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

/// The effect of a seek in one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Move {
    pub(crate) partition: u32,
    /// The queue's position before the seek: the offset of its first unsettled record.
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) unsettled_before: u64,
    /// The size of the backlog after the seek. It is computed from offsets, so it includes records that the queue's
    /// filter will skip.
    pub(crate) unsettled_after: u64,
}

impl Seek {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let client = self.connection.connect().await?;
        let (admin, queue) = (client.admin(), client.queue(&self.queue).open().await?);
        let partitions = chosen(&admin.describe_topic(queue.topic()).await?, &numbers(&self.partitions))?;
        if !self.dry_run {
            let cluster = self.connection.cluster()?;
            self.confirmation.ask(&cluster, format_args!("the delivery state of queue {}", self.queue))?;
        }
        let mut table = Table::new(&["PARTITION", "FROM", "TO", "UNSETTLED BEFORE", "UNSETTLED AFTER"]);
        for planned in plan(&admin, &queue, self.to, |partition| partitions.contains(&partition)).await? {
            let Move { partition, from, to, unsettled_before, unsettled_after } = planned;
            if !self.dry_run
                && let Err(error) = queue.seek_partition(partition, to).await
            {
                // Before failing, show the user which partitions have already been moved.
                table.write(output)?;
                return Err(error.into());
            }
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
        if self.dry_run { output.heading("nothing was set: this was a dry run") } else { Ok(()) }
    }
}

/// Computes the effect that a seek to `to` would have on the chosen partitions. Fails if one of them has no leader.
pub(crate) async fn plan(
    admin: &Admin,
    queue: &Queue,
    to: Place,
    is_chosen: impl Fn(u32) -> bool,
) -> Result<Vec<Move>, CommandError> {
    let described = queue.describe().await?;
    if let Some(partition) = queue.missing_partitions(&described)?.into_iter().find(|partition| is_chosen(*partition)) {
        return Err(QueueCommandError::NoLeader { partition }.into());
    }
    let partitions: Vec<_> = described.partitions.into_iter().filter(|it| is_chosen(it.partition)).collect();
    let key = |partition: &QueuePartition| (queue.topic().to_owned(), partition.partition);
    let before: Offsets = partitions.iter().map(|it| (key(it), Offset::new(it.first_unsettled_offset))).collect();
    let targets = places(admin, &before, &[], to).await?;
    let planned = |partition: &QueuePartition| {
        let to = targets.get(&key(partition))?.get();
        Some(Move {
            partition: partition.partition,
            from: partition.first_unsettled_offset,
            to,
            unsettled_before: unsettled(partition),
            unsettled_after: partition.end_offset.saturating_sub(to),
        })
    };
    Ok(partitions.iter().filter_map(planned).collect())
}
