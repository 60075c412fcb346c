//! `tidelog tier restore`.

use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::json;
use tidelog_client::{Admin, AdminError, CallError, RestoreReport, RestoredGroup, RestoredTopic, TierRestore};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, LocalTimestamp, Output, Progress, Table, listed, note, or_dash, printable};
use tokio::time::{Instant, sleep};

use super::list::partition_object;
use crate::differences;

/// How long partitions may take to start, beside their downloads.
const START_TIME_MAX: Duration = Duration::from_secs(60);

/// The bytes in a second below which a download counts as stuck.
const DOWNLOAD_RATE_BYTES_MIN: u64 = 256 * 1024;

#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// Name or ID of the only topic to restore, with its groups, queues and dead letters. Default: the whole cluster.
    topic: Option<String>,
    /// The cluster that has saved the data. Default: this one if it has deleted TOPIC, or else the only other one.
    #[arg(long, value_name = "CLUSTER_ID", value_parser = NonEmptyStringValueParser::new())]
    from: Option<String>,
    /// Restore the topic under this name, without its groups and queues. This also brings back what a shortened
    /// retention has removed from an existing topic.
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    new_name: Option<String>,
    /// Declare that the other cluster is gone for good. Retention and the deletion of topics then delete its objects.
    #[arg(long)]
    own: bool,
    /// Change nothing, and only show where each partition would end, and what would differ.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Restore {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let admin = self.connection.admin().await?;
        let report = self.restore(&admin, options).await?;
        if self.dry_run {
            return options.print(|output| print_plan(&report, output));
        }
        options.print(|output| print_details(&report, output))?;
        wait_until_served(&admin, &report, options).await?;
        self.print_summary(&report, options)
    }

    async fn restore(&self, admin: &Admin, options: Options) -> Result<RestoreReport, CommandError> {
        let mut restore = TierRestore::default();
        restore.cluster_id.clone_from(&self.from);
        restore.topic.clone_from(&self.topic);
        restore.new_name.clone_from(&self.new_name);
        restore.own = self.own;
        restore.dry_run = self.dry_run;
        let progress = Progress::partitions(options.quiet);
        let mut total = 0_u64;
        let mut has_begun = false;
        let show = |report: &RestoreReport| {
            if report.is_check {
                total = partition_count(report);
                progress.advance(0);
            } else {
                has_begun |= report.config_count > 0 || !report.topics.is_empty();
                progress.left(total.saturating_sub(partition_count(report)));
            }
        };
        let restored = admin.restore_from_tier(&restore, show).await;
        progress.finish();
        if restored.is_err() && has_begun {
            note("the restore is incomplete; the same command continues it");
        }
        Ok(restored?)
    }

    fn print_summary(&self, report: &RestoreReport, options: Options) -> Result<Outcome, CommandError> {
        let queue_count: u64 = report.topics.iter().map(|topic| topic.queues.len() as u64).sum();
        let schedule_count: u64 = report.topics.iter().map(|topic| u64::from(topic.schedule_count)).sum();
        let mut counts = vec![
            Counted(report.topics.len() as u64, "topic", "topics"),
            Counted(report.groups.len() as u64, "group", "groups"),
            Counted(queue_count, "queue", "queues"),
            Counted(schedule_count, "schedule", "schedules"),
        ];
        if self.topic.is_none() {
            counts.push(Counted(report.user_count.into(), "user", "users"));
            counts.push(Counted(report.config_count.into(), "cluster config", "cluster configs"));
            counts.push(Counted(report.amqp_entry_count.into(), "AMQP definition", "AMQP definitions"));
        }
        let saved = report.saved_ms.map_or_default(|ms| format!(", saved {}", LocalTimestamp(ms)));
        let text = format!("restored from cluster {}{saved}: {}", report.cluster_id, listed(counts));
        options.print_line(text, || {
            json!({
                "type": "restored",
                "cluster_id": report.cluster_id,
                "saved_ms": report.saved_ms,
                "topic_count": report.topics.len(),
                "group_count": report.groups.len(),
                "queue_count": queue_count,
                "schedule_count": schedule_count,
                "user_count": report.user_count,
                "config_count": report.config_count,
                "amqp_entry_count": report.amqp_entry_count,
            })
        })
    }
}

fn partition_count(report: &RestoreReport) -> u64 {
    report.topics.iter().map(|topic| u64::from(topic.saved.partition_count)).sum()
}

/// Waits until the leader of each partition answers. That of a compacted one downloads its records first.
async fn wait_until_served(admin: &Admin, report: &RestoreReport, options: Options) -> Result<(), CommandError> {
    let progress = Progress::partitions(options.quiet);
    progress.left(partition_count(report));
    let bytes: u64 = report.topics.iter().flat_map(|topic| &topic.saved.partitions).map(|it| it.bytes).sum();
    let patience = START_TIME_MAX + Duration::from_secs(bytes / DOWNLOAD_RATE_BYTES_MIN);
    let began = Instant::now();
    for topic in &report.topics {
        for partition in 0..topic.saved.partition_count {
            let mut is_explained = false;
            while let Err(error) = admin.offset_range(&topic.name, partition).await {
                if !matches!(error, AdminError::Call(CallError::NoLeader)) || began.elapsed() > patience {
                    progress.finish();
                    note("all is created, but not every partition has started yet; see: tidelog cluster health");
                    return Err(error.into());
                }
                if !std::mem::replace(&mut is_explained, true) {
                    let text = format!(
                        "waiting for {}/{partition} to load; tidelog cluster health shows any fault",
                        topic.name
                    );
                    progress.aside(|| note(text));
                }
                sleep(Duration::from_secs(1)).await;
            }
            progress.advance(1);
        }
    }
    Ok(())
}

