//! `tidelog queue records`.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde_json::{Value, json};
use tidelog_client::{Admin, Filter, IsolationLevel, Position, Queue, QueueRecord, RecordSelection, RecordState};
use tidelog_command::error::CommandError;
use tidelog_command::flags::values;
use tidelog_command::ranges::{LeftOut, PartitionSpan, numbers, resolve_all, tell_times};
use tidelog_command::session::Connection;
use tidelog_command::terminal::Output;
use tidelog_command::views::offsets::{OffsetRange, Place};
use tidelog_command::views::partitions::chosen;
use tidelog_records::format::record_object;

use super::listing::{Listing, cell};
use super::task::{details, put_status, task_id};

#[derive(Clone, Debug, Args)]
pub struct Records {
    /// Name of the queue.
    queue: String,
    /// List only records in these states. By default, the list has all records that the queue has not finished
    /// processing. It also has any dead record that blocks later records with the same key.
    #[arg(long, value_name = "STATE,...", value_delimiter = ',', value_parser = state(&RecordState::ALL))]
    state: Vec<RecordState>,
    /// List only the records held by the consumer with this member ID or client ID.
    #[arg(long, value_name = "ID")]
    member: Option<String>,
    /// Offsets to list: N, N:M, -N, @TIME or @TIME:TIME. See `tidelog consume --help` for their meaning.
    #[arg(short, long, value_name = "RANGE", default_value = "start", allow_hyphen_values = true)]
    offsets: OffsetRange,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    listing: Listing,
    #[command(flatten)]
    connection: Connection,
}

/// The flags that select records by partition and content.
#[derive(Clone, Debug, Args)]
pub(super) struct Scope {
    /// Partitions, such as 0,1 or 0-2 [default: all].
    #[arg(short, long, value_name = "N,...", value_delimiter = ',')]
    partitions: Vec<PartitionSpan>,
    /// Select the records that match this expression; see `tidelog consume --help` for the syntax.
    #[arg(long, value_name = "EXPR", value_parser = values::filter)]
    filter: Option<Filter>,
}

impl Records {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        self.listing.check(output)?;
        let client = self.connection.connect().await?;
        let queue = client.queue(&self.queue).open().await?;
        let mut selections = self.scope.selections(&client.admin(), &queue, self.offsets, &self.state).await?;
        selections.iter_mut().for_each(|selection| selection.member.clone_from(&self.member));
        write(&self.listing, &queue, &selections, output).await
    }
}

impl Scope {
    /// Returns a selection for each partition that currently has offsets in `range`.
    pub(super) async fn selections(
        &self,
        admin: &Admin,
        queue: &Queue,
        range: OffsetRange,
        states: &[RecordState],
    ) -> Result<Vec<RecordSelection>, CommandError> {
        let range = OffsetRange { to: range.to.or(Some(Place::End)), ..range };
        tell_times(range);
        let filter = match (self.filter.as_ref().map(Filter::as_str), range.time_filter()) {
            (Some(filter), Some(times)) => Some(format!("({filter}) && {times}")),
            (filter, times) => filter.map(str::to_owned).or(times),
        };
        let mut left_out = LeftOut::default();
        let partitions = chosen(&admin.describe_topic(queue.topic()).await?, &numbers(&self.partitions))?;
        let isolation = IsolationLevel::ReadCommitted;
        let mut selections = Vec::new();
        for range in resolve_all(admin, queue.topic(), &partitions, range, isolation, &mut left_out).await? {
            selections.push(RecordSelection {
                partition: Some(range.partition),
                from: Some(range.from),
                to: range.end.map(Position::Offset),
                states: states.to_vec(),
                filter: filter.clone(),
                member: None,
            });
        }
        left_out.tell(selections.is_empty());
        Ok(selections)
    }
}

/// Returns a parser that accepts the name of any record state in `allowed`.
pub(super) fn state(allowed: &[RecordState]) -> impl TypedValueParser<Value = RecordState> + use<> {
    let names = PossibleValuesParser::new(allowed.iter().map(|state| state.name()));
    names.try_map(|name| RecordState::from_name(&name).ok_or("there is no such state"))
}

/// Writes records with their delivery state.
pub(super) async fn write(
    listing: &Listing,
    queue: &Queue,
    selections: &[RecordSelection],
    output: &mut Output,
) -> Result<(), CommandError> {
    let headings = ["TASK", "STATE", "FAILURES", "KEY", "VALUE", "DETAILS"];
    listing.write(queue, selections, &headings, |listed| row(queue.name(), &listed), output).await
}

fn row(queue: &str, QueueRecord { record, status }: &QueueRecord) -> ([String; 6], Value) {
    let id = task_id(queue, record);
    let mut object = record_object(record);
    object["type"] = json!("record");
    put_status(&mut object, &id, status);
    let cells = [
        id.to_string(),
        status.state.to_string(),
        status.attempts.to_string(),
        cell(record.key.as_deref()),
        cell(record.value.as_deref()),
        details(status).join("; "),
    ];
    (cells, object)
}
