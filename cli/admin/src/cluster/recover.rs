//! `tidelog cluster recover`: recovers after a majority of the replicas is permanently lost or damaged.

mod groups;
mod metadata_end;
mod plan;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt as _, stream};
use serde_json::json;
use tidelog_broker::offline::recover_metadata;
use tidelog_client::{Admin, BrokerId, Offset};
use tidelog_command::error::{ClusterError, CommandError};
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, POLL_INTERVAL};
use tidelog_command::terminal::{Output, note};
use tidelog_command::views::health::{Group, is_led, some_of};
use tidelog_proto::group::COORDINATOR_TOPIC;
use tokio::time::{Instant, sleep};

use self::groups::{Committed, Ends};
use self::plan::Plan;
use super::owner::give_files_back;
use super::targets::{describe, named_partition};

/// How long to wait for a recovered partition to start accepting records.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for a broker that is starting. Without a majority, it first waits 10 s for leaders.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of partitions that are recovered in parallel.
const AT_ONCE: usize = 16;

#[derive(Clone, Debug, Args)]
pub struct Recover {
    /// Partition to recover, as topic/number. It is recovered from the most complete of its surviving replicas.
    #[arg(value_name = "TOPIC/N", required_unless_present_any = ["data_dir", "all"], conflicts_with = "data_dir")]
    partition: Option<String>,
    /// Recover every partition without a leader, including the internal partitions that store consumer groups. Then
    /// move back every group that is beyond the end of a partition.
    #[arg(long, conflicts_with_all = ["partition", "data_dir"])]
    all: bool,
    /// Recover the cluster's metadata from a stopped broker's data directory. That broker becomes the only voter of the
    /// metadata Raft group. This group needs a leader before any partition can be recovered. It also repairs a single
    /// broker that does not start because its metadata or votes are damaged.
    #[arg(long, value_name = "DIR", value_parser = values::path())]
    data_dir: Option<PathBuf>,
    /// Confirm that you accept data loss: records stored only on the missing brokers are lost, even if they were
    /// acknowledged.
    #[arg(long, required_unless_present = "dry_run")]
    accept_loss: bool,
    /// Show how much each replica has, and which one would be chosen. With --data-dir, show where its metadata end.
    /// Recover nothing.
    #[arg(long)]
    dry_run: bool,
    /// Recover from the replica of this broker, even if another one may be more complete.
    #[arg(long, value_name = "N", conflicts_with_all = ["all", "data_dir"], value_parser = values::broker)]
    from_broker: Option<u32>,
    #[command(flatten)]
    connection: Connection,
}

