//! The list of a queue's dead letters.

use maud::{Markup, html};
use tidelog_client::{DeadLetter, DeadLetters, Queue, RecordSelection};
use tokio::time::Instant;

use super::browse::{self, Found, PAGE_RECORDS};
use super::{dead_letter, redrive};
use crate::console::components::form::{Form, Refusal};
use crate::console::components::number::{known, number};
use crate::console::components::table::{Column, numbers, stacked, text, times};
use crate::console::components::time::moment_seconds;
use crate::console::records::content;
use crate::console::request::{FieldError, Parameters};
use crate::console::view::{ANSWER_TIMEOUT, Shown, View};
use crate::views::queues::{Queues, letter_name};

const COLUMNS: [Column; 6] =
    [text("Record"), times("Last failure"), numbers("Failures"), text("Key"), text("Value"), text("Cause")];

pub(super) async fn show(view: View<'_>, queues: &Queues<'_>, queue: &Queue) -> Shown {
    let (name, letters) = (queue.name(), queue.dead_letters().await?);
    let count = queues.dead_letters(queue.listing(), Instant::now() + ANSWER_TIMEOUT).await;
    let topic = letters.queue().topic();
    Ok(html! {
        section data-live id="dead-letters" {
            h1 { a href={ "/queues/" (name) } { (name) } ": dead letters" }
            p {
                b { (known(count)) } " in topic " a href={ "/topics/" (topic) } { (topic) }
                ", neither redriven nor dropped."
            }
        }
        @if !view.is_refresh { (section(view, name, &letters).await) }
    })
}

async fn section(view: View<'_>, queue: &str, letters: &DeadLetters) -> Markup {
    // If a form was rejected, take the search and dry-run parameters from its fields. The user then sees the same page
    // as before.
    let parameters = view.refusal.map_or(view.parameters, |refusal| &refusal.fields);
    let view = View { parameters, ..view };
    let (found, dry_run) = tokio::join!(search(parameters, letters), redrive::dry_run(view, queue, letters));
    let refusal = Refusal::of("search", parameters, found.as_ref().err().or(dry_run.as_ref().err()));
    let form = Form::new("search", refusal.as_ref());
    let example = "a text, or header.tidelog-dlq-reason ~ \"429\"";
    html! {
        section id="records" {
            form method="get" action={ "/queues/" (queue) "/dlq" } role="search" {
                (form.input(browse::filter_field(view.parameter("filter"), example)))
                button { "Show" }
                button.second-choice name="dry_run" value="redrive" { "Redrive: dry run" }
                button.second-choice name="dry_run" value="drop" { "Drop: dry run" }
                (form.problem())
            }
            (Form::new("apply", view.refusal).problem())
            @if let Ok(Some(dry_run)) = dry_run { (dry_run) }
            @if let Ok(found) = found {
                @let rows: Vec<_> = found.records.iter().map(|it| row(queue, &it.record.clone().into())).collect();
                (stacked("Dead letters", &COLUMNS, &rows, found.when_empty()))
                (found.footer(parameters, &format!("tidelog queue dlq {queue}")))
            }
        }
    }
}

async fn search(parameters: &Parameters, letters: &DeadLetters) -> Result<Found, FieldError> {
    let selection = RecordSelection { filter: browse::filter(parameters)?, ..RecordSelection::default() };
    Found::read(letters.queue(), selection, browse::start(parameters), PAGE_RECORDS).await
}

fn row(queue: &str, letter: &DeadLetter) -> Vec<Markup> {
    vec![
        html! { a href=(dead_letter::address(queue, letter)) { (letter_name(letter)) } },
        html! { @if let Some(last) = letter.history.last() { (moment_seconds(last.time_ms)) } },
        number(letter.attempts.into()),
        html! { div.key { (content(letter.record.key.as_deref(), "")) } },
        content(letter.record.value.as_deref(), ""),
        html! { div.free { (letter.cause) @if !letter.reason.is_empty() { ": " (letter.reason) } } },
    ]
}
