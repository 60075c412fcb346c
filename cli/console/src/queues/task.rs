//! Submits, shows and cancels tasks.

use maud::{Html, html};
use tidelog_client::{Queue, QueueError, RecordSelection, RecordState, Task, TaskId, TaskStatus};
use tidelog_command::views::queues::{Delivery, priority};
use tidelog_command::views::values;
use tidelog_proto::text::{Basis, parse_time};
use tidelog_records::clock::clock;
use tokio::time::timeout;

use super::records::details;
use crate::components::form::{Field, Form};
use crate::content::{Codec, Part, Schemas, facts, whole};
use crate::records::{Typed, WRITE_TIMEOUT, from_fields};
use crate::request::{FieldError, Parameters, optional};
use crate::view::{Failure, Shown, View};

/// Renders two forms: one to look up a task, and one to submit a task.
pub(super) fn section(view: View<'_>, queue: &str, codec: &Codec<'_>) -> Html {
    let (form, address) = (Form::new("submit", view.refusal), format!("/queues/{queue}/tasks"));
    let input = |label, name, placeholder| form.input(Field { label, name, placeholder, ..Field::default() });
    let fields = html! {
        (Typed::default().fields(form, codec, &input("Message ID", "message_id", "none")))
        (input("Delay", "delay", "none; or 5m"))
        (input("Or deliver at", "at", "2027-03-01T06:30:00Z"))
        (input("Expires after it is due", "ttl", "never; or 1h"))
        (input("Priority", "priority", "0 to 9"))
    };
    let example = format!("{queue}/0/1842");
    let id = Field { label: "Task ID", name: "id", placeholder: &example, is_required: true, ..Field::default() };
    html! {
        section id="tasks" {
            h2 { "Tasks" }
            form method="get" action=(address) { (Form::new("task", None).input(id)) button { "Show the status" } }
        }
        @if view.may_change {
            (form.section("submit", "Submit a task", &address, &fields, &html! { button { "Submit" } }))
        }
    }
}

/// Submits a task and returns the URL of its page.
pub(super) async fn submit(queue: &Queue, schemas: &Schemas, fields: &Parameters) -> Result<String, FieldError> {
    let delivery = Delivery {
        delay: optional(fields, "delay", values::seconds)?,
        at: optional(fields, "at", zoned_time_ms)?,
        ttl: optional(fields, "ttl", values::seconds)?,
        priority: optional(fields, "priority", priority)?,
        message_id: optional(fields, "message_id", str::parse)?,
    };
    if delivery.delay.is_some() && delivery.at.is_some() {
        return Err(FieldError::new("at", "a delay and a time exclude each other"));
    }
    let record = from_fields(schemas, queue.topic(), fields, None).await?;
    let submitted = timeout(WRITE_TIMEOUT, queue.submit(delivery.apply(record))).await;
    let task =
        submitted.map_err(|_| FieldError::form("the brokers did not answer; the task may still be stored"))??;
    Ok(format!("{}?done=submitted", address(task.id())))
}

/// Shows the task whose ID is in the URL parameter `id`.
pub(super) async fn find(view: View<'_>, queue: &Queue) -> Shown {
    let id = view.parameter("id").parse::<TaskId>().ok().filter(|id| id.queue == queue.name());
    let wanted = || Failure::NotFound(format!("There is no such task. An ID is such as {}/0/1842.", queue.name()));
    let id = id.ok_or_else(wanted)?;
    show(view, queue, (id.partition, id.offset)).await
}

pub(super) async fn show(view: View<'_>, queue: &Queue, (partition, offset): (u32, u64)) -> Shown {
    let task = task(queue, (partition, offset))?;
    let TaskStatus { status, result } = task.status().await?;
    let selection = RecordSelection { states: RecordState::ALL.into(), ..RecordSelection::record(partition, offset) };
    Ok(html! {
        h1 { (view.names.queue_link(queue.name())) ": task " (task.id()) }
        (Form::new("cancel", view.refusal).problem())
        section data-live id="task" {
            dl.numbers {
                div { dt { "State" } dd { (status.state) } }
                @if status.attempts > 0 { div { dt { "Failures" } dd { (status.attempts) } } }
            }
            (details(&status))
            @if view.may_change && !status.state.is_final() {
                form.actions.apart method="post" action={ (address(task.id())) "/cancel" } {
                    button { "Cancel the task" }
                }
            }
            @if result.is_some() { h2 { "Result" } (whole(result.as_deref(), &Part::Stored)) }
        }
        @if !view.is_refresh {
            h2 { "Record" }
            @match queue.records(selection).collect(1).await?.pop() {
                Some(listed) => (facts(&view.codec(queue.topic()).read(listed.record).await, |_| true)),
                None => p.empty { "The record is no longer in the topic." },
            }
        }
    })
}

/// Cancels a task and returns the URL of its page.
pub(super) async fn cancel(queue: &Queue, position: (u32, u64)) -> Result<String, FieldError> {
    let task = task(queue, position)?;
    if !task.cancel().await? {
        return Err(FieldError::form("the task has already ended, or is being cancelled"));
    }
    Ok(format!("{}?done=cancelled", address(task.id())))
}

/// Returns the URL of a task's page.
pub(super) fn address(id: &TaskId) -> String {
    format!("/queues/{}/tasks/{}/{}", id.queue, id.partition, id.offset)
}

fn task(queue: &Queue, (partition, offset): (u32, u64)) -> Result<Task, QueueError> {
    queue.task(&TaskId { queue: queue.name().to_owned(), partition, offset })
}

/// Parses a time, which must include a date and a time zone. Without a zone it would be ambiguous, because the broker
/// does not know the browser's time zone.
fn zoned_time_ms(text: &str) -> Result<i64, String> {
    let time = parse_time(text, &clock()).map_err(|error| error.to_string())?;
    let wanted = || "add the date and the time zone, as in 2027-03-01 06:30 +01:00".to_owned();
    (time.basis == Basis::Text).then_some(time.ms).ok_or_else(wanted)
}
