//! The page of mirrors, with their topics, groups and resting queues.

use std::cmp::Reverse;

use futures_util::future::try_join_all;
use maud::{Html, html};
use tidelog_client::{MirrorDescription, MirrorState};
use tidelog_command::views::mirrors::{Summary, by_topic, offsets_of, problems, settings};

use super::components::form::name_search;
use super::components::number::{count, known};
use super::components::table::{capped, numbers, text};
use super::components::time::span;
use super::view::{Shown, View};

const PROBLEMS_MAX: usize = 20;

pub(super) async fn show(view: View<'_>) -> Shown {
    let admin = view.client.admin();
    let listed = admin.list_mirrors().await?;
    let mirrors = try_join_all(listed.iter().map(|mirror| admin.describe_mirror(&mirror.name))).await?;
    Ok(html! {
        h1 { "Mirrors" }
        @if !mirrors.is_empty() { (name_search(view.parameter("name"))) }
        section data-live id="mirrors" {
            @for mirror in &mirrors { (described(view, mirror)) }
            @if mirrors.is_empty() { p.hint { "There are none. To copy another cluster, run: tidelog mirror create NAME" } }
        }
    })
}

fn described(view: View<'_>, it: &MirrorDescription) -> Html {
    let part = view.parameter("name").to_lowercase();
    let is_wanted = |name: &str| name.to_lowercase().contains(&part);
    let mut topics: Vec<_> = by_topic(&it.partitions).filter(|(topic, _)| is_wanted(topic)).collect();
    topics.sort_by_cached_key(|(_, partitions)| Reverse(Summary::of(partitions).state.max(MirrorState::Copying)));
    let topics = topics.into_iter().map(|(topic, partitions)| {
        let summary = Summary::of(partitions);
        let behind = html! { @if let Some(ms) = summary.behind_ms { (span(ms)) } };
        vec![view.names.topic_link(topic), count(partitions.len()), state(summary), known(summary.lag), behind]
    });
    let groups: Vec<_> = it.groups.iter().filter(|group| is_wanted(&group.name)).collect();
    let groups = groups.into_iter().map(|group| {
        let there = if group.has_members_at_source { "running" } else { "stopped" };
        vec![html! { (group.name) }, html! { (offsets_of(group)) }, html! { (there) }]
    });
    let queues: Vec<_> = it.queues.iter().filter(|queue| is_wanted(&queue.name)).collect();
    let queues = queues
        .into_iter()
        .map(|it| vec![html! { (it.name) }, view.names.topic_link(&it.topic), count(it.schedules.len())]);
    let name = &it.mirror.name;
    let columns = [text("Topic"), numbers("Partitions"), text("State"), numbers("Lag"), numbers("Behind")];
    html! {
        h2 { (name) ": " (state(Summary::of_mirror(it))) }
        p.hint { (settings(&it.mirror)) }
        @for problem in problems(it).iter().take(PROBLEMS_MAX) { p.problem { (problem) } }
        (capped(&format!("Topics of {name}"), &columns, topics, "No topic matches."))
        @if groups.len() > 0 {
            (capped(&format!("Groups of {name}"), &[text("Group"), text("Offsets"), text("At the source")], groups, ""))
        }
        @if queues.len() > 0 {
            (capped(&format!("Queues of {name}"), &[text("Resting queue"), text("Topic"), numbers("Schedules")], queues, ""))
        }
    }
}

fn state(summary: Summary) -> Html {
    html! { span.problem[summary.state >= MirrorState::Paused] { (summary.state) } }
}
