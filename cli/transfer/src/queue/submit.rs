//! `tidelog queue submit`.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use tidelog_client::{Queue, Record, RecordState, Task};
use tidelog_command::error::{CommandError, UsageError};
use tidelog_command::flags::values;
use tidelog_command::session::Connection;
use tidelog_command::terminal::{LocalTimestamp, Output, note};
use tidelog_command::views::queues::{Delivery, config, filter_of};
use tidelog_proto::queue::ONLY_FOR_QUEUE;
use tidelog_records::clock::now_ms;
use tidelog_records::input::read_bytes;

use super::task::{Waiting, id_object};

#[derive(Clone, Debug, Args)]
pub struct Submit {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    content: Content,
    #[command(flatten)]
    delivery: Delivery,
    #[command(flatten)]
    waiting: Waiting,
    #[command(flatten)]
    connection: Connection,
}

/// The flags that make up the record of a task.
#[derive(Clone, Debug, Args)]
pub(super) struct Content {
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
    /// Make the other queues of the topic skip the record.
    #[arg(long)]
    pub(super) only_this_queue: bool,
}

impl Submit {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let record = self.content.record(&self.queue)?;
        let queue = self.connection.queue(&self.queue).await?;
        let task = queue.submit(self.delivery.apply(record)).await?;
        self.note_surprises(&queue, &task).await;
        if self.waiting.wait {
            return self.waiting.write_result(&task, output).await;
        }
        output.line(task.id(), || id_object(task.id()))
    }

    /// Warns if the task will not be delivered as the user probably expects, for example because the queue is paused.
    async fn note_surprises(&self, queue: &Queue, task: &Task) {
        let (name, listing) = (queue.name(), queue.listing());
        if let Some(at) = self.delivery.at.filter(|at| *at < now_ms()) {
            note(format_args!("{} is in the past, so the task is not delayed", LocalTimestamp(at)));
        }
        if self.delivery.priority.is_some() && config(listing, "priority") == "false" {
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

impl Content {
    pub(super) fn record(&self, queue: &str) -> Result<Record, CommandError> {
        let mut record = Record::task(self.value()?);
        if let Some(key) = &self.key {
            record = record.key(key.clone());
        }
        for (name, value) in &self.header {
            record = record.header(name.clone(), value.clone());
        }
        if self.only_this_queue {
            record = record.header(ONLY_FOR_QUEUE, queue.to_owned());
        }
        Ok(record)
    }

    fn value(&self) -> Result<Bytes, CommandError> {
        match (&self.value, &self.file) {
            (Some(value), _) => Ok(value.clone().into()),
            (None, Some(path)) => Ok(read_bytes(path)?),
            (None, None) if io::stdin().is_terminal() => Err(UsageError::NoValue.into()),
            (None, None) => {
                let value = read_bytes(Path::new("-"))?;
                if value.is_empty() { Err(UsageError::NoValue.into()) } else { Ok(value) }
            }
        }
    }
}
