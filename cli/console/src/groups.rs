//! The pages of consumer groups: members, committed offsets and lag.

pub(super) mod deletion;
pub(super) mod routes;
pub(super) mod seek;

use maud::{Html, html};
use tidelog_client::{GroupDescription, GroupListing, GroupMember, GroupPartition, Operation};
use tidelog_command::views::groups::{Behind, look_up_all};
use tidelog_command::views::text::listed;

use super::components::number::{count, known, offset_link};
use super::components::table::{Column, numbers, table, text};
use super::components::time::span;
use super::request::encoded;
use super::view::{Failure, Shown, View};

pub(super) const COLUMNS: [Column; 5] =
    [text("Group"), numbers("Lag in records"), numbers("Oldest waits"), numbers("Members"), numbers("Partitions")];

pub(super) fn row(group: &GroupListing) -> Vec<Html> {
    vec![
        html! { a href={ "/groups/" (encoded(&group.group_id)) } { (group.group_id) } },
        known(group.lag.map(|lag| lag.records)),
        html! { @if let Some(lag) = group.lag { (span(lag.age_ms)) } },
        known(Some(group.member_count.into())),
        known(Some(group.offset_count.into())),
    ]
}

pub(super) async fn list(view: View<'_>) -> Shown {
    let groups = view.client.admin().list_groups().await?;
    let when_empty = "There are none. To create one, run: tidelog consume TOPIC --group NAME";
    Ok(html! {
        section data-live id="groups" {
            h1 { "Groups" }
            (table("Groups", &COLUMNS, groups.iter().map(row), when_empty))
            @if !groups.is_empty() { p.hint { "The number of partitions counts those with a committed offset." } }
        }
    })
}

pub(super) async fn show(view: View<'_>, group_id: &str) -> Shown {
    let admin = view.client.admin();
    // Check the list first: describing a group that does not exist would create the internal coordinator topic.
    let groups = admin.list_groups().await?;
    if groups.iter().all(|group| group.group_id != group_id) {
        return Err(Failure::NotFound(format!("There is no group {group_id}.")));
    }
    let group = admin.describe_group(group_id).await?;
    let lags: Vec<Option<Behind>> =
        look_up_all(&admin, &group).await.into_iter().map(|behind| behind.ok().flatten()).collect();
    Ok(html! {
        section data-live id="group" {
            div.title {
                h1 { (group_id) }
                @if view.may_change_group(Operation::Delete, group_id) {
                    a.button.second-choice href="#delete-group" { "Delete…" }
                }
            }
            (routes::summary(view, group_id, &group).await?)
            (numbers_of(&group, &lags))
            @if let Some(chart) = view.history.group_chart(group_id) { (chart) }
        }
        section data-live id="partitions" {
            h2 { "Partitions" }
            (partitions(view, &group, &lags))
        }
        section data-live id="members" {
            h2 { "Members" }
            (members(&group))
        }
        @if !view.is_refresh {
            (seek::section(view, group_id, &group.members).await)
            (deletion::section(view, group_id, &group.members))
        }
    })
}

fn numbers_of(group: &GroupDescription, lags: &[Option<Behind>]) -> Html {
    let committed = group.partitions.iter().zip(lags);
    let committed = committed.filter(|(partition, _)| partition.topic.is_some() && partition.committed.is_some());
    // The total lag is unknown if the lag of any partition is unknown.
    let behind: Option<u64> = committed.map(|(_, lag)| lag.as_ref()?.records()).sum();
    html! {
        dl.numbers {
            div { dt { "Lag in records" } dd { (known(behind)) } }
            div { dt { "Members" } dd { (count(group.members.len())) } }
            div { dt { "Coordinator" } dd { (group.coordinator) } }
        }
    }
}

fn partitions(view: View<'_>, group: &GroupDescription, lags: &[Option<Behind>]) -> Html {
    let row = |(partition, lag): (&GroupPartition, &Option<Behind>)| {
        vec![
            html! { @match &partition.topic {
                Some(topic) => (view.names.topic_link(topic.as_str())),
                None => { span.hint { "deleted" } },
            } },
            html! { (partition.partition) },
            known(lag.and_then(|lag| lag.records())),
            html! { @if let Some(age_ms) = lag.and_then(|lag| lag.behind_ms) { (span(age_ms)) } },
            html! { @if let Some(trend) = lag.and_then(|lag| lag.trend()) { (trend) } },
            match (&partition.topic, partition.committed.as_ref().map(|committed| committed.offset.get())) {
                (Some(topic), Some(offset)) => offset_link(topic.as_str(), partition.partition.get(), offset),
                (_, offset) => known(offset),
            },
            known(lag.map(|lag| lag.end())),
            html! { @match &partition.member_id { Some(member) => (member), None => span.hint { "none" } } },
            html! { @if let Some(topic) = &partition.topic {
                a href={ "?topics=" (topic) "&partition=" (partition.partition) "#seek" } { "Reset" }
            } },
        ]
    };
    let columns = [
        text("Topic"),
        numbers("Partition"),
        numbers("Lag in records"),
        numbers("Oldest waits"),
        text("Trend"),
        numbers("Committed"),
        numbers("End"),
        text("Member"),
        text("Offset"),
    ];
    table("Partitions", &columns, group.partitions.iter().zip(lags).map(row), "The group has no partitions.")
}

/// Lists the names by which users can find and stop members.
fn member_names(members: &[GroupMember]) -> String {
    listed(members.iter().map(|member| member.instance_id.as_ref().unwrap_or(&member.member_id)))
}

fn members(group: &GroupDescription) -> Html {
    let row = |member: &GroupMember| {
        let reads = group.partitions.iter().filter(|partition| partition.member_id.as_ref() == Some(&member.member_id));
        vec![
            html! { (member.member_id) },
            html! { (member.client_id) },
            html! { (member.instance_id.as_deref().unwrap_or_default()) },
            count(reads.count()),
        ]
    };
    let columns = [text("Member"), text("Client"), text("Instance"), numbers("Partitions")];
    table("Members", &columns, group.members.iter().map(row), "The group has no members.")
}
