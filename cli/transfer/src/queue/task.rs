//! `tidelog queue status` and `cancel`. Also formats a task's status as text or JSON.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tidelog_client::{Client, ConsumedRecord, RecordState, RecordStatus, Task, TaskId, TaskStatus};
use tidelog_command::error::{CommandError, QueueCommandError};
use tidelog_command::flags::values;
use tidelog_command::losses::{Loss, Losses, Preview};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Counted, Output, Quoted, note, printable, put_bytes, rounded_duration};
use tidelog_proto::text::Timestamp;

#[derive(Clone, Debug, Args)]
pub struct Status {
    /// ID of the task: QUEUE/PARTITION/OFFSET.
    task: TaskId,
    #[command(flatten)]
    waiting: Waiting,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub struct Cancel {
    /// IDs of the tasks: QUEUE/PARTITION/OFFSET. The ID of a duplicate means the first task with its message ID. The
    /// command fails if a task has already ended in a state other than `cancelled`.
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<TaskId>,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    connection: Connection,
}

/// The flags that make a command wait for the result of a task.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Waiting {
    /// Wait until the task has ended, and print only its result. The command fails if the task did not succeed.
    #[arg(long)]
    pub(super) wait: bool,
    /// Stop waiting after this time, such as 30s. The task is not cancelled.
    #[arg(long, value_name = "TIME", requires = "wait", value_parser = values::seconds)]
    timeout: Option<Duration>,
}

impl Status {
    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let task = self.connection.queue(&self.task.queue).await?.task(&self.task)?;
        if self.waiting.wait {
            return self.waiting.write_result(&task, output).await;
        }
        let found = task.status().await?;
        let mut text = sentence(&self.task, &found.status);
        if let Some(result) = &found.result {
            text += &format!("\nresult: {}", Quoted(Some(result)));
        }
        output.line(text, || object(&self.task, &found))
    }
}

impl Cancel {
    async fn losses(&self, client: &Client) -> Losses {
        let mut losses = Vec::new();
        for id in &self.tasks {
            let state = client.queue(&id.queue).open().await?.task(id)?.status().await?.status.state;
            if !state.is_final() {
                let text = format!("queue {} loses task {id}, which is {state}", id.queue);
                losses.push(Loss::new(text, json!({ "queue": id.queue, "task": id.to_string(), "records": 1 })));
            }
        }
        Ok(losses)
    }

    pub(super) async fn run(&self, output: &mut Output) -> Result<(), CommandError> {
        let client = self.connection.connect().await?;
        if self.preview.ends_with(self.losses(&client), output).await? {
            return Ok(());
        }
        let (mut ended, mut unchanged) = (0, None);
        for id in &self.tasks {
            let task = client.queue(&id.queue).open().await?.task(id)?;
            let changed = task.cancel().await?;
            let found = task.status().await?;
            let state = found.status.state;
            ended += u64::from(state.is_final() && state != RecordState::Cancelled);
            if !changed && !state.is_final() {
                unchanged.get_or_insert_with(|| sentence(id, &found.status));
            }
            let text = match state {
                RecordState::Acquired if changed => {
                    format!("task {id} is being cancelled: its member is asked to stop")
                }
                _ => sentence(id, &found.status),
            };
            let mut object = object(id, &found);
            object["changed"] = changed.into();
            output.line(text, || object)?;
        }
        match unchanged {
            Some(status) => Err(QueueCommandError::CancelIgnored { status }.into()),
            None if ended > 0 => Err(QueueCommandError::NotCancelled { count: ended }.into()),
            None => Ok(()),
        }
    }
}

impl Waiting {
    /// Waits for a task to finish, then writes its result byte for byte.
    pub(super) async fn write_result(self, task: &Task, output: &mut Output) -> Result<(), CommandError> {
        let id = task.id();
        if io::stderr().is_terminal() {
            note(format_args!("waiting for task {id}"));
        }
        let found = task.wait(self.timeout.unwrap_or(Duration::MAX)).await?;
        if output.is_json() {
            output.line("", || object(id, &found))?;
        } else if let Some(result) = &found.result {
            output.bytes(result)?;
            if io::stdout().is_terminal() && !result.ends_with(b"\n") {
                output.heading("")?;
            }
        }
        let status = sentence(id, &found.status);
        match found.status.state {
            RecordState::Done => Ok(()),
            state if state.is_final() => Err(QueueCommandError::TaskFailed { status }.into()),
            _ => Err(QueueCommandError::TaskTimedOut { id: id.clone(), status }.into()),
        }
    }
}

/// Returns the task ID of a record in `queue`.
pub(super) fn task_id(queue: &str, record: &ConsumedRecord) -> TaskId {
    TaskId { queue: queue.to_owned(), partition: record.partition.get(), offset: record.offset.get() }
}

/// Returns details of a record's delivery state: which member holds it, when it is due, how many records it blocks, and
/// why it last failed.
pub(super) fn details(status: &RecordStatus) -> Vec<String> {
    let held = rounded_duration(status.held_ms.unwrap_or_default());
    let parts = [
        status.member_id.as_ref().map(|member| format!("held by {member} for {held}")),
        status.due_ms.map(|ms| format!("due at {}", Timestamp(ms))),
        (status.blocks > 0).then(|| format!("blocks {}", Counted(status.blocks, "record", "records"))),
        status.cause.as_ref().map(|cause| match status.reason.as_deref() {
            None | Some("") => cause.clone(),
            Some(reason) => format!("{cause}: {reason}"),
        }),
    ];
    parts.iter().flatten().map(|part| printable(part)).collect()
}

/// Adds the ID and the status of a task to a JSON object.
pub(super) fn put_status(object: &mut Value, id: &TaskId, status: &RecordStatus) {
    object["task"] = json!(id.to_string());
    object["state"] = json!(status.state.name());
    object["attempts"] = json!(status.attempts);
    object["member_id"] = json!(status.member_id);
    object["held_ms"] = json!(status.held_ms);
    object["due_ms"] = json!(status.due_ms);
    object["cause"] = json!(status.cause);
    object["reason"] = json!(status.reason);
    object["blocks"] = json!(status.blocks);
}

/// Returns the ID of a task as a JSON object.
pub(super) fn id_object(id: &TaskId) -> Value {
    json!({ "type": "task", "task": id.to_string(), "queue": id.queue, "partition": id.partition, "offset": id.offset })
}

fn object(id: &TaskId, found: &TaskStatus) -> Value {
    let mut object = id_object(id);
    put_status(&mut object, id, &found.status);
    put_bytes(&mut object, "result", found.result.as_deref());
    object
}

fn sentence(id: &TaskId, status: &RecordStatus) -> String {
    let state = match status.state {
        RecordState::Available => "available: it waits for a member",
        RecordState::Blocked => "blocked: it waits for an earlier record of its key",
        RecordState::Backoff => "in backoff",
        RecordState::Skipped => "skipped: the queue's filter excludes it, or it is for another queue",
        RecordState::Forgotten => "forgotten: it was settled long ago, or is before the start of the queue or a seek",
        state => state.name(),
    };
    let mut parts = vec![format!("task {id} is {state}")];
    if status.attempts > 0 {
        parts.push(Counted(status.attempts.into(), "failed attempt", "failed attempts").to_string());
    }
    parts.extend(details(status));
    parts.join("; ")
}
