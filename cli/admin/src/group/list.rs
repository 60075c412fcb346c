//! `tidelog group list`.

use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use tidelog_client::{AdminError, Client, ErrorCode, GroupListing};
use tidelog_command::error::{CommandError, QueueCommandError};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Output, Table, or_dash};
use tidelog_command::views::queues::{LOOKUP_TIMEOUT, Queues, Summary, unsettled};
use tidelog_transfer::queue::list::note_unknown_counts;

#[derive(Clone, Debug, Args)]
pub struct List {
    /// List only groups of this kind.
    #[arg(long, value_enum)]
    kind: Option<Kind>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    Consumer,
    Queue,
}

impl List {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let client = self.connection.connect().await?;
        let groups = if self.kind == Some(Kind::Queue) { Vec::new() } else { client.admin().list_groups().await? };
        let queues = if self.kind == Some(Kind::Consumer) { Vec::new() } else { queues(&client).await? };
        // Existing scripts may parse this table. To keep them working, the KIND column comes last, and appears only if
        // there are queues.
        if queues.is_empty() {
            return table(&groups).write(output);
        }
        if queues.iter().any(|queue| queue.described.is_none()) {
            note_unknown_counts();
        }
        let mut table = Table::new(&["GROUP", "MEMBERS", "PARTITIONS", "LAG", "OLDEST WAITS", "KIND"]);
        let groups = groups.iter().map(|group| (group_row(group), "consumer"));
        for (row, kind) in groups.chain(queues.iter().map(|queue| (queue_row(queue), "queue"))) {
            let ([name, members, partitions, lag, waits], object) = row;
            table.row([name, members, partitions, lag, waits, kind.to_owned()], object);
        }
        table.write(output)
    }
}

/// Lists groups with their lag, which may be a few seconds old.
pub fn table<'a>(groups: impl IntoIterator<Item = &'a GroupListing>) -> Table<5> {
    let mut table = Table::new(&["GROUP", "MEMBERS", "PARTITIONS", "LAG", "OLDEST WAITS"]);
    groups.into_iter().map(group_row).for_each(|(cells, object)| table.row(cells, object));
    table
}

/// Passes on the result of a request about a consumer group. If the group was not found but `name` is a queue, returns
/// an error that suggests the matching `tidelog queue` command instead.
pub(super) async fn unless_queue<T>(
    client: &Client,
    name: &str,
    verb: &'static str,
    result: Result<T, AdminError>,
) -> Result<T, CommandError> {
    if matches!(&result, Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::GroupIdNotFound))
        && Queues::list(client).await.is_ok_and(|queues| queues.get(name).is_some())
    {
        return Err(QueueCommandError::NotAGroup { name: name.to_owned(), verb }.into());
    }
    Ok(result?)
}

async fn queues(client: &Client) -> Result<Vec<Summary>, CommandError> {
    let queues = Queues::list(client).await?;
    Ok(queues.summaries(&queues.sources(), LOOKUP_TIMEOUT).await)
}

fn group_row(GroupListing { group_id, member_count, offset_count, lag }: &GroupListing) -> ([String; 5], Value) {
    let object = json!({
        "type": "group",
        "kind": "consumer",
        "group": group_id,
        "member_count": member_count,
        "offset_count": offset_count,
        "lag": lag.map(|lag| lag.records),
        "lag_ms": lag.map(|lag| lag.age_ms),
        "lag_known": lag.is_some(),
    });
    // The coordinator computes the lag every few seconds, so a coordinator that has just started reports none.
    let unknown = if *offset_count == 0 { "-" } else { "not known yet" };
    let records = lag.map_or_else(|| unknown.to_owned(), |lag| lag.records.to_string());
    let waits = or_dash(lag.map(|lag| format!("{} s", lag.age_ms / 1000)));
    ([group_id.clone(), member_count.to_string(), offset_count.to_string(), records, waits], object)
}

/// Returns the row for a queue, with the same columns as for a consumer group. Its JSON object has a different `type`,
/// so scripts that select groups by type skip it.
fn queue_row(queue: &Summary) -> ([String; 5], Value) {
    let (name, partitions, lag) = (&queue.listing.name, queue.sum(|_| 1), queue.sum(unsettled));
    let age_ms = lag.map(|_| queue.oldest_age_ms().unwrap_or_default());
    let object = json!({
        "type": "queue",
        "kind": "queue",
        "group": name,
        "member_count": queue.member_count(),
        "offset_count": partitions,
        "lag": lag,
        "lag_ms": age_ms,
        "lag_known": lag.is_some(),
    });
    let waits = or_dash(age_ms.map(|ms| format!("{} s", ms / 1000)));
    ([name.clone(), or_dash(queue.member_count()), or_dash(partitions), or_dash(lag), waits], object)
}
