//! `tidelog mirror list` and `describe`.

use clap::Args;
use serde_json::{Value, json};
use tidelog_client::{MirrorDescription, MirroredGroup, MirroredPartition, RestingQueue};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Output, Table, listed, or_dash, printable, rounded_duration};
use tidelog_command::views::mirrors::{Summary, by_topic, offsets_of, problems, settings};

#[derive(Clone, Debug, Args)]
pub struct List {
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub struct Describe {
    /// Name of the mirror.
    name: String,
    /// Show each partition instead of each topic.
    #[arg(long)]
    partitions: bool,
    #[command(flatten)]
    connection: Connection,
}

impl List {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let admin = self.connection.admin().await?;
        let mut table = Table::new(&["MIRROR", "SOURCE", "TOPICS", "STATE", "LAG", "BEHIND"]);
        for mirror in admin.list_mirrors().await? {
            let described = admin.describe_mirror(&mirror.name).await?;
            let [state, lag, behind] = cells(Summary::of_mirror(&described));
            let row =
                [mirror.name, or_dash(mirror.settings.source), mirror.topics.len().to_string(), state, lag, behind];
            table.row(row, mirror_object(&described));
        }
        options.print(|output| table.write(output))
    }
}

impl Describe {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let described = self.connection.admin().await?.describe_mirror(&self.name).await?;
        let state = Summary::of_mirror(&described).state;
        options.print(|output| {
            let heading = format!("mirror {} is {state}: {}", self.name, settings(&described.mirror));
            output.line(heading, || mirror_object(&described))?;
            if self.partitions {
                section(partitions_table(&described.partitions), output)?;
            } else {
                section(topics_table(&described.partitions), output)?;
            }
            section(groups_table(&described.groups), output)?;
            section(queues_table(&described.queues), output)?;
            let problems = problems(&described);
            if !problems.is_empty() {
                output.heading("")?;
            }
            write_problems(&problems, output)
        })
    }
}

pub(super) fn write_problems(problems: &[String], output: &mut Output) -> Result<(), CommandError> {
    problems.iter().try_for_each(|text| output.line(printable(text), || json!({ "type": "problem", "message": text })))
}

fn section<const COLUMNS: usize>(table: Table<COLUMNS>, output: &mut Output) -> Result<(), CommandError> {
    if table.is_empty() { Ok(()) } else { output.heading("").and_then(|()| table.write(output)) }
}

fn cells(summary: Summary) -> [String; 3] {
    [summary.state.to_string(), or_dash(summary.lag), or_dash(summary.behind_ms.map(rounded_duration))]
}

fn mirror_object(described: &MirrorDescription) -> Value {
    let Summary { state, lag, behind_ms } = Summary::of_mirror(described);
    let mirror = &described.mirror;
    let settings = &mirror.settings;
    json!({
        "type": "mirror",
        "mirror": mirror.name,
        "state": state.to_string(),
        "lag": lag,
        "behind_ms": behind_ms,
        "topic_count": mirror.topics.len(),
        "source": settings.source,
        "source_cluster_id": mirror.source_cluster_id,
        "topics": settings.topics,
        "exclude": settings.excluded_topics,
        "groups": settings.groups,
        "replication_factor": settings.replication_factor,
        "configs": settings.configs.iter().cloned().collect::<Value>(),
        "own_retention": settings.own_retention,
        "rate_bytes": settings.rate_bytes,
        "standby": settings.standby,
        "owner": mirror.owner,
    })
}

fn topics_table(partitions: &[MirroredPartition]) -> Table<5> {
    let mut table = Table::new(&["TOPIC", "PARTITIONS", "STATE", "LAG", "BEHIND"]);
    for (topic, partitions) in by_topic(partitions) {
        let summary = Summary::of(partitions);
        let [state, lag, behind] = cells(summary);
        let object = json!({
            "type": "topic",
            "topic": topic,
            "partition_count": partitions.len(),
            "state": state,
            "lag": summary.lag,
            "behind_ms": summary.behind_ms,
        });
        table.row([topic.to_owned(), partitions.len().to_string(), state, lag, behind], object);
    }
    table
}

fn partitions_table(partitions: &[MirroredPartition]) -> Table<6> {
    let mut table = Table::new(&["TOPIC", "PARTITION", "STATE", "END", "LAG", "BEHIND"]);
    for it in partitions {
        let [state, lag, behind] = cells(Summary::of(std::slice::from_ref(it)));
        table.row(
            [it.topic.clone(), it.partition.to_string(), state, or_dash(it.end_offset), lag, behind],
            partition_object(it),
        );
    }
    table
}

pub(super) fn partition_object(it: &MirroredPartition) -> Value {
    json!({
        "type": "partition",
        "topic": it.topic,
        "partition": it.partition,
        "state": it.state.to_string(),
        "end_offset": it.end_offset,
        "source_end_offset": it.source_end_offset,
        "lag": it.lag(),
        "behind_ms": Summary::of(std::slice::from_ref(it)).behind_ms,
        "problem": it.problem,
    })
}

fn groups_table(groups: &[MirroredGroup]) -> Table<3> {
    let mut table = Table::new(&["GROUP", "OFFSETS", "AT THE SOURCE"]);
    for it in groups {
        let object = json!({
            "type": "group",
            "group": it.name,
            "exact": it.exact,
            "lowered": it.lowered,
            "moved": it.moved,
            "has_members_at_source": it.has_members_at_source,
        });
        let there = if it.has_members_at_source { "running" } else { "stopped" };
        table.row([printable(&it.name), offsets_of(it), there.to_owned()], object);
    }
    table
}

fn queues_table(queues: &[RestingQueue]) -> Table<4> {
    let mut table = Table::new(&["RESTING QUEUE", "TOPIC", "RESUMES AT", "SCHEDULES"]);
    for RestingQueue { name, topic, start_offsets, schedules, .. } in queues {
        let object = json!({ "type": "queue", "queue": name, "topic": topic, "start_offsets": start_offsets, "schedules": schedules });
        table.row([name.clone(), topic.clone(), listed(start_offsets), schedules.len().to_string()], object);
    }
    table
}