fn print_plan(report: &RestoreReport, output: &mut Output) -> Result<(), CommandError> {
    print_partitions(report, output)?;
    for topic in report.topics.iter().filter(|topic| !topic.saved.is_tiered) {
        let text = format!("topic {} would be restored without records, as it was not tiered", topic.name);
        output.line(text, || json!({ "type": "topic", "topic": topic.name, "is_tiered": false }))?;
    }
    print_warnings(report, output)?;
    let topics = Counted(report.topics.len() as u64, "topic", "topics");
    let saved = report.saved_ms.map_or_default(|ms| format!(", saved {}", LocalTimestamp(ms)));
    output.line(format_args!("would restore {topics} from cluster {}{saved}", report.cluster_id), || {
        json!({ "type": "would_restore", "cluster_id": report.cluster_id, "saved_ms": report.saved_ms, "topic_count": topics.0 })
    })
}

fn print_partitions(report: &RestoreReport, output: &mut Output) -> Result<(), CommandError> {
    let mut table = Table::new(&["PARTITION", "START", "END", "LAST APPEND", "LOST AT LEAST"]);
    for topic in &report.topics {
        for partition in &topic.saved.partitions {
            let cells = [
                format!("{}/{}", topic.name, partition.partition),
                partition.offsets.start.to_string(),
                partition.offsets.end.to_string(),
                or_dash(partition.last_append_ms.map(LocalTimestamp)),
                partition.high_watermark.get().saturating_sub(partition.offsets.end.get()).to_string(),
            ];
            table.row(cells, partition_object(&topic.name, partition));
        }
    }
    if !table.is_empty() {
        table.write(output)?;
        output.heading("")?;
    }
    Ok(())
}

/// In JSON, a warning also comes as an object of the report that mirrors print.
fn print_warnings(report: &RestoreReport, output: &mut Output) -> Result<(), CommandError> {
    for warning in report.warnings.iter().chain(&uneven_ends(report)) {
        let text = format!("warning: {}", printable(warning));
        output.line(text, || json!({ "type": "warning", "message": warning }))?;
    }
    if output.is_json() { differences::write(&report.differences, output) } else { Ok(()) }
}

fn print_details(report: &RestoreReport, output: &mut Output) -> Result<(), CommandError> {
    print_partitions(report, output)?;
    for topic in &report.topics {
        print_topic(topic, output)?;
    }
    for (name, group) in &report.groups {
        print_group(name, group, output)?;
    }
    print_warnings(report, output)?;
    if report.topics.iter().any(|topic| topic.is_borrowed) {
        output.heading(match report.saved_ms {
            Some(_) => "this cluster never deletes objects of another; once that is gone for good, restore with --own",
            None => "the objects that this topic has borrowed stay in the store until you delete the topic",
        })?;
    }
    Ok(())
}

/// Returns a warning if groups may resume after the input of records that are lost.
fn uneven_ends(report: &RestoreReport) -> Option<String> {
    let partitions = report.topics.iter().flat_map(|topic| &topic.saved.partitions);
    let shortened = partitions.filter(|partition| partition.high_watermark > partition.offsets.end);
    let oldest_ms = shortened.map(|partition| partition.last_append_ms).min().filter(|_| !report.groups.is_empty())?;
    let position = match oldest_ms {
        Some(ms) => format!("what it was reading at {}", LocalTimestamp(ms)),
        None => "the start".to_owned(),
    };
    Some(format!(
        "a group that has written some of the lost records resumes after their input; to let it write them again, move \
         it back to {position} with tidelog group seek"
    ))
}

fn print_topic(topic: &RestoredTopic, output: &mut Output) -> Result<(), CommandError> {
    let name = &topic.name;
    let mut text = format!("topic {name} {}", if topic.existed { "was restored before" } else { "is restored" });
    if !topic.saved.is_tiered {
        text += " without records, as it was not tiered; its groups and queues start at 0";
    } else if !topic.former_retention.is_empty() {
        let flags: Vec<_> = topic.former_retention.iter().map(|(key, value)| format!("-c {key}={value}")).collect();
        text += &format!(" with retention off; to set it as it was: tidelog topic alter {name} {}", flags.join(" "));
    }
    output.line(text, || {
        json!({
            "type": "topic",
            "topic": name,
            "existed": topic.existed,
            "is_tiered": topic.saved.is_tiered,
            "is_borrowed": topic.is_borrowed,
            "former_retention": topic.former_retention,
        })
    })?;
    if topic.saved.is_deleted {
        output.heading("records that were not uploaded before the deletion are lost; their number is unknown")?;
    }
    for queue in &topic.queues {
        // A client has chosen the name, and an admin will paste the command into a shell.
        let is_plain = queue.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        let word = if is_plain { queue.clone() } else { format!("'{}'", printable(queue).replace('\'', r"'\''")) };
        let text = format!("queue {word} was restored paused; to resume it: tidelog queue resume {word}");
        output.line(text, || json!({ "type": "queue", "queue": queue, "topic": name }))?;
    }
    Ok(())
}

fn print_group(name: &str, group: &RestoredGroup, output: &mut Output) -> Result<(), CommandError> {
    let mut text = format!("group {}: {} restored", printable(name), Counted(group.offset_count, "offset", "offsets"));
    if group.lowered_count > 0 {
        text += &format!(", {} lowered to the restored end", group.lowered_count);
    }
    if group.kept_count > 0 {
        text += &format!(", {} left as committed in this cluster", group.kept_count);
    }
    output.line(text, || {
        json!({
            "type": "group",
            "group": name,
            "offset_count": group.offset_count,
            "lowered_count": group.lowered_count,
            "kept_count": group.kept_count,
        })
    })
}
