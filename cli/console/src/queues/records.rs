//! The sections of a queue's page that show records: failing keys, upcoming deliveries, and the record search.

use std::cmp::Reverse;

use maud::{Html, html};
use tidelog_client::{Queue, RecordSelection, RecordState, RecordStatus};
use tidelog_command::views::queues::{Summary, config};

use super::browse::{self, Found, Listed};
use crate::components::form::{Field, Form, Refusal};
use crate::components::number::number;
use crate::components::table::{Column, numbers, stacked, text};
use crate::components::time::{moment_seconds, span, zone};
use crate::content::{Codec, Query, RecordFilter, Shape, key_line, unfolding};
use crate::request::{FieldError, Parameters, optional};
use crate::view::View;

/// How many records are sampled to build the tables of failing keys and of upcoming deliveries.
const SAMPLE_RECORDS: u32 = 500;

/// The maximum number of rows in the table of failing keys and in the table of upcoming deliveries.
const TOP_ROWS: usize = 10;

/// A longer name of a queue is left out of the task IDs in a table, to leave room for the values.
const NAME_BYTES_MAX: usize = 20;

const COLUMNS: [Column; 6] =
    [text("Task"), text("State"), numbers("Failures"), text("Key"), text("Value"), text("Details")];

pub(super) async fn sections(view: View<'_>, queue: &Queue, codec: &Codec<'_>, summary: &Summary) -> Html {
    let has_failures = summary.sum(|partition| partition.backoff + partition.blocked) > Some(0);
    let has_delays = summary.sum(|partition| partition.delayed) > Some(0);
    let is_blocked_by_dead = config(queue.listing(), "on_dead_letter") == "block" && has_failures;
    let (backoff, unsettled, mut delayed, found) = tokio::join!(
        sample(queue, codec, vec![RecordState::Backoff], has_failures),
        // With an empty state list, the result includes a dead record only if it blocks its key. Asking for the state
        // `Dead` would return all dead records.
        sample(queue, codec, Vec::new(), is_blocked_by_dead),
        sample(queue, codec, vec![RecordState::Delayed], has_delays),
        search(view.parameters, queue, codec),
    );
    let dead = unsettled.records.iter().filter(|listed| listed.status.state == RecordState::Dead);
    let mut failing: Vec<&Listed> = backoff.records.iter().chain(dead).collect();
    failing.sort_by_key(|listed| Reverse((listed.status.blocks, listed.status.attempts)));
    delayed.records.sort_by_key(|listed| listed.status.due_ms);
    let refusal = Refusal::of("search", view.parameters, found.as_ref().err());
    html! {
        @if !failing.is_empty() {
            section id="failing" {
                h2 { "Failing keys" }
                (rows("Failing keys", queue, failing.into_iter().take(TOP_ROWS), ""))
                (top_hint("The records that block the most others, or failed most often", &backoff))
            }
        }
        @if !delayed.records.is_empty() {
            section id="schedule" {
                h2 { "Due next" }
                (rows("Due next", queue, delayed.records.iter().take(TOP_ROWS), ""))
                (top_hint("The delayed records that are due next", &delayed))
            }
        }
        section id="records" {
            h2 { "Records" }
            (form(view, refusal.as_ref()))
            @if let Ok(found) = &found {
                (found.skipped.warning(codec.outage()))
                (rows("Records", queue, found.records.iter(), found.when_empty()))
                (found.footer(view.parameters, &format!("tidelog queue records {}", queue.name())))
            }
        }
    }
}

/// Renders details of a record's delivery state: which member holds it, when it is due, how many records it blocks, and
/// why it last failed.
pub(super) fn details(status: &RecordStatus) -> Html {
    html! {
        @if let Some(member) = &status.member_id {
            div.free { "Held by " (member) " for " (span(status.held_ms.unwrap_or_default())) }
        }
        @if let Some(cause) = &status.cause {
            div.free {
                (cause) @if let Some(reason) = status.reason.as_ref().filter(|it| !it.is_empty()) { ": " (reason) }
            }
        }
        @if let Some(due_ms) = status.due_ms { div { "Due at " (moment_seconds(due_ms)) " " (zone()) } }
        @if status.blocks > 0 { div { "Blocks " (number(status.blocks)) " of its key" } }
    }
}

/// Reads the first records that are in one of `states`. On an error, returns no records: the search section of the same
/// page reports the error.
async fn sample(queue: &Queue, codec: &Codec<'_>, states: Vec<RecordState>, is_needed: bool) -> Found {
    if !is_needed {
        return Found::default();
    }
    let selection = RecordSelection { states, ..RecordSelection::default() };
    let pages = queue.records(selection).page_size(SAMPLE_RECORDS + 1);
    Found::read(pages, RecordFilter::for_queue(&Query::All, codec), SAMPLE_RECORDS).await.unwrap_or_default()
}

fn top_hint(order: &str, sample: &Found) -> Html {
    html! {
        p.hint { (order) @if !sample.is_complete() { ", among the first " (sample.records.len()) " by offset" } "." }
    }
}

async fn search(parameters: &Parameters, queue: &Queue, codec: &Codec<'_>) -> Result<Found, FieldError> {
    let state = optional(parameters, "state", |name| RecordState::from_name(name).ok_or("there is no such state"))?;
    let selection = RecordSelection {
        states: state.into_iter().collect(),
        member: optional(parameters, "member", str::parse)?,
        ..RecordSelection::default()
    };
    Found::search(queue, codec, selection, parameters).await
}

fn form(view: View<'_>, refusal: Option<&Refusal>) -> Html {
    let form = Form::new("search", refusal);
    let field =
        |label, name, placeholder| Field { label, name, placeholder, value: view.parameter(name), ..Field::default() };
    let states = RecordState::ALL.map(|state| (state.name(), state.name()));
    html! {
        form method="get" action="#records" role="search" {
            (form.input(browse::filter_field(view.parameter("filter"), "a text, or key == \"u7\"")))
            (form.select(field("State", "state", ""), &[&[("", "unsettled")][..], &states[..]].concat()))
            (form.input(field("Held by", "member", "a member or a client")))
            button { "Show" }
            (form.problem())
        }
    }
}

fn rows<'a>(caption: &str, queue: &Queue, records: impl Iterator<Item = &'a Listed>, when_empty: &str) -> Html {
    let prefix = if queue.name().len() <= NAME_BYTES_MAX { queue.name() } else { "…" };
    let row = |Listed { readable, status }: &Listed| {
        let position = format!("{}/{}", readable.record.partition, readable.record.offset);
        vec![
            html! { a href={ "/queues/" (queue.name()) "/tasks/" (position) } { (prefix) "/" (position) } },
            html! { (status.state) },
            number(status.attempts.into()),
            key_line(readable, Shape::Automatic),
            unfolding(readable, Shape::Automatic, |_| true, &details(status)),
            html! { div.line.remark { (details(status)) } },
        ]
    };
    stacked(caption, &COLUMNS, &records.map(row).collect::<Vec<_>>(), when_empty)
}
