//! `tidelog mirror promote`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidelog_client::{Admin, Client, MirrorDescription, MirrorState, MirroredPartition, Promotion, PromotionStep};
use tidelog_command::error::{CommandError, MirrorError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, Output, Table, note, or_dash, printable, rounded_duration};
use tidelog_command::views::mirrors::{Summary, by_topic, is_surveyed};
use tidelog_command::views::values;
use tokio::time::{Instant, sleep};

use super::show::partition_object;
use crate::differences::{self, Accepted};

const POLL: Duration = Duration::from_millis(400);

/// How long the brokers usually need to read the source again. Until then, they may report a loss whose cause is gone.
const REFRESH_TIME: Duration = Duration::from_secs(3);

/// How often the command says what it waits for. An ordinary promotion ends before the first time.
const NOTE_INTERVAL: Duration = Duration::from_secs(15);

const BINDINGS: &str = "\
AMQP's exchanges now hold their messages until the promoted queues have their bindings. With the source's definitions:
  tidelog amqp import FILE --restored
Or else, once your programs have declared all their bindings:
  tidelog amqp export | tidelog amqp import - --restored";

#[derive(Clone, Debug, Args)]
pub struct Promote {
    /// Name of the mirror.
    name: String,
    /// Topics to promote, with the dead-letter topics of their queues [default: the whole mirror].
    topics: Vec<String>,
    /// Do not wait for the source. Records that are not copied yet are missing, and groups may repeat records.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    accepted: Accepted,
    /// How long the source must have got no record.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = values::seconds, conflicts_with = "force")]
    idle: Duration,
    /// How long to wait at most.
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = values::seconds)]
    timeout: Duration,
    #[command(flatten)]
    connection: Connection,
}

impl Promote {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let client = self.connection.connect().await?;
        let admin = client.admin();
        // An ordinary promotion waits until no problem is left. The promotion reports any error of this call too.
        let described = if self.force { admin.describe_mirror(&self.name).await.ok() } else { None };
        let mut output = Output::new(options.output);
        let PromotionStep { partitions, omissions, has_bindings, .. } = self.promote(&admin, &mut output).await?;
        let before = described.as_ref().and_then(|described| note_age(described, &partitions));
        for problem in described.iter().flat_map(unsolved) {
            note(format_args!("unsolved at the promotion: {}", printable(&problem)));
        }
        for omission in &omissions {
            let text = format!("warning: {}", printable(omission));
            output.line(text, || json!({ "type": "warning", "message": omission }))?;
        }
        if !has_bindings && has_amqp_queues(&client, &partitions).await {
            note(format_args!("{BINDINGS}"));
        }
        let mut table = Table::new(&["TOPIC", "PARTITION", "END", "LAST KNOWN LAG"]);
        for it in &partitions {
            table.row(
                [it.topic.clone(), it.partition.to_string(), or_dash(it.end_offset), or_dash(it.lag())],
                partition_object(it),
            );
        }
        let count = by_topic(&partitions).count() as u64;
        table.write(&mut output)?;
        output.line(format_args!("{} promoted", Counted(count, "topic was", "topics were")), || {
            json!({
                "type": "promoted",
                "mirror": self.name,
                "topic_count": count,
                "state_before": before.map(|summary| summary.state.to_string()),
                "behind_ms": before.and_then(|summary| summary.behind_ms),
            })
        })?;
        output.finish().map(|()| Outcome::Done)
    }

    /// Writes the differences with which the promotion begins, or at which it stops.
    async fn promote(&self, admin: &Admin, output: &mut Output) -> Result<PromotionStep, CommandError> {
        let promotion = self.topics.iter().fold(Promotion::new(&self.name), Promotion::topic);
        let promotion = promotion.force(self.force).idle_for(self.idle).stop_at_losses(&self.accepted.kinds);
        let began = Instant::now();
        let mut noted_at = began;
        let mut is_reported = false;
        loop {
            let step = admin.promote_mirror(&promotion).await?;
            let is_current = !step.has_begun && began.elapsed() >= REFRESH_TIME.min(self.timeout);
            let unaccepted = self.accepted.missing(&step.differences).filter(|_| is_current);
            if !is_reported && (step.has_begun || unaccepted.is_some()) {
                differences::write(&step.differences, output)?;
                output.flush()?;
                is_reported = true;
            }
            if let Some(kinds) = unaccepted {
                return Err(MirrorError::Unaccepted { kinds }.into());
            }
            if step.waiting_for.is_empty() {
                return Ok(step);
            }
            let reasons = printable(&step.waiting_for[..step.waiting_for.len().min(3)].join("; "));
            if began.elapsed() > self.timeout {
                let error = if step.has_begun {
                    MirrorError::Unfinished { reasons }
                } else {
                    MirrorError::NotPromoted { reasons }
                };
                return Err(error.into());
            }
            if noted_at.elapsed() > NOTE_INTERVAL {
                note(format_args!("waiting: {reasons}"));
                noted_at = Instant::now();
            }
            sleep(POLL).await;
        }
    }
}

/// Says how old the copy of the `promoted` partitions was before a forced promotion. Their lags are no newer.
fn note_age(described: &MirrorDescription, promoted: &[MirroredPartition]) -> Option<Summary> {
    let topics: BTreeSet<_> = promoted.iter().map(|partition| &partition.topic).collect();
    let before: Vec<_> = described.partitions.iter().filter(|it| topics.contains(&it.topic)).cloned().collect();
    let summary = Some(Summary::of(&before)).filter(|it| !before.is_empty() && it.state >= MirrorState::CaughtUp)?;
    let age = match summary.behind_ms {
        Some(behind_ms) => format!("was last level with the source {} before", rounded_duration(behind_ms)),
        None => "had an unknown age".to_owned(),
    };
    note(format_args!("the copy was {}, and {age}; later records of the source may be missing", summary.state));
    if !is_surveyed(described) {
        note("the brokers had not read all configs and groups of the source, so more may differ");
    }
    Some(summary)
}

/// Checks whether promoted topics have a queue of AMQP. Those that it has created hold their messages for ten years.
async fn has_amqp_queues(client: &Client, partitions: &[MirroredPartition]) -> bool {
    let topics: BTreeSet<_> = partitions.iter().map(|partition| &partition.topic).collect();
    // The promotion has succeeded, and an alert says the same.
    let queues = client.queues().await.unwrap_or_default();
    let mut promoted = queues.iter().filter(|queue| topics.contains(&queue.topic));
    promoted.any(|queue| {
        let has = |key: &str, expected: &str| queue.configs.get(key).is_some_and(|(value, _)| value == expected);
        has("amqp_bound", "true") || has("on_disk_low", "hold") && has("retention_hold_ms", "315360000000")
    })
}

/// Lists the problems of a mirror, and of its stopped partitions.
fn unsolved(mirror: &MirrorDescription) -> impl Iterator<Item = String> {
    let stopped = mirror.partitions.iter().filter(|partition| partition.state == MirrorState::Stopped);
    let stops = stopped.filter_map(|it| Some(format!("{}/{}: {}", it.topic, it.partition, it.problem.as_ref()?)));
    mirror.problems.iter().cloned().chain(stops)
}
