//! `tidelog tier verify`.

use clap::Args;
use futures_util::{StreamExt as _, stream};
use serde_json::json;
use tidelog_client::{Admin, TierVerification};
use tidelog_command::error::{CommandError, UsageError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{ByteCount, Counted, Output, Progress, note};

/// How many partitions are verified at a time.
const AT_ONCE: usize = 4;

#[derive(Clone, Debug, Args)]
pub struct Verify {
    /// The topic. Default: all tiered topics, and the saved state of the cluster.
    topic: Option<String>,
    /// Skip what comes before this partition. An interrupted run names it.
    #[arg(long, value_name = "TOPIC/PARTITION", value_parser = place)]
    resume_at: Option<(String, u32)>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Default)]
struct Totals {
    object_count: u64,
    bytes: u64,
    fault_count: u64,
}

impl Verify {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let admin = self.connection.admin().await?;
        let mut output = Output::new(options.output);
        let mut totals = Totals::default();
        if self.topic.is_none() && self.resume_at.is_none() {
            totals.add(None, &admin.verify_saved_state().await?, &mut output)?;
        }
        let progress = Progress::bytes(options.quiet);
        let partitions = self.partitions(&admin).await?;
        let verify = async |(topic, partition): &(String, u32)| {
            admin.verify_objects(topic, *partition, |bytes| progress.advance(bytes)).await
        };
        let mut results = stream::iter(&partitions).map(verify).buffered(AT_ONCE).zip(stream::iter(&partitions));
        while let Some((verified, (topic, partition))) = results.next().await {
            let stopped =
                format!("stopped at {topic}/{partition}; to continue there, add --resume-at {topic}/{partition}");
            let verified = verified.inspect_err(|_| progress.aside(|| note(stopped)))?;
            progress.aside(|| totals.add(Some((topic.as_str(), *partition)), &verified, &mut output))?;
        }
        progress.finish();
        let Totals { object_count, bytes, fault_count } = totals;
        let intact = Counted(object_count, "object", "objects");
        output.line(
            format!("{intact} intact ({}), {fault_count} missing or damaged", ByteCount(bytes)),
            || json!({ "type": "verified", "object_count": object_count, "bytes": bytes, "fault_count": fault_count }),
        )?;
        output.finish()?;
        Ok(if fault_count == 0 { Outcome::Done } else { Outcome::Damaged })
    }

    /// Lists the partitions to verify, ordered by topic and number.
    async fn partitions(&self, admin: &Admin) -> Result<Vec<(String, u32)>, CommandError> {
        // Unlike a description, the list needs no leaders.
        let listed = admin.list_topics(false).await?;
        let mut partitions = Vec::new();
        for topic in self.topics(admin).await? {
            let partition_count = match listed.iter().find(|it| it.name.as_str() == topic) {
                Some(known) => known.partition_count,
                None => admin.describe_topic(&topic).await?.partitions.len().try_into().unwrap_or(u32::MAX),
            };
            partitions.extend((0..partition_count).map(|partition| (topic.clone(), partition)));
        }
        partitions.sort();
        let Some(first) = &self.resume_at else { return Ok(partitions) };
        // A mistyped name would skip partitions without a word.
        let unknown = || UsageError::UnknownResumePoint { topic: first.0.clone(), partition: first.1 };
        let skipped = partitions.binary_search(first).map_err(|_| unknown())?;
        Ok(partitions.split_off(skipped))
    }

    async fn topics(&self, admin: &Admin) -> Result<Vec<String>, CommandError> {
        if let Some(topic) = &self.topic {
            return Ok(vec![topic.clone()]);
        }
        let saved = admin.list_saved_topics(&admin.describe_cluster().await?.cluster_id).await?;
        Ok(saved.into_iter().filter(|topic| topic.is_tiered && !topic.is_deleted).map(|topic| topic.name).collect())
    }
}

impl Totals {
    /// Counts the objects of a partition, or of the cluster's state, and prints their faults.
    fn add(
        &mut self,
        partition: Option<(&str, u32)>,
        verified: &TierVerification,
        output: &mut Output,
    ) -> Result<(), CommandError> {
        self.object_count += verified.object_count;
        self.bytes += verified.bytes;
        for fault in &verified.faults {
            self.fault_count += 1;
            let offsets = fault.offsets.as_ref();
            let place = match (partition, offsets) {
                (Some((topic, number)), Some(offsets)) => {
                    format!("{topic}/{number}, from offset {} to before {}", offsets.start, offsets.end)
                }
                (Some((topic, number)), None) => format!("{topic}/{number}"),
                (None, _) => "state of the cluster".to_owned(),
            };
            output.line(format!("{place}: {}", fault.message), || {
                json!({
                    "type": "fault",
                    "topic": partition.map(|(topic, _)| topic),
                    "partition": partition.map(|(_, number)| number),
                    "start_offset": offsets.map(|offsets| offsets.start.get()),
                    "end_offset": offsets.map(|offsets| offsets.end.get()),
                    "message": fault.message,
                })
            })?;
        }
        Ok(())
    }
}

fn place(text: &str) -> Result<(String, u32), &'static str> {
    let parsed = text.rsplit_once('/').and_then(|(topic, number)| Some((topic.to_owned(), number.parse().ok()?)));
    parsed.ok_or("expected a topic and a partition, such as orders/3")
}
