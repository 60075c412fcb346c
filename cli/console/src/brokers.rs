//! The page of brokers and elections.

use maud::{Html, html};
use tidelog_client::{BrokerDescription, BrokerId, BrokerStatus, DataDirStatus, Election};
use tidelog_command::views::brokers::Brokers;

use super::components::number::{number, size};
use super::components::table::{Column, numbers, table, text, times};
use super::components::time::{moment_seconds, since};
use super::local_cluster::Faults;
use super::view::{ANSWER_TIMEOUT, Shown, View};

/// Maximum number of elections that are listed.
const ELECTIONS_MAX: usize = 20;

const COLUMNS: [Column; 10] = [
    numbers("Broker"),
    text("Address"),
    numbers("Leads"),
    numbers("Replicas"),
    numbers("Logs"),
    text("Disk"),
    text("Metadata"),
    text("Up for"),
    text("Rack"),
    text("Version"),
];

pub(super) fn brokers_table(brokers: &Brokers) -> Html {
    let row = |(broker, status): (&BrokerDescription, Option<&BrokerStatus>)| {
        let (role, rack) = (brokers.role(broker.id, ["leader", "voter", "learner"]), broker.rack.as_deref());
        let dir = status.and_then(|status| status.data_dir);
        vec![
            html! { (broker.id) },
            html! { (broker.address) },
            html! { @if let Some(status) = status { (number(status.leader_count.into())) } },
            html! { @if let Some(status) = status { (number(status.replica_count.into())) } },
            html! { @if let Some(dir) = dir { (size(dir.log_bytes)) } },
            html! {
                @if let Some(dir) = dir { (disk(broker.id, dir)) }
                @if status.is_none() { span.problem { "does not answer" } }
            },
            html! { (role) },
            html! { @if let Some(status) = status { (since(status.started_ms)) } },
            html! { (rack.unwrap_or("–")) },
            html! { @if let Some(status) = status { (status.version) } },
        ]
    };
    table("Brokers", &COLUMNS, brokers.all().map(row), "There are none.")
}

/// Lists recent elections, the newest first. Each broker keeps its elections in memory, so a restart clears them.
fn elections_table(view: View<'_>, brokers: &Brokers) -> Html {
    let answers = brokers.statuses.iter().flatten();
    let mut elections: Vec<(BrokerId, &Election)> =
        answers.flat_map(|broker| broker.elections.iter().map(|election| (broker.broker.id, election))).collect();
    elections.sort_by_key(|(_, election)| std::cmp::Reverse(election.time_ms));
    let row = |(broker, election): (BrokerId, &Election)| {
        vec![
            moment_seconds(election.time_ms),
            html! { @match &election.topic {
                Some(topic) => { (view.names.topic_link(topic.as_str())) " " (election.partition) },
                None => { "the cluster's metadata" },
            } },
            html! { (broker) },
            html! { (election.leader_epoch) },
        ]
    };
    let columns = [times("Time"), text("Partition"), numbers("New leader"), numbers("Epoch")];
    table("Elections", &columns, elections.into_iter().take(ELECTIONS_MAX).map(row), "There were none recently.")
}

pub(super) async fn show(view: View<'_>, local_cluster: Option<&Faults>) -> Shown {
    let brokers = Brokers::ask(&view.client.admin(), ANSWER_TIMEOUT).await?;
    Ok(html! {
        section data-live id="brokers" {
            h1 { "Brokers" }
            (brokers_table(&brokers))
            p.hint { "Cluster " code { (brokers.cluster.cluster_id) } }
        }
        @if let Some(cluster) = local_cluster { (cluster.section(view.refusal)) }
        section data-live id="elections" {
            h2 { "Elections" }
            (elections_table(view, &brokers))
        }
    })
}

/// Shows how full a disk is, and how many bytes are free. As in `df`, blocks reserved for the system count as neither
/// used nor free.
fn disk(broker: BrokerId, dir: DataDirStatus) -> Html {
    let used_bytes = dir.total_bytes.saturating_sub(dir.free_bytes);
    let percent = used_bytes.saturating_mul(100) / dir.total_bytes.max(1);
    html! {
        meter min="0" max="100" high="90" value=(percent) aria-label={ "Disk of broker " (broker) ", used" } {
            (percent) " %"
        }
        " " (percent) " %, " (size(dir.free_bytes)) " free"
    }
}
