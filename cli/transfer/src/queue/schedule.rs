//! `tidelog queue schedule`.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tidelog_broker::schedules::definition::next_ticks;
use tidelog_client::{Queue, Schedule, ScheduleListing};
use tidelog_command::error::CommandError;
use tidelog_command::losses::{Preview, readers};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Output, Table, listed, note, or_dash, printable};
use tidelog_command::views::queues::filter_of;
use tidelog_command::views::text::hex;
use tidelog_proto::text::Timestamp;
use tidelog_records::clock::now_ms;

use super::submit::Content;

/// A tick that is this late counts as overdue.
const OVERDUE_MS: i64 = 5_000;

#[derive(Clone, Debug, Subcommand)]
pub enum ScheduleCommand {
    /// Create a schedule, or replace the one of the same name.
    ///
    /// The brokers submit the task once for each tick, whichever broker fails. Each task has the headers
    /// tidelog-schedule and tidelog-scheduled-at. After an outage, the ticks of the last hour are submitted late, or
    /// else the last one that was missed.
    #[command(after_help = "Examples:
  tidelog queue schedule create emails digest '30 9 * * mon-fri' \\
    --time-zone Europe/Berlin -v 'send the digest'
  tidelog queue schedule create emails bounces @hourly -v 'check bounces'")]
    Create(Create),
    /// List the schedules of a queue, with their last and next tick.
    #[command(after_help = "Example:
  tidelog queue schedule list emails")]
    List(List),
    /// Delete a schedule. The tasks that it has submitted stay.
    #[command(after_help = "Example:
  tidelog queue schedule delete emails digest")]
    Delete(Delete),
}

#[derive(Clone, Debug, Args)]
pub struct Create {
    /// Name of the queue.
    queue: String,
    /// Name of the schedule.
    name: String,
    /// The ticks, in quotes: 'MINUTE HOUR DAY MONTH WEEKDAY' as in a crontab, optionally after SECOND. Or @hourly,
    /// @daily, @weekly, @monthly or @yearly.
    cron: String,
    /// Time zone of the ticks, such as Europe/Berlin.
    #[arg(long, value_name = "ZONE", default_value = "UTC", alias = "timezone")]
    time_zone: String,
    #[command(flatten)]
    content: Content,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub struct List {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub struct Delete {
    /// Name of the queue.
    queue: String,
    /// Name of the schedule.
    name: String,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    connection: Connection,
}

impl ScheduleCommand {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        match self {
            Self::Create(create) => create.run(output).await,
            Self::List(List { queue, connection }) => {
                let queue = connection.queue(queue).await?;
                match &queue.schedules().await?[..] {
                    [] => output.heading(format_args!("queue {} has no schedules", queue.name())),
                    schedules => print(&queue, schedules, output),
                }
            }
            Self::Delete(Delete { queue, name, preview, connection }) => {
                let opened = connection.queue(queue).await?;
                if preview.ends_with(readers::of_schedules(&opened, |it| it == name), output).await? {
                    return Ok(());
                }
                opened.delete_schedule(name).await?;
                output.line(
                    format_args!("schedule {name} of queue {queue} is deleted"),
                    || json!({ "type": "deleted", "queue": queue, "schedule": name }),
                )
            }
        }
    }
}

impl Create {
    async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let schedule = Schedule::new(&self.name, &self.cron, self.content.record(&self.queue)?);
        let queue = self.connection.queue(&self.queue).await?;
        let put = queue.put_schedule(schedule.time_zone(&self.time_zone)).await?;
        if filter_of(queue.listing()).is_some() && !self.content.only_this_queue {
            note("the queue skips tasks that do not match its filter, unless you add --only-this-queue");
        }
        let (name, next) = (&self.name, or_dash(put.next_ms.map(Timestamp)));
        let text = format!("schedule {name} of queue {} is set; its next tick is at {next}", self.queue);
        output.line(text, || object(&queue, &put))?;
        // One tick does not show how often a schedule runs.
        let later = next_ticks(&self.cron, &self.time_zone, put.next_ms.unwrap_or_else(now_ms), 2);
        output.heading(format_args!("the ticks after that: {}", listed(later.into_iter().map(Timestamp))))
    }
}

/// Prints a table of schedules, and says which of them are stuck.
pub(super) fn print(queue: &Queue, schedules: &[ScheduleListing], output: &mut Output) -> Result<(), CommandError> {
    let mut table = Table::new(&["SCHEDULE", "CRON", "TIME ZONE", "LAST", "NEXT"]);
    for listed in schedules {
        let Schedule { name, cron, time_zone, .. } = &listed.schedule;
        let [last, next] = [listed.last_ms, listed.next_ms].map(|ms| or_dash(ms.map(Timestamp)));
        table.row([name.clone(), printable(cron), time_zone.clone(), last, next], object(queue, listed));
    }
    table.write(output)?;
    for ScheduleListing { schedule: Schedule { name, .. }, next_ms, suspension, .. } in schedules {
        if let Some(reason) = suspension {
            output.heading(format_args!("schedule {name} is suspended: {reason}; to take it over, create it again"))?;
        } else if next_ms.is_some_and(|next_ms| next_ms + OVERDUE_MS < now_ms()) {
            output.heading(format_args!("schedule {name} is overdue; for the cause, run: tidelog alert list"))?;
        }
    }
    Ok(())
}

fn object(queue: &Queue, listed: &ScheduleListing) -> Value {
    let Schedule { name, cron, time_zone, key, value, headers, .. } = &listed.schedule;
    let text = |bytes: &Option<bytes::Bytes>| {
        bytes.as_deref().map(|bytes| str::from_utf8(bytes).map_or_else(|_| hex(bytes), str::to_owned))
    };
    let headers: Vec<Value> = headers.iter().map(|(key, value)| json!({ "key": key, "value": text(value) })).collect();
    json!({
        "type": "schedule",
        "queue": queue.name(),
        "schedule": name,
        "cron": cron,
        "time_zone": time_zone,
        "task": listed.has_task.then(|| json!({ "key": text(key), "value": text(value), "headers": headers })),
        "last_ms": listed.last_ms,
        "next_ms": listed.next_ms,
        "owner": listed.owner,
        "suspension": listed.suspension,
    })
}
