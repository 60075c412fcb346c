//! The overview page: health, alerts, rates, lagging groups, queues and brokers.

use std::cmp::Reverse;

use maud::{Html, html};
use tidelog_client::{AdminError, GroupListing, QueueError, TopicListing};
use tidelog_command::views::brokers::Brokers;
use tidelog_command::views::health::{Findings, look_at};
use tidelog_command::views::queues::{Summary, unsettled};

use super::alerts::{self, Alerts};
use super::brokers::brokers_table;
use super::components::number::{count, known, number, rate, size};
use super::components::table::table;
use super::view::{ANSWER_TIMEOUT, Shown, View};
use super::{groups, queues};

/// Maximum number of groups that are listed.
const GROUPS_MAX: usize = 5;

/// Maximum number of queues that are listed.
const QUEUES_MAX: usize = 5;

/// The queues that were looked up, and the number of all queues.
type Queues = Result<(Vec<Summary>, usize), QueueError>;

pub(super) async fn show(view: View<'_>) -> Shown {
    let admin = view.client.admin();
    let brokers = Brokers::ask(&admin, ANSWER_TIMEOUT);
    let queues = queues::busiest(view.client, None);
    let (findings, brokers, topics, groups, queues) =
        tokio::join!(look_at(view.client), brokers, admin.list_topics(false), admin.list_groups(), queues);
    let brokers = brokers?;
    Ok(html! {
        section data-live id="health" {
            h1 { "Overview" }
            (health(&findings, &alerts::of(&brokers)))
        }
        section data-live id="numbers" { (numbers(view, &findings, &brokers, &topics, &groups, &queues)) }
        section data-live id="traffic" { (view.history.traffic_chart()) }
        section data-live id="late-groups" { (late_groups(&groups)) }
        section data-live id="busy-queues" { (busy_queues(view, &queues)) }
        section data-live id="brokers" {
            h2 { "Brokers" }
            (brokers_table(&brokers))
        }
        section data-live id="latency" { @if let Some(chart) = view.history.latency_chart() { (chart) } }
    })
}

fn health(findings: &Findings, alerts: &Alerts) -> Html {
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
            ul { @for (problem, _) in &findings.problems { li { (folded(problem)) } } }
        }
        @if alerts.count > 0 { (alerts.list("")) }
    }
}

/// Shows what is wrong. The cause and the remedy, which follow it in the text, unfold on a click.
fn folded(problem: &str) -> Html {
    let end = [": ", " ("].into_iter().filter_map(|sign| problem.find(sign)).min();
    html! { @match end {
        Some(end) => { details { summary { (problem[..end]) } p.hint { (problem) } } },
        None => (problem),
    } }
}

fn numbers(
    view: View<'_>,
    findings: &Findings,
    brokers: &Brokers,
    topics: &Result<Vec<TopicListing>, AdminError>,
    groups: &Result<Vec<GroupListing>, AdminError>,
    queues: &Queues,
) -> Html {
    let (up, all) = (brokers.statuses.iter().flatten().count(), brokers.statuses.len());
    // A sum over some of the queues would pass for the total.
    let total = |count: fn(&Summary) -> Option<u64>| {
        let queues = queues.as_ref().ok().filter(|(queues, all)| queues.len() == *all);
        known(queues.and_then(|(queues, _)| queues.iter().map(count).sum()))
    };
    let dead_letters =
        |queue: &Summary| queue.listing.dead_letter_topic.as_ref().map_or(Some(0), |_| queue.dead_letters);
    let stored: u64 = brokers.statuses.iter().flatten().filter_map(|status| Some(status.data_dir?.log_bytes)).sum();
    let records = view.history.latest().and_then(|sample| sample.records);
    let unknown = || html! { "–" };
    let tile = |name: &str, address: &str, value: Html| {
        html! { div { dt { @if address.is_empty() { (name) } @else { a href=(address) { (name) } } } dd { (value) } } }
    };
    html! {
        dl.numbers {
            (tile("Brokers up", "/brokers", html! { span.problem[up < all] { (up) " of " (all) } }))
            (tile("Topics", "/topics", topics.as_ref().map_or_else(|_| unknown(), |topics| count(topics.len()))))
            (tile("Partitions", "", count(findings.partition_count)))
            (tile("Groups", "/groups", groups.as_ref().map_or_else(|_| unknown(), |groups| count(groups.len()))))
            @if !matches!(queues, Ok((_, 0))) {
                (tile("Backlog of queues", "/queues", total(|queue| queue.sum(unsettled))))
                (tile("Dead letters", "/queues", total(dead_letters)))
            }
            (tile("Stored, all replicas", "", size(stored)))
            (tile("Records in per second", "", records.map_or_else(unknown, |[taken, _]| rate(taken))))
            (tile("Records out per second", "", records.map_or_else(unknown, |[_, given]| rate(given))))
        }
    }
}

/// Lists lagging groups, starting with the group that has the oldest unread record.
fn late_groups(groups: &Result<Vec<GroupListing>, AdminError>) -> Html {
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

/// Lists the queues with the most unsettled records and dead letters.
fn busy_queues(view: View<'_>, queues: &Queues) -> Html {
    html! { @match queues {
        Ok((_, 0)) => {},
        Ok((queues, all)) => {
            h2 { "Queues" }
            (queues::queues_table(view, &queues[..queues.len().min(QUEUES_MAX)], ""))
            @if *all > QUEUES_MAX { p.hint { a href="/queues" { "All " (count(*all)) " queues" } } }
        },
        Err(error) => { p.problem { "The queues cannot be listed: " (error) } },
    } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_shows_its_first_clause() {
        let shown = folded("broker 2 at h:1 does not answer (refused: (os error 111)): restart it").into_string();
        assert!(shown.contains("<summary>broker 2 at h:1 does not answer</summary>"), "{shown}");
        assert!(shown.contains("restart it"), "{shown}");
        assert_eq!(folded("no leader").into_string(), "no leader");
    }
}
