//! `tidelog cluster reassign`, `add`, `remove` and `replace`: changes of replica assignments.

use std::collections::BTreeSet;

use clap::Args;
use futures_util::future::join_all;
use serde_json::json;
use tidelog_client::{Admin, BrokerId, BrokerRemoval, PartitionDescription};
use tidelog_command::blocked_moves::{SUPERSEDED_AFTER, answers, partitions, unless_blocked};
use tidelog_command::error::{ClusterError, CommandError};
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, POLL_INTERVAL};
use tidelog_command::terminal::{Progress, listed, note};
use tidelog_command::views::health::{Group, is_led, some_of};
use tokio::time::{Instant, sleep};

use super::kept_defaults::DifferingDefaults;
use super::leaders::{Offline, rebalance};
use super::targets::{check_members, describe, named_partition};

#[derive(Clone, Debug, Args)]
pub struct Reassign {
    /// Partition, as topic/number.
    #[arg(value_name = "TOPIC/N")]
    partition: String,
    /// IDs of the brokers that should hold the replicas. The first one is the preferred leader.
    #[arg(value_name = "N,...", value_delimiter = ',', required = true, value_parser = values::broker)]
    brokers: Vec<u32>,
    #[command(flatten)]
    connection: Connection,
}

/// The arguments of a subcommand that acts on one broker.
#[derive(Clone, Debug, Args)]
pub struct Broker {
    /// ID of the broker.
    #[arg(value_name = "N")]
    broker: u32,
    #[command(flatten)]
    connection: Connection,
}

impl Reassign {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let (topic, number) = named_partition(&self.partition)?;
        let admin = self.connection.admin().await?;
        let brokers: Vec<BrokerId> = self.brokers.iter().copied().map(BrokerId::new).collect();
        let now = describe(&admin, topic, number).await?;
        check_members(&admin, &self.brokers).await?;
        for newcomer in brokers.iter().filter(|broker| !now.replicas.contains(broker)) {
            // Check that each new broker answers: a move to a broker that is down would wait forever.
            admin.describe_broker(*newcomer).await?;
        }
        let started = Instant::now();
        admin.assign_replicas(topic, number, &brokers).await?;
        let moved = async {
            let mut superseded_since = None;
            loop {
                let described = admin.describe_topic(topic).await?;
                let partition = described.partitions.into_iter().find(|partition| partition.partition.get() == number);
                // The topic was deleted meanwhile.
                let Some(partition) = partition else { return Ok(()) };
                if partition.is_moving {
                    superseded_since = None;
                } else if partition.replicas == brokers {
                    return Ok(());
                } else if superseded_since.get_or_insert_with(Instant::now).elapsed() > SUPERSEDED_AFTER {
                    let brokers = partition.replicas;
                    let partition = self.partition.clone();
                    return Err(ClusterError::Superseded { partition, brokers }.into());
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        unless_blocked(&admin, |name, partition| name == topic && partition == number, moved).await?;
        let seconds = started.elapsed().as_secs_f64();
        let text = listed(&self.brokers);
        options.print_line(format_args!("{topic}/{number} was moved to brokers {text} in {seconds:.1} s"), || {
            json!({ "type": "moved", "topic": topic, "partition": number, "brokers": self.brokers, "seconds": seconds })
        })
    }
}

impl Broker {
    /// Moves a share of the replicas to a new broker.
    pub(super) async fn add(&self, options: Options) -> Result<Outcome, CommandError> {
        let admin = self.connection.admin().await?;
        check_members(&admin, &[self.broker]).await?;
        rebalance(&admin, options, Offline::Skip).await
    }

    /// Removes a broker from the cluster. After an interrupt, the brokers complete the moves in progress, and another
    /// call resumes the removal.
    pub(super) async fn remove(&self, options: Options) -> Result<Outcome, CommandError> {
        let (admin, broker) = (self.connection.admin().await?, self.broker);
        let defaults = DifferingDefaults::of(&admin, BrokerId::new(broker)).await;
        let progress = Progress::partitions(options.quiet);
        let removed = async {
            while let BrokerRemoval::Moving { partitions_left } = admin.remove_broker(BrokerId::new(broker)).await? {
                progress.left(partitions_left.into());
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        unless_blocked(&admin, |_, _| true, removed).await?;
        drop(progress);
        defaults.note_kept(&admin).await;
        options.print_line(
            format_args!("broker {broker} was removed from the cluster; stop it, and delete its data directory"),
            || json!({ "type": "removed", "broker": broker }),
        )
    }

    pub(super) async fn replace(&self, options: Options) -> Result<Outcome, CommandError> {
        let (admin, broker) = (self.connection.admin().await?, self.broker);
        let id = BrokerId::new(broker);
        let can_cancel = admin.describe_cluster().await?.cluster_version >= 3;
        let all = partitions(&admin).await;
        let defaults = DifferingDefaults::of(&admin, id).await;
        admin.replace_broker(id).await?;
        defaults.note_kept(&admin).await;
        // The caller may lack the permission to describe topics, which only the note needs.
        let all = all.unwrap_or_else(|error| {
            note(format_args!("cannot check whether broker {broker} has the only replica of a partition: {error}"));
            Vec::new()
        });
        note_unrecovered(&admin, id, &all).await;
        let alone = all.into_iter().filter(|(_, partition)| partition.replicas == [id]);
        let alone: BTreeSet<_> = alone.map(|(topic, it)| Group::Partition(topic, it.partition.get())).collect();
        if !alone.is_empty() {
            note(format_args!(
                "broker {broker} has the only replica of {}; with an empty directory, these partitions lose their \
                 records and start again at offset 0, or at their uploaded end if they are tiered, so reset their \
                 groups with tidelog group seek",
                some_of(&alone)
            ));
        }
        if answers(&admin, id).await {
            let restart = if can_cancel { "cancels the replacement" } else { "fails from now on" };
            note(format_args!("broker {broker} is running; a restart with its present data directory {restart}"));
        }
        options.print_line(
            format_args!("broker {broker} may start with an empty data directory"),
            || json!({ "type": "replaced", "broker": broker }),
        )
    }
}

/// Warns of the partitions that a replaced broker cannot copy, because they have no leader.
async fn note_unrecovered(admin: &Admin, broker: BrokerId, all: &[(String, PartitionDescription)]) {
    let shared =
        all.iter().filter(|(_, partition)| partition.replicas.len() > 1 && partition.replicas.contains(&broker));
    let unled = join_all(shared.map(async |(topic, partition)| {
        let number = partition.partition.get();
        (!is_led(admin, topic, number).await).then(|| Group::Partition(topic.clone(), number))
    }));
    let unled: BTreeSet<Group> = unled.await.into_iter().flatten().collect();
    if !unled.is_empty() {
        note(format_args!(
            "broker {broker} cannot copy {} without a leader; if most replicas are lost permanently, run tidelog \
             cluster recover --all --accept-loss before you start it",
            some_of(&unled)
        ));
    }
}
