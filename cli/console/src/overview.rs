//! The overview page: health, alerts, rates, lagging groups and brokers.

use std::cmp::Reverse;

use maud::{Markup, html};
use tidelog_client::{AdminError, GroupListing, TopicListing};

use super::alerts::{self, Alerts};
use super::brokers::brokers_table;
use super::components::number::{count, number, rate, size};
use super::components::table::table;
use super::groups;
use super::view::{ANSWER_TIMEOUT, Shown, View};
use crate::views::brokers::Brokers;
use crate::views::health::{Findings, look_at};

/// Maximum number of groups that are listed.
const GROUPS_MAX: usize = 5;

pub(super) async fn show(view: View<'_>) -> Shown {
    let admin = view.client.admin();
    let brokers = Brokers::ask(&admin, ANSWER_TIMEOUT);
    let (findings, brokers, topics, groups) =
        tokio::join!(look_at(view.client), brokers, admin.list_topics(false), admin.list_groups());
    let brokers = brokers?;
    Ok(html! {
        section data-live id="health" {
            h1 { "Overview" }
            (health(&findings, &alerts::of(&brokers)))
        }
        section data-live id="numbers" { (numbers(view, &findings, &brokers, &topics, &groups)) }
        section data-live id="traffic" { (view.history.traffic_chart()) }
        section data-live id="late-groups" { (late_groups(&groups)) }
        section data-live id="brokers" {
            h2 { "Brokers" }
            (brokers_table(&brokers))
        }
        section data-live id="latency" { @if let Some(chart) = view.history.latency_chart() { (chart) } }
    })
}

fn health(findings: &Findings, alerts: &Alerts) -> Markup {
    html! {
        @if findings.problems.is_empty() && alerts.count == 0 {
            p.healthy {
                "The cluster is healthy: every broker answers, every partition has a leader, no replica lags far "
                "behind, and no alert is active."
            }
        } @else if findings.problems.is_empty() {
            p.problem { "Alerts are active. Every broker answers, and every partition has a leader." }
        } @else {
            p.problem { "The cluster has problems:" }
            ul { @for (problem, _) in &findings.problems { li { (problem) } } }
        }
        @if alerts.count > 0 { (alerts.list("")) }
    }
}

fn numbers(
    view: View<'_>,
    findings: &Findings,
    brokers: &Brokers,
    topics: &Result<Vec<TopicListing>, AdminError>,
    groups: &Result<Vec<GroupListing>, AdminError>,
) -> Markup {
    let stored: u64 = brokers.statuses.iter().flatten().filter_map(|status| Some(status.data_dir?.log_bytes)).sum();
    let records = view.history.latest().and_then(|sample| sample.records);
    let unknown = || html! { "–" };
    let tile = |name: &str, address: &str, value: Markup| {
        html! { div { dt { @if address.is_empty() { (name) } @else { a href=(address) { (name) } } } dd { (value) } } }
    };
    html! {
        dl.numbers {
            (tile("Brokers", "/brokers", count(findings.broker_count)))
            (tile("Topics", "/topics", topics.as_ref().map_or_else(|_| unknown(), |topics| count(topics.len()))))
            (tile("Partitions", "", count(findings.partition_count)))
            (tile("Groups", "/groups", groups.as_ref().map_or_else(|_| unknown(), |groups| count(groups.len()))))
            (tile("Stored, all replicas", "", size(stored)))
            (tile("Records in per second", "", records.map_or_else(unknown, |[taken, _]| rate(taken))))
            (tile("Records out per second", "", records.map_or_else(unknown, |[_, given]| rate(given))))
        }
    }
}

/// Lists lagging groups, starting with the group that has the oldest unread record.
fn late_groups(groups: &Result<Vec<GroupListing>, AdminError>) -> Markup {
    let groups = match groups {
        Ok(groups) => groups,
        Err(error) => return html! { p.problem { "The groups cannot be listed: " (error) } },
    };
    let mut late: Vec<&GroupListing> =
        groups.iter().filter(|group| group.lag.is_some_and(|lag| lag.records > 0)).collect();
    late.sort_by_key(|group| Reverse(group.lag.map(|lag| (lag.age_ms, lag.records))));
    html! {
        @if !late.is_empty() {
            h2 { "Lagging groups" }
            (table("Lagging groups", &groups::COLUMNS, late.iter().take(GROUPS_MAX).map(|it| groups::row(it)), ""))
            @if late.len() > GROUPS_MAX {
                p.hint { a href="/groups" { "All " (number(groups.len() as u64)) " groups" } }
            }
        }
    }
}
