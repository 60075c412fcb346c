//! `tidelog cluster transfer-leader` and `rebalance`: changes of partition leaders.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use clap::Args;
use serde_json::json;
use tidelog_client::{Admin, BrokerId};
use tidelog_command::blocked_moves::{answers, partitions, unless_blocked};
use tidelog_command::error::{ClusterError, CommandError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, POLL_INTERVAL};
use tidelog_command::terminal::{Counted, Output, Progress};
use tidelog_command::views::health::is_deleted;
use tokio::time::{Instant, sleep};

use super::targets::{check_members, describe, named_partition};

#[derive(Clone, Debug, Args)]
pub struct TransferLeader {
    /// Partition, as topic/number.
    #[arg(value_name = "TOPIC/N")]
    partition: String,
    /// Broker that becomes the leader [default: the broker with the most complete replica].
    #[arg(value_name = "N")]
    to: Option<u32>,
    #[command(flatten)]
    connection: Connection,
}

impl TransferLeader {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let (topic, partition) = named_partition(&self.partition)?;
        let admin = self.connection.admin().await?;
        check_members(&admin, self.to.as_slice()).await?;
        describe(&admin, topic, partition).await?;
        let started = Instant::now();
        let leader = admin.transfer_leadership(topic, partition, self.to.map(BrokerId::new)).await?;
        if let Some(to) = self.to.filter(|to| *to != leader.get()) {
            return Err(ClusterError::OtherLeader { wanted: BrokerId::new(to), leader }.into());
        }
        let ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        options.print_line(
            format_args!("broker {leader} leads {topic}/{partition} after {ms} ms"),
            || json!({ "type": "leader", "topic": topic, "partition": partition, "broker": leader.get(), "ms": ms }),
        )
    }
}

/// What a rebalance does about a preferred leader that is offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Offline {
    /// Reports its partitions, and ends with exit code 10.
    Report,
    /// Leaves its partitions to their present leaders. A broker is often added in place of a lost one.
    Skip,
}

/// Balances the replicas across brokers, then transfers leadership of each partition to its preferred replica, one by
/// one.
pub(super) async fn rebalance(admin: &Admin, options: Options, offline: Offline) -> Result<Outcome, CommandError> {
    let spread = u64::from(admin.spread_replicas().await?);
    wait_for_moves(admin, options).await?;
    let mut output = Output::new(options.output);
    let (mut moved, mut kept) = (0_u64, 0_u64);
    let mut is_skipped = BTreeMap::new();
    for (name, partition) in partitions(admin).await? {
        let (number, leader) = (partition.partition.get(), partition.leader);
        let preferred = partition.replicas.first().copied();
        let Some(preferred) = preferred.filter(|preferred| leader.is_some_and(|leader| leader != *preferred)) else {
            continue;
        };
        let is_skipped = match is_skipped.entry(preferred) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => *new.insert(offline == Offline::Skip && !answers(admin, preferred).await),
        };
        if is_skipped {
            continue;
        }
        match admin.transfer_leadership(&name, number, Some(preferred)).await {
            Ok(_) => moved += 1,
            Err(error) if is_deleted(&error) => {}
            // The transfer fails if the preferred replica is down or not in sync. The current leader then stays.
            Err(error) => {
                kept += 1;
                let text = error.to_string();
                output.line(
                    format_args!("{name}/{number} keeps its leader: {text}"),
                    || json!({ "type": "kept", "topic": name, "partition": number, "reason": text }),
                )?;
            }
        }
    }
    output.line(
        format_args!(
            "{} and {} moved",
            Counted(spread, "partition", "partitions"),
            Counted(moved, "leadership", "leaderships")
        ),
        || json!({ "type": "rebalanced", "partitions": spread, "leaderships": moved, "kept": kept }),
    )?;
    output.finish()?;
    Ok(if kept == 0 { Outcome::Done } else { Outcome::NotHealthy })
}

/// Waits until no partition is moving.
async fn wait_for_moves(admin: &Admin, options: Options) -> Result<(), CommandError> {
    let progress = Progress::partitions(options.quiet);
    let moved = async {
        loop {
            let moving = partitions(admin).await?.iter().filter(|(_, partition)| partition.is_moving).count() as u64;
            if moving == 0 {
                return Ok(());
            }
            progress.left(moving);
            sleep(POLL_INTERVAL).await;
        }
    };
    unless_blocked(admin, |_, _| true, moved).await
}
