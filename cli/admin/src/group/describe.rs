//! `tidelog group describe`.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tidelog_client::{Assignor, GroupDescription, GroupPartition, OffsetCheck};
use tidelog_command::error::CommandError;
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, Output, Table, or_dash};
use tidelog_command::views::groups::{Behind, look_up_all};

use super::list::unless_queue;

#[derive(Clone, Debug, Args)]
pub struct Describe {
    /// Name of the group.
    group: String,
    #[command(flatten)]
    connection: Connection,
}

impl Describe {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let client = self.connection.connect().await?;
        let admin = client.admin();
        let group = unless_queue(&client, &self.group, "describe", admin.describe_group(&self.group).await).await?;
        let (text, object) = heading(&self.group, &group);
        output.line(text + "\n", || object)?;
        members_table(&group).write(output)?;
        output.heading("")?;
        let behind = look_up_all(&admin, &group).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let partitions = group.partitions.iter().zip(&behind);
        let problems: Vec<String> = partitions.filter_map(|it| problem(&self.group, it).or_else(|| held(it))).collect();
        partitions_table(&group, behind).write(output)?;
        if !problems.is_empty() {
            output.heading("")?;
        }
        problems.iter().try_for_each(|problem| output.heading(problem))
    }
}

fn problem(group: &str, (partition, behind): (&GroupPartition, &Option<Behind>)) -> Option<String> {
    let place = (partition.topic.as_ref()?.as_str(), partition.partition.get());
    behind.as_ref()?.problem(group, place, partition.committed.as_ref()?.offset)
}

/// Explains a lag that an open transaction may cause.
fn held((partition, behind): (&GroupPartition, &Option<Behind>)) -> Option<String> {
    let (topic, place) = (partition.topic.as_ref()?, behind.as_ref()?.place);
    let offset = place.lag.map(|lag| lag.end).filter(|end| *end < place.log.high_watermark)?;
    Some(format!(
        "{topic}/{}: committed reads stop at offset {offset}, where a transaction is open; to see it, run: tidelog \
         transaction list --topic {topic}",
        partition.partition
    ))
}

/// Returns the summary of a group, as text and as a JSON object.
pub(crate) fn heading(name: &str, group: &GroupDescription) -> (String, Value) {
    let assignor = match group.assignor {
        Assignor::Sticky => "sticky",
        Assignor::Range => "range",
        Assignor::RoundRobin => "round-robin",
    };
    let (members, coordinator) = (group.members.len(), group.coordinator);
    let object = json!({
        "type": "group",
        "group": name,
        "member_count": members,
        "assignor": assignor,
        "coordinator": coordinator.get(),
        "epoch": group.epoch,
    });
    let members = Counted(members as u64, "member", "members");
    (format!("group {name}: {members}, {assignor}, coordinated by broker {coordinator}"), object)
}

pub(crate) fn members_table(group: &GroupDescription) -> Table<5> {
    let mut table = Table::new(&["MEMBER", "INSTANCE", "CLIENT", "RACK", "PARTITIONS"]);
    for member in &group.members {
        let is_read = |partition: &&GroupPartition| partition.member_id.as_deref() == Some(&member.member_id);
        let partitions = group.partitions.iter().filter(is_read).count();
        let object = json!({
            "type": "member",
            "member": member.member_id,
            "instance": member.instance_id,
            "client": member.client_id,
            "rack": member.rack,
            "topics": member.topics,
            "topic_pattern": member.topic_pattern,
            "partition_count": partitions,
        });
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let (instance, rack) = (text(&member.instance_id), text(&member.rack));
        table.row([member.member_id.clone(), instance, member.client_id.clone(), rack, partitions.to_string()], object);
    }
    table
}

/// Lists the partitions of a group, with the lag in each.
pub(crate) fn partitions_table(group: &GroupDescription, behind: impl IntoIterator<Item = Option<Behind>>) -> Table<8> {
    let headings = &["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "BEHIND", "TREND", "MEMBER"];
    let mut table = Table::new(headings);
    for (partition, behind) in group.partitions.iter().zip(behind) {
        table.row(cells(partition, behind), object(partition, behind));
    }
    table
}

fn cells(partition: &GroupPartition, behind: Option<Behind>) -> [String; 8] {
    let late = |late: u64| if late == 0 { "0s".to_owned() } else { format!("{:.1?}", Duration::from_millis(late)) };
    let lag = |behind: Behind| behind.place.lag.map_or_else(|| "invalid".to_owned(), |lag| lag.records.to_string());
    let deleted = || format!("{} (deleted)", partition.topic_id);
    [
        partition.topic.as_ref().map_or_else(deleted, ToString::to_string),
        partition.partition.to_string(),
        or_dash(partition.committed.as_ref().map(|committed| committed.offset)),
        or_dash(behind.map(|behind| behind.end())),
        or_dash(behind.map(lag)),
        or_dash(behind.and_then(|behind| behind.behind_ms).map(late)),
        or_dash(behind.and_then(|behind| behind.trend())),
        or_dash(partition.member_id.as_ref()),
    ]
}

fn object(partition: &GroupPartition, behind: Option<Behind>) -> Value {
    let committed = partition.committed.as_ref();
    let place = behind.map(|behind| behind.place);
    let error = place.and_then(|place| match place.check {
        OffsetCheck::BelowLogStart { .. } => Some("below_log_start"),
        OffsetCheck::BeyondLogEnd => Some("beyond_log_end"),
        _ => None,
    });
    json!({
        "type": "partition",
        "topic": partition.topic.as_ref().map(ToString::to_string),
        "topic_id": partition.topic_id.to_string(),
        "topic_deleted": partition.topic.is_none(),
        "partition": partition.partition.get(),
        "member": partition.member_id,
        "offset": committed.map(|committed| committed.offset.get()),
        "metadata": committed.map(|committed| &committed.metadata),
        "committed_ms": committed.map(|committed| committed.time_ms),
        "log_start_offset": place.map(|place| place.log.log_start_offset.get()),
        "end_offset": place.map(|place| place.log.high_watermark.get()),
        "lag": place.and_then(|place| place.lag).map(|lag| lag.records),
        "lag_ms": behind.and_then(|behind| behind.behind_ms),
        "trend": behind.and_then(|behind| behind.trend()).map(|trend| trend.to_string()),
        "offset_error": error,
    })
}
