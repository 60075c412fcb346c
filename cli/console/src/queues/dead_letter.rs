//! The page that shows one dead letter and lets the user edit it.

use maud::{Html, html};
use tidelog_client::{DeadLetter, FailedAttempt, Queue};
use tidelog_command::views::queues::{is_redriven, letter_name};
use tidelog_proto::queue::DLQ_PREFIX;

use super::task;
use crate::components::form::{Form, read_only};
use crate::components::table::{Column, stacked, text, times};
use crate::components::time::moment;
use crate::content::{Codec, Readable, Schemas, facts};
use crate::records::{Typed, from_fields};
use crate::request::{FieldError, Parameters};
use crate::view::{Failure, Shown, View};

/// The largest record value that can be edited. URL encoding can triple its size, and a submitted form is limited to
/// 256 KiB.
const EDITED_BYTES_MAX: usize = 64 * 1024;

const MISSING: &str = "There is no such dead letter. It may have been redriven or dropped.";

const COLUMNS: [Column; 4] = [times("Time"), text("Member"), text("Cause"), text("Reason")];

pub(super) async fn show(view: View<'_>, queue: &Queue, (partition, offset): (u32, u64)) -> Shown {
    let letter = queue.dead_letters().await?.get(partition, offset).await?;
    let letter = letter.ok_or_else(|| Failure::NotFound(MISSING.to_owned()))?;
    let failure = |it: &FailedAttempt| {
        vec![moment(it.time_ms), html! { (it.member) }, html! { (it.cause) }, html! { div.free { (it.reason) } }]
    };
    let failures: Vec<_> = letter.history.iter().map(failure).collect();
    let readable = view.codec(queue.topic()).read(letter.record.clone()).await;
    Ok(html! {
        h1 {
            (view.names.queue_link(queue.name())) ": "
            a href={ "/queues/" (queue.name()) "/dlq" } { "dead letter" } " " (letter_name(&letter))
        }
        dl.facts {
            dt { "Cause" } dd { (letter.cause) }
            @if !letter.reason.is_empty() { dt { "Reason" } dd { (letter.reason) } }
            dt { "Failures" } dd { (letter.attempts) }
        }
        @if let Some(cause) = &letter.incomplete { p.problem { "The value and the headers are not stored: " (cause) } }
        (facts(&readable, |header| !header.starts_with(DLQ_PREFIX)))
        @if view.may_change { (forms(view, queue, &letter, &readable).await) }
        @else { (read_only("tidelog queue dlq")) }
        h2 { "Last failures" }
        (stacked("Last failures", &COLUMNS, &failures, "None are recorded."))
    })
}

async fn forms(view: View<'_>, queue: &Queue, letter: &DeadLetter, readable: &Readable) -> Html {
    let (form, address) = (Form::new("edit", view.refusal), address(queue.name(), letter));
    let is_small = readable.value_bytes().is_none_or(|value| value.len() <= EDITED_BYTES_MAX);
    let keeps_types = view.codec(queue.topic()).keeps_types(readable).await;
    let warning = html! {
        p.hint.whole {
            "The edited record is produced to topic " (queue.topic()) ", so its consumer groups read it too."
        }
    };
    html! {
        form.apart method="post" action={ (address) "/redrive" } {
            button { "Redrive" }
            button.danger formaction={ (address) "/drop" } { "Drop" }
            (Form::new("apply", view.refusal).problem())
        }
        @if let Some(typed) = Typed::of(readable, is_redriven).filter(|_| is_small && keeps_types) {
            @let fields = html! { (typed.fields(form, &view.codec(queue.topic()), &html! {})) (warning) };
            @let button = html! { button { "Redrive as edited" } };
            (form.section("edit", "Edit", &format!("{address}/edit"), &fields, &button))
        } @else {
            (form.problem())
            p.hint {
                "The record is too large for a form, is not plain text, or has another schema. To edit it, run "
                code { "tidelog queue dlq " (queue.name()) " edit" }
            }
        }
    }
}

/// Redrives a dead letter with the user's edits, and returns the URL of the new task's page.
pub(super) async fn edit(
    queue: &Queue,
    schemas: &Schemas,
    (partition, offset): (u32, u64),
    fields: &Parameters,
) -> Result<String, FieldError> {
    let letters = queue.dead_letters().await?;
    let letter = letters.get(partition, offset).await?.ok_or_else(|| FieldError::form(MISSING))?;
    let original = Codec::new(schemas, queue.topic()).read(letter.record.clone()).await;
    let edited = from_fields(schemas, queue.topic(), fields, Some(&original)).await?;
    let id = letters.redrive_edited(&letter, edited).await?;
    Ok(format!("{}?done=edited", task::address(&id)))
}

/// Returns the URL of a dead letter's page.
pub(super) fn address(queue: &str, letter: &DeadLetter) -> String {
    format!("/queues/{queue}/dlq/{}/{}", letter.record.partition, letter.record.offset)
}
