//! The page of one queue.

use maud::{Html, html};
use tidelog_client::{Operation, Queue, QueueListing, QueueMember, QueuePartition};
use tidelog_command::views::queues::{Queues, Summary, filter_of, ready};
use tokio::time::Instant;

use super::{changes, records, schedules, seek, task};
use crate::components::number::{known, number, offset_link, size};
use crate::components::table::{numbers, table, text, times};
use crate::components::time::{moment_seconds, span};
use crate::configs::{self, Config};
use crate::request::encoded;
use crate::view::{ANSWER_TIMEOUT, View};

const SECTIONS: [(&str, &str); 7] = [
    ("members", "Members"),
    ("partitions", "Partitions"),
    ("schedules", "Schedules"),
    ("records", "Records"),
    ("tasks", "Tasks"),
    ("seek", "Seek"),
    ("configs", "Configs"),
];

pub(super) async fn show(view: View<'_>, queues: &Queues<'_>, queue: &Queue) -> Html {
    let (name, listing) = (queue.name(), queue.listing());
    let summary = queues.summary(listing, Instant::now() + ANSWER_TIMEOUT).await;
    let codec = view.codec(queue.topic());
    html! {
        (view.names.heading(name))
        nav.sections aria-label="Sections" {
            @for (id, title) in SECTIONS { a href={ "#" (id) } { (title) } }
            @if listing.dead_letter_topic.is_some() { a href={ "/queues/" (name) "/dlq" } { "Dead letters" } }
        }
        section data-live id="queue" {
            (head(view, &summary))
            @if view.may_change_group(Operation::Alter, name) { (changes::pause_form(view, name, summary.is_paused())) }
            @if let Some(charts) = view.history.queue_charts(name) { (charts) }
        }
        section data-live id="members" {
            @if let Some(described) = &summary.described { h2 { "Members" } (members(name, &described.members)) }
        }
        section data-live id="partitions" {
            @if let Some(described) = &summary.described {
                h2 { "Partitions" }
                (partitions(queue.topic(), &described.partitions))
            }
        }
        section data-live id="schedules" { h2 { "Schedules" } (schedules::section(view, queue, &codec).await) }
        // Skip these sections in an automatic refresh, because they read records, which is expensive.
        @if !view.is_refresh {
            (records::sections(view, queue, &codec, &summary).await)
            (task::section(view, name, &codec))
            (seek::section(view, queue).await)
            (configs_section(view, listing))
            @if view.may_change_group(Operation::Delete, name) { (changes::delete_form(view, name)) }
        }
    }
}

fn head(view: View<'_>, queue: &Summary) -> Html {
    let QueueListing { name, topic, dead_letter_topic, .. } = &queue.listing;
    let tile = |title: &str, state: &str, count: fn(&QueuePartition) -> u64| {
        html! { div { dt { a href={ "?state=" (state) "#records" } { (title) } } dd { (known(queue.sum(count))) } } }
    };
    html! {
        p {
            "Delivers the records of topic " (view.names.topic_link(topic))
            @if let Some(filter) = filter_of(&queue.listing) { " that match " code { (filter) } }
            "."
        }
        @if queue.is_paused() { p.problem { "The queue is paused: it delivers no records." } }
        @if queue.is_suspended {
            p.problem { "The queue is suspended: its owner lacks permissions, so it writes no dead letters." }
        }
        @match queue.sum(|partition| partition.is_full.into()) {
            None => p.problem { "The counts are unknown: a partition has no leader, or its leader does not answer." },
            Some(0) => {},
            Some(_) => p.problem { "A partition is full: its new records wait until others are settled." },
        }
        dl.numbers {
            (tile("Ready", "available", ready))
            div { dt { "Unread" } dd { (known(queue.sum(|partition| partition.unread))) } }
            (tile("Acquired", "acquired", |partition| partition.acquired))
            (tile("Delayed", "delayed", |partition| partition.delayed))
            (tile("Backoff", "backoff", |partition| partition.backoff))
            (tile("Blocked", "blocked", |partition| partition.blocked))
            (tile("Accepted", "done", |partition| partition.accepted))
            @if dead_letter_topic.is_some() {
                div { dt { a href={ "/queues/" (name) "/dlq" } { "Dead letters" } } dd { (known(queue.dead_letters)) } }
            }
            @if let Some(age_ms) = queue.oldest_age_ms() { div { dt { "Oldest" } dd { (span(age_ms)) } } }
        }
    }
}

fn members(queue: &str, members: &[QueueMember]) -> Html {
    let row = |member: &QueueMember| {
        vec![
            html! { a href={ "?member=" (encoded(&member.member_id)) "#records" } { (member.member_id) } },
            html! { (member.client_id) },
            number(member.acquired),
            html! { @if member.acquired > 0 { (span(member.held_ms)) } },
        ]
    };
    let columns = [text("Member"), text("Client"), numbers("Acquired"), numbers("Oldest held for")];
    let when_empty = format!("There are none. To start one, run: tidelog queue consume {queue}");
    table("Members", &columns, members.iter().map(row), &when_empty)
}

fn partitions(topic: &str, partitions: &[QueuePartition]) -> Html {
    let row = |partition: &QueuePartition| {
        vec![
            html! { @if partition.is_full { span.problem.word { "full" } " " } (partition.partition) },
            number(ready(partition)),
            number(partition.unread),
            number(partition.acquired),
            number(partition.delayed),
            number(partition.backoff),
            number(partition.blocked),
            html! { @if let Some(age_ms) = partition.oldest_age_ms { (span(age_ms)) } },
            html! { @if let Some(due_ms) = partition.next_due_ms { (moment_seconds(due_ms)) } },
            offset_link(topic, partition.partition, partition.first_unsettled_offset),
            number(partition.end_offset),
            size(partition.state_bytes),
        ]
    };
    let columns = [
        numbers("Partition"),
        numbers("Ready"),
        numbers("Unread"),
        numbers("Acquired"),
        numbers("Delayed"),
        numbers("Backoff"),
        numbers("Blocked"),
        numbers("Oldest"),
        times("Next due"),
        numbers("First unsettled"),
        numbers("End"),
        numbers("State size"),
    ];
    table("Partitions", &columns, partitions.iter().map(row), "No partition has a leader.")
}

fn configs_section(view: View<'_>, queue: &QueueListing) -> Html {
    let listed = queue.configs.iter().map(|(key, (value, is_default))| Config {
        key,
        value,
        set_by: (!is_default).then_some("queue"),
        is_read_only: false,
    });
    let listed: Vec<Config<'_>> = listed.collect();
    let may_change = view.may_change_group(Operation::Alter, &queue.name);
    html! {
        section id="configs" { h2 { "Configs" } (configs::list(&listed, may_change)) }
        @if may_change { (configs::form(view, &listed, &format!("/queues/{}/configs", queue.name))) }
    }
}
