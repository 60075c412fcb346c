//! `tidelog queue submit`.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use tidelog_client::{Queue, Record, RecordState, Task};
use tidelog_proto::queue::{ONLY_FOR_QUEUE, PRIORITY_MAX};

use super::policy::{config, filter_of};
use super::task::{Waiting, id_object};
use crate::error::{CommandError, UsageError};
use crate::flags::values;
use crate::ranges::timestamp::{LocalTimestamp, now_ms};
use crate::records::text_input::read_bytes;
use crate::session::Connection;
use crate::terminal::{Output, note};

#[derive(Clone, Debug, Args)]
pub(crate) struct Submit {
    /// Name of the queue.
    queue: String,
    /// Value of the record [default: all bytes of the standard input].
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true)]
    value: Option<String>,
    /// Read the value from this file.
    #[arg(long, conflicts_with = "value", value_parser = values::path())]
    file: Option<PathBuf>,
    /// Key of the record.
    #[arg(short, long, allow_hyphen_values = true)]
    key: Option<String>,
    /// Header of the record. Can be repeated.
    #[arg(short = 'H', long, value_name = "NAME:VALUE", value_parser = values::header)]
    header: Vec<(String, String)>,
    #[command(flatten)]
    delivery: Delivery,
    /// Make the other queues of the topic skip the record.
    #[arg(long)]
    only_this_queue: bool,
    #[command(flatten)]
    waiting: Waiting,
    #[command(flatten)]
    connection: Connection,
}

/// The flags that control the delivery of a task.
#[derive(Clone, Debug, Args)]
pub(crate) struct Delivery {
    /// Delay the delivery of the task by this long, such as 5m. The delay must be below the queue's ttl_ms, and within
    /// the topic's retention_ms plus the queue's retention_hold_ms: 14 days by default.
    #[arg(long, value_name = "TIME", value_parser = values::seconds)]
    pub(crate) delay: Option<Duration>,
    /// Deliver the task at this time, such as 18:00, 'tomorrow 06:30' or 2027-03-01T06:30:00Z.
    #[arg(long, value_name = "TIME", conflicts_with = "delay", value_parser = values::time_ms)]
    pub(crate) at: Option<i64>,
    /// Time to live, such as 1h: the task expires this long after it becomes due for delivery.
    #[arg(long, value_name = "TIME", value_parser = values::seconds)]
    pub(crate) ttl: Option<Duration>,
    /// Priority from 0 to 9. Higher priorities are delivered first, provided that the queue was created or altered with
    /// --priority.
    #[arg(long, value_name = "N", value_parser = priority)]
    pub(crate) priority: Option<u8>,
    /// ID for deduplication. Within dedup_window_ms (a queue config), the queue drops later tasks with the same ID in
    /// the same partition.
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) message_id: Option<String>,
}

impl Submit {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let mut record = Record::task(self.value()?);
        if let Some(key) = &self.key {
            record = record.key(key.clone());
        }
        for (name, value) in &self.header {
            record = record.header(name.clone(), value.clone());
        }
        if self.only_this_queue {
            record = record.header(ONLY_FOR_QUEUE, self.queue.clone());
        }
        let queue = self.connection.queue(&self.queue).await?;
        let task = queue.submit(self.delivery.apply(record)).await?;
        self.note_surprises(&queue, &task).await;
        if self.waiting.wait {
            return self.waiting.write_result(&task, output).await;
        }
        output.line(task.id(), || id_object(task.id()))
    }

    fn value(&self) -> Result<Bytes, CommandError> {
        match (&self.value, &self.file) {
            (Some(value), _) => Ok(value.clone().into()),
            (None, Some(path)) => read_bytes(path),
            (None, None) if io::stdin().is_terminal() => Err(UsageError::NoValue.into()),
            (None, None) => {
                let value = read_bytes(Path::new("-"))?;
                if value.is_empty() { Err(UsageError::NoValue.into()) } else { Ok(value) }
            }
        }
    }

    /// Warns if the task will not be delivered as the user probably expects, for example because the queue is paused.
    async fn note_surprises(&self, queue: &Queue, task: &Task) {
        let (name, listing) = (queue.name(), queue.listing());
        if let Some(at) = self.delivery.at.filter(|at| *at < now_ms()) {
            note(format_args!("{} is in the past, so the task is not delayed", LocalTimestamp(at)));
        }
        if self.delivery.priority.is_some() && config(listing, "priority") != "true" {
            note(format_args!("the queue ignores priorities; to use them, run: tidelog queue alter {name} --priority"));
        }
        if self.delivery.message_id.is_some() && config(listing, "dedup_window_ms") == "0" {
            note("the queue ignores message IDs: its config dedup_window_ms is 0");
        }
        if config(listing, "paused") == "true" {
            note(format_args!("the queue is paused; to resume it, run: tidelog queue resume {name}"));
        }
        if !self.waiting.wait
            && filter_of(listing).is_some()
            && task.status().await.is_ok_and(|found| found.status.state == RecordState::Skipped)
        {
            note("the queue skips this task, which does not match its filter");
        }
    }
}

impl Delivery {
    /// Sets the delivery headers of a record.
    pub(crate) fn apply(&self, mut record: Record) -> Record {
        let after = |ms: i64, time: Duration| ms.saturating_add(i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
        let due_ms = self.at.or_else(|| self.delay.map(|delay| after(now_ms(), delay)));
        if let Some(due_ms) = due_ms {
            record = record.deliver_at(due_ms);
        }
        if let Some(ttl) = self.ttl {
            record = record.expires_at(after(due_ms.unwrap_or_else(now_ms), ttl));
        }
        if let Some(priority) = self.priority {
            record = record.priority(priority);
        }
        match &self.message_id {
            Some(id) => record.message_id(id),
            None => record,
        }
    }
}

/// Parses the priority of a task.
pub(crate) fn priority(text: &str) -> Result<u8, String> {
    let priority = text.parse().ok().filter(|priority| *priority <= PRIORITY_MAX);
    priority.ok_or_else(|| format!("a priority is a whole number from 0 to {PRIORITY_MAX}"))
}
