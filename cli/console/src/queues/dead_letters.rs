//! The list of a queue's dead letters.

use maud::{Html, html};
use tidelog_client::{DeadLetter, DeadLetters, Queue, RecordSelection};
use tidelog_command::views::queues::{Queues, letter_name};
use tidelog_proto::queue::DLQ_PREFIX;
use tokio::time::Instant;

use super::browse::{self, Found};
use super::{dead_letter, redrive};
use crate::components::form::{Form, Refusal};
use crate::components::number::{known, number};
use crate::components::table::{Column, numbers, stacked, text, times};
use crate::components::time::moment_seconds;
use crate::content::{Codec, Readable, Shape, key_line, unfolding};
use crate::view::{ANSWER_TIMEOUT, Shown, View};

const COLUMNS: [Column; 6] =
    [text("Record"), times("Last failure"), numbers("Failures"), text("Key"), text("Value"), text("Cause")];

pub(super) async fn show(view: View<'_>, queues: &Queues<'_>, queue: &Queue) -> Shown {
    let (name, letters) = (queue.name(), queue.dead_letters().await?);
    let count = queues.dead_letters(queue.listing(), Instant::now() + ANSWER_TIMEOUT).await;
    let topic = letters.queue().topic();
    Ok(html! {
        section data-live id="dead-letters" {
            h1 { (view.names.queue_link(name)) ": dead letters" }
            p {
                b { (known(count)) } " in topic " (view.names.topic_link(topic))
                ", neither redriven nor dropped."
            }
        }
        @if !view.is_refresh { (section(view, name, &letters, &view.codec(queue.topic())).await) }
    })
}

async fn section(view: View<'_>, queue: &str, letters: &DeadLetters, codec: &Codec<'_>) -> Html {
    // If a form was rejected, take the search and dry-run parameters from its fields. The user then sees the same page
    // as before.
    let parameters = view.refusal.map_or(view.parameters, |refusal| &refusal.fields);
    let view = View { parameters, ..view };
    let search = Found::search(letters.queue(), codec, RecordSelection::default(), parameters);
    let (found, dry_run) = tokio::join!(search, redrive::dry_run(view, queue, letters, codec));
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
                @let rows: Vec<_> = found.records.iter().map(|it| row(queue, &it.readable)).collect();
                (found.skipped.warning(codec.outage()))
                (stacked("Dead letters", &COLUMNS, &rows, found.when_empty()))
                (found.footer(parameters, &format!("tidelog queue dlq {queue}")))
            }
        }
    }
}

fn row(queue: &str, readable: &Readable) -> Vec<Html> {
    let letter = &DeadLetter::from(readable.record.clone());
    let cause = html! { div.free { (letter.cause) @if !letter.reason.is_empty() { ": " (letter.reason) } } };
    vec![
        html! { a href=(dead_letter::address(queue, letter)) { (letter_name(letter)) } },
        html! { @if let Some(last) = letter.history.last() { (moment_seconds(last.time_ms)) } },
        number(letter.attempts.into()),
        key_line(readable, Shape::Automatic),
        unfolding(readable, Shape::Automatic, |header| !header.starts_with(DLQ_PREFIX), &cause),
        html! { div.line.remark { (cause) } },
    ]
}
