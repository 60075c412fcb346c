//! Shows routes. A route is a consumer group whose offsets are marked with its target.

use std::collections::BTreeSet;

use maud::{Html, html};
use tidelog_client::{AdminError, GroupDescription, GroupListing, Operation, Resource, TopicListing};
use tidelog_command::views::routes::RouteMark;

use crate::components::form::name_search;
use crate::components::number::{known, number};
use crate::components::table::{Column, capped, numbers, text};
use crate::components::time::span;
use crate::lookups::Lookups;
use crate::request::encoded;
use crate::view::{Shown, View};

const COLUMNS: [Column; 7] = [
    text("Route"),
    text("From"),
    text("Into"),
    text("Filter"),
    numbers("Lag in records"),
    numbers("Oldest waits"),
    numbers("Instances"),
];

#[derive(Debug)]
struct Route {
    sources: BTreeSet<String>,
    /// The mark of the latest commit; `None` before the first one.
    mark: Option<RouteMark>,
}

pub(crate) async fn list(view: View<'_>) -> Shown {
    let admin = &view.client.admin();
    let (mut groups, topics) = tokio::try_join!(admin.list_groups(), admin.list_topics(false))?;
    let part = view.parameter("name").to_lowercase();
    groups.retain(|group| group.group_id.to_lowercase().contains(&part));
    let look_up = |index: usize| {
        let group = &groups[index];
        async move {
            let described = admin.describe_group(&group.group_id).await?;
            Ok::<_, AdminError>(Route::of(&group.group_id, &described).map(|route| (group, route)))
        }
    };
    let lookups = Lookups::run(groups.len(), look_up).await;
    let mut routes: Vec<_> = lookups.found.iter().flatten().collect();
    routes.sort_by_key(|(group, _)| &group.group_id);
    let rows = routes.iter().map(|(group, route)| route.row(view, group, &topics));
    let when_empty = "There are none. To start one, run: tidelog route NAME --from TOPIC --into TOPIC";
    Ok(html! {
        h1 { "Routes" }
        (name_search(view.parameter("name")))
        (lookups.warning("groups"))
        (capped("Routes", &COLUMNS, rows, when_empty))
    })
}

/// Describes the route of a group. Renders nothing for other groups.
pub(super) async fn summary(view: View<'_>, name: &str, group: &GroupDescription) -> Shown {
    let Some(route) = Route::of(name, group) else { return Ok(html! {}) };
    let topics = view.client.admin().list_topics(false).await?;
    Ok(html! {
        p {
            "This group is a " a href="/routes" { "route" } ". "
            @if group.members.is_empty() { span.problem { "It is stopped." } }
        }
        dl.facts {
            dt { "From" } dd { (route.sources(view)) }
            dt { "Into" } dd { (route.target(view, &topics)) }
            dt { "Filter" } dd { (route.filter()) }
        }
    })
}

impl Route {
    fn of(name: &str, group: &GroupDescription) -> Option<Self> {
        let commits = group.partitions.iter().filter_map(|partition| partition.committed.as_ref());
        let marks = commits.filter_map(|commit| Some((commit.time_ms, RouteMark::parse(&commit.metadata)?)));
        let mark = marks.max_by_key(|(time_ms, _)| *time_ms).map(|(_, mark)| mark);
        let client_prefix = format!("route-{name}@");
        let is_running = group.members.iter().any(|member| member.client_id.starts_with(&client_prefix));
        let sources = group.partitions.iter().filter_map(|partition| Some(partition.topic.as_ref()?.to_string()));
        (mark.is_some() || is_running).then(|| Self { sources: sources.collect(), mark })
    }

    fn row(&self, view: View<'_>, group: &GroupListing, topics: &[TopicListing]) -> Vec<Html> {
        vec![
            html! {
                a href={ "/groups/" (encoded(&group.group_id)) } { (group.group_id) }
                @if group.member_count == 0 { " " span.problem.word { "stopped" } }
            },
            self.sources(view),
            self.target(view, topics),
            html! { div.free { (self.filter()) } },
            known(group.lag.map(|lag| lag.records)),
            html! { @if let Some(lag) = group.lag { (span(lag.age_ms)) } },
            number(group.member_count.into()),
        ]
    }

    fn sources(&self, view: View<'_>) -> Html {
        html! { @for topic in &self.sources { div { (view.names.topic_link(topic)) } } }
    }

    /// Links the target by its ID: the target of a mirror often has the name of its source.
    fn target(&self, view: View<'_>, topics: &[TopicListing]) -> Html {
        let Some(mark) = &self.mark else { return html! { span.hint { "unknown before the first commit" } } };
        let namesake = topics.iter().find(|topic| topic.name.as_str() == mark.topic);
        if namesake.is_some_and(|topic| topic.id.to_string() == mark.topic_id) {
            return view.names.topic_link(&mark.topic);
        }
        let is_visible = view.may(Operation::Describe, Resource::Topic(&mark.topic));
        html! { (mark.topic) @if is_visible { span.hint { " in another cluster, or deleted" } } }
    }

    fn filter(&self) -> Html {
        match &self.mark {
            Some(RouteMark { filter_text: Some(filter), .. }) => html! { code { (filter) } },
            Some(RouteMark { filter: 0, .. }) => html! { span.hint { "none" } },
            Some(_) => html! { span.hint { "set, but its text is not recorded" } },
            None => html! { "–" },
        }
    }
}