impl Recover {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let mut output = Output::new(options.output);
        if let Some(dir) = self.data_dir.as_ref().filter(|_| self.dry_run) {
            let shown = metadata_end::show(dir, &mut output);
            give_files_back(dir).and(shown)?;
        } else if let Some(dir) = &self.data_dir {
            let recovered = recover_metadata(dir).await;
            give_files_back(dir)?;
            let broker = recovered.map_err(|error| CommandError::Broker(Box::new(error)))?;
            output.line(
                format_args!(
                    "broker {broker} is now the only voter of the metadata group; start it, then run tidelog cluster \
                     recover --all --accept-loss; never start the lost brokers with their old data"
                ),
                || json!({ "type": "metadata_recovered", "broker": broker.get() }),
            )?;
        } else if let Some(partition) = &self.partition {
            let (topic, number) = named_partition(partition)?;
            let admin = self.started().await?;
            let plan = Plan::new(&admin, topic, number, self.from_broker.map(BrokerId::new)).await?;
            self.show(&plan, &mut output)?;
            plan.source()?;
            if !self.dry_run {
                let committed =
                    if topic == COORDINATOR_TOPIC { Committed::default() } else { Committed::read(&admin).await };
                let (broker, end) = recover(&admin, &plan).await?;
                report(&mut output, topic, number, (broker, end))?;
                committed.rewind(&admin, &Ends::from([((topic.to_owned(), number), end)]), &mut output).await?;
            }
        } else {
            self.recover_all(&self.started().await?, &mut output).await?;
        }
        output.finish()?;
        Ok(Outcome::Done)
    }

    /// Shows the replicas of a partition: as the result of a dry run, or else as notes.
    fn show(&self, plan: &Plan, output: &mut Output) -> Result<(), CommandError> {
        for candidate in &plan.candidates {
            if self.dry_run {
                output.line(plan.text(candidate), || plan.object(candidate))?;
            } else {
                note(plan.text(candidate));
            }
        }
        output.flush()
    }

    /// Shows all leaderless partitions, then recovers them. A failure in one partition does not stop the others.
    async fn recover_all(&self, admin: &Admin, output: &mut Output) -> Result<(), CommandError> {
        let topics = admin.list_topics(true).await?;
        let partitions = topics.iter().flat_map(|topic| (0..topic.partition_count).map(move |number| (topic, number)));
        let planned = partitions.map(|(topic, number)| Plan::new(admin, topic.name.as_str(), number, None));
        let mut planned = stream::iter(planned).buffered(AT_ONCE);
        let mut plans = Vec::new();
        let mut failed = 0;
        while let Some(plan) = planned.next().await {
            match plan {
                Ok(plan) => {
                    self.show(&plan, output)?;
                    plans.push(plan);
                }
                Err(CommandError::NothingToRecover { .. }) => {}
                Err(error) => {
                    failed += 1;
                    note(error);
                }
            }
        }
        if plans.is_empty() && failed == 0 {
            output.heading("every partition has a leader: there is nothing to recover")?;
        }
        let mut tally = Tally { failed, ..Tally::default() };
        if self.dry_run {
            return tally.result();
        }
        // The offsets of groups can be read once their partitions are recovered.
        let (coordinators, others): (Vec<&Plan>, Vec<&Plan>) =
            plans.iter().partition(|plan| plan.topic == COORDINATOR_TOPIC);
        tally.recover(admin, &coordinators, output).await?;
        let committed = Committed::read(admin).await;
        let offline = others.iter().map(|plan| (plan.topic.as_str(), plan.number)).collect();
        let mut ends = committed.ends(admin, &offline).await;
        tally.recover(admin, &others, output).await?;
        ends.extend(tally.ends.clone());
        committed.rewind(admin, &ends, output).await?;
        tally.result()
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
                note(format_args!("waiting up to {seconds} s for a broker that is starting: {error}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The outcomes of the recoveries of several partitions.
#[derive(Default)]
struct Tally {
    ends: Ends,
    failed: u64,
    without_replica: BTreeSet<Group>,
}

impl Tally {
    /// Recovers partitions, and reports each outcome.
    async fn recover(&mut self, admin: &Admin, plans: &[&Plan], output: &mut Output) -> Result<(), CommandError> {
        let recoveries = plans.iter().map(async |plan| (plan, recover(admin, plan).await));
        let mut recoveries = stream::iter(recoveries).buffer_unordered(AT_ONCE);
        while let Some((plan, outcome)) = recoveries.next().await {
            match outcome {
                Ok((broker, end)) => {
                    self.ends.insert((plan.topic.clone(), plan.number), end);
                    report(output, &plan.topic, plan.number, (broker, end))?;
                }
                Err(CommandError::NoReplicaAnswers { .. }) => {
                    self.without_replica.insert(Group::Partition(plan.topic.clone(), plan.number));
                }
                Err(error) => {
                    self.failed += 1;
                    note(error);
                }
            }
        }
        Ok(())
    }

    fn result(&self) -> Result<(), CommandError> {
        let recovered = self.ends.len() as u64;
        match self.without_replica.len() as u64 {
            lost if self.failed > 0 => {
                Err(ClusterError::PartlyRecovered { recovered, failed: self.failed + lost }.into())
            }
            0 => Ok(()),
            _ => Err(ClusterError::NoReplicaLeft { partitions: some_of(&self.without_replica) }.into()),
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

async fn recover(admin: &Admin, plan: &Plan) -> Result<(BrokerId, Offset), CommandError> {
    let topic = &plan.topic;
    let number = plan.number;
    let broker = plan.source()?;
    // The missing brokers may have returned since the plan was made.
    if let Some(leader) = describe(admin, topic, number).await?.leader
        && is_led(admin, topic, number).await
    {
        return Err(CommandError::NothingToRecover { partition: plan.partition(), leader });
    }
    let end = admin.recover_partition(topic, number, broker).await?;
    let started = Instant::now();
    while !is_led(admin, topic, number).await {
        let waited = started.elapsed();
        if waited >= RECOVERY_TIMEOUT {
            return Err(ClusterError::NotRecovered { partition: plan.partition(), broker, waited }.into());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok((broker, end))
}
