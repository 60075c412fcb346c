//! `tidelog cluster recover`: recovers after a majority of the replicas is permanently lost.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use serde_json::json;
use tidelog_client::{Admin, BrokerId, Offset};
use tidelog_console::views::health::is_led;
use tidelog_server::recover_metadata;
use tokio::time::{Instant, sleep, timeout};

use super::targets::{describe, named_partition};
use crate::error::{ClusterError, CommandError};
use crate::flags::values;
use crate::options::{Options, Outcome};
use crate::session::{ANSWER_TIMEOUT, Connection, POLL_INTERVAL};
use crate::terminal::{Output, note};

/// How long to wait for a recovered partition to start accepting records.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for a broker that is starting. Without a majority, it first waits 10 s for leaders.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of partitions that are recovered in parallel.
const AT_ONCE: usize = 16;

#[derive(Clone, Debug, Args)]
pub(crate) struct Recover {
    /// Partition to recover, as topic/number. It is recovered from the most complete of its surviving replicas.
    #[arg(value_name = "TOPIC/N", required_unless_present_any = ["data_dir", "all"], conflicts_with = "data_dir")]
    partition: Option<String>,
    /// Recover every partition without a leader, including the internal partitions that store consumer groups.
    #[arg(long, conflicts_with_all = ["partition", "data_dir"])]
    all: bool,
    /// Recover the cluster's metadata from a stopped broker's data directory. That broker becomes the only voter of the
    /// metadata Raft group. This group needs a leader before any partition can be recovered.
    #[arg(long, value_name = "DIR", value_parser = values::path())]
    data_dir: Option<PathBuf>,
    /// Confirm that you accept data loss: records stored only on the missing brokers are lost, even if they were
    /// acknowledged.
    #[arg(long, required = true)]
    accept_loss: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Recover {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let mut output = Output::new(options.output);
        if let Some(dir) = &self.data_dir {
            let broker = recover_metadata(dir).await.map_err(|error| CommandError::Broker(Box::new(error)))?;
            output.line(
                format_args!(
                    "broker {broker} is now the only voter of the metadata group; start it, then run tidelog cluster \
                     recover --all --accept-loss; never start the lost brokers with their old data"
                ),
                || json!({ "type": "metadata_recovered", "broker": broker.get() }),
            )?;
        } else if let Some(partition) = &self.partition {
            let (topic, number) = named_partition(partition)?;
            let recovered = recover(&self.started().await?, topic, number).await?;
            report(&mut output, topic, number, recovered)?;
        } else {
            recover_all(&self.started().await?, &mut output).await?;
        }
        output.finish()?;
        Ok(Outcome::Done)
    }

    /// Connects, and waits until a broker answers requests. The previous step of a recovery has just started it.
    async fn started(&self) -> Result<Admin, CommandError> {
        let (deadline, mut has_noted) = (Instant::now() + START_TIMEOUT, false);
        loop {
            let error = match self.connection.admin().await {
                Ok(admin) => match admin.list_topics(true).await {
                    Err(error) if error.is_retriable() => error.into(),
                    _ => return Ok(admin),
                },
                Err(CommandError::Connect { addresses, error }) if error.is_retriable() => {
                    CommandError::Connect { addresses, error }
                }
                Err(error) => return Err(error),
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            if !std::mem::replace(&mut has_noted, true) {
                let seconds = START_TIMEOUT.as_secs();
                note(format_args!("no broker answers yet; waiting up to {seconds} s for one that is starting"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn report(
    output: &mut Output,
    topic: &str,
    number: u32,
    (broker, end): (BrokerId, Offset),
) -> Result<(), CommandError> {
    output.line(
        format_args!("{topic}/{number} continues with the replica of broker {broker}, up to offset {end}"),
        || {
            json!({
                "type": "recovered",
                "topic": topic,
                "partition": number,
                "broker": broker.get(),
                "log_end_offset": end.get(),
            })
        },
    )
}

/// Recovers every leaderless partition. A failure in one partition does not stop the others.
async fn recover_all(admin: &Admin, output: &mut Output) -> Result<(), CommandError> {
    let topics = admin.list_topics(true).await?;
    let partitions =
        topics.iter().flat_map(|topic| (0..topic.partition_count).map(|number| (topic.name.as_str(), number)));
    let recoveries = partitions.map(async |(topic, number)| (topic, number, recover(admin, topic, number).await));
    let mut recoveries = stream::iter(recoveries).buffer_unordered(AT_ONCE);
    let (mut recovered, mut failed) = (0, 0);
    while let Some((topic, number, outcome)) = recoveries.next().await {
        match outcome {
            Ok(done) => {
                recovered += 1;
                report(output, topic, number, done)?;
            }
            Err(CommandError::NothingToRecover { .. }) => {}
            Err(error) => {
                failed += 1;
                note(error);
            }
        }
    }
    match (recovered, failed) {
        (0, 0) => output.heading("every partition has a leader: there is nothing to recover"),
        (_, 0) => Ok(()),
        (recovered, failed) => Err(ClusterError::PartlyRecovered { recovered, failed }.into()),
    }
}

async fn recover(admin: &Admin, topic: &str, number: u32) -> Result<(BrokerId, Offset), CommandError> {
    let partition = || format!("{topic}/{number}");
    let held = describe(admin, topic, number).await?;
    // The reported leader is only the last known one and may be gone, so check that it accepts records.
    if let Some(leader) = held.leader
        && is_led(admin, topic, number).await
    {
        return Err(CommandError::NothingToRecover { partition: partition(), leader });
    }
    let ends = join_all(held.replicas.iter().map(async |broker| {
        let end = timeout(ANSWER_TIMEOUT, admin.log_end(topic, number, *broker)).await;
        Some((end.ok()?.ok()?, *broker))
    }));
    let best = ends.await.into_iter().flatten().max();
    let (_, broker) = best.ok_or_else(|| CommandError::NoReplicaAnswers { partition: partition() })?;
    let end = admin.recover_partition(topic, number, broker).await?;
    let started = Instant::now();
    while !is_led(admin, topic, number).await {
        let waited = started.elapsed();
        if waited >= RECOVERY_TIMEOUT {
            return Err(ClusterError::NotRecovered { partition: partition(), broker, waited }.into());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok((broker, end))
}
