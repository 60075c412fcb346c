//! The list of queues.

use maud::{Html, html};
use tidelog_command::views::queues::{Queues, Summary, ready};

use super::changes;
use crate::components::form::name_search;
use crate::components::number::{known, known_rate};
use crate::components::table::{Column, numbers, table, text};
use crate::components::time::span;
use crate::view::{ANSWER_TIMEOUT, Shown, View};

/// The maximum number of queues that are listed.
pub(super) const QUEUES_MAX: usize = 200;

/// The columns. Those that fit on a phone show whether a queue needs attention.
const COLUMNS: [Column; 14] = [
    text("Queue"),
    numbers("Ready"),
    numbers("Unread"),
    numbers("Dead letters"),
    text("Topic"),
    numbers("Acquired"),
    numbers("Delayed"),
    numbers("Backoff"),
    numbers("Blocked"),
    numbers("In/s"),
    numbers("Accepted/s"),
    numbers("Oldest"),
    text("Trend"),
    numbers("Members"),
];

pub(super) async fn show(view: View<'_>, queues: &Queues<'_>) -> Shown {
    let name = view.parameter("name").to_lowercase();
    let mut named = queues.sources();
    named.retain(|queue| view.names.contains(&queue.name, &name));
    let summaries = queues.summaries(&named[..named.len().min(QUEUES_MAX)], ANSWER_TIMEOUT).await;
    let when_empty = if queues.listings.is_empty() {
        "There are none. To create one, run: tidelog queue create NAME --topic TOPIC"
    } else {
        "No queue has this in its name."
    };
    Ok(html! {
        @if !view.is_refresh {
            h1 { "Queues" }
            (name_search(view.parameter("name")))
        }
        section data-live id="queues" {
            (queues_table(view, &summaries, when_empty))
            @if named.len() > QUEUES_MAX {
                p.hint {
                    "Only the first " (QUEUES_MAX) " of " (named.len()) " queues are listed. Search by name for others."
                }
            }
            @if !summaries.is_empty() {
                p.hint {
                    "Rates and the trend of the backlog cover the last minute. In/s counts all records of the topic. "
                    "Unread records may turn out to be ready, delayed, blocked or filtered out."
                }
            }
        }
        @if view.may_change && !view.is_refresh {
            (changes::create_form(view, &view.client.admin().list_topics(false).await?))
        }
    })
}

pub(crate) fn queues_table(view: View<'_>, queues: &[Summary], when_empty: &str) -> Html {
    table("Queues", &COLUMNS, queues.iter().map(|queue| row(view, queue)), when_empty)
}

fn row(view: View<'_>, queue: &Summary) -> Vec<Html> {
    let (name, topic) = (&queue.listing.name, &queue.listing.topic);
    let flow = view.history.queue_flow(name);
    vec![
        html! {
            (view.names.queue_link(name))
            @if queue.state() != "active" { " " span.problem.word { (queue.state()) } }
        },
        known(queue.sum(ready)),
        known(queue.sum(|partition| partition.unread)),
        html! { @match queue.dead_letters {
            Some(_) => { a href={ "/queues/" (name) "/dlq" } { (known(queue.dead_letters)) } },
            None => "–",
        } },
        view.names.topic_link(topic),
        known(queue.sum(|partition| partition.acquired)),
        known(queue.sum(|partition| partition.delayed)),
        known(queue.sum(|partition| partition.backoff)),
        known(queue.sum(|partition| partition.blocked)),
        known_rate(flow.map(|flow| flow.produced)),
        known_rate(flow.map(|flow| flow.accepted)),
        html! { @if let Some(age_ms) = queue.oldest_age_ms() { (span(age_ms)) } },
        html! { @if let Some(flow) = flow { (flow.trend) } },
        known(queue.member_count()),
    ]
}
