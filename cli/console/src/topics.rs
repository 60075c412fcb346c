//! The pages of topics.

mod changes;
mod page;
mod replicas;
mod tab;
mod throughput;

use std::collections::BTreeMap;
use std::time::Duration;

use maud::{Html, html};
use tidelog_client::{Admin, OffsetSpec, TopicDescription};
use tidelog_command::topic_configs::config;
use tidelog_proto::text::DurationText;
use tidelog_raft::metadata::TopicConfigKey;
use tidelog_records::clock::now_ms;
use tokio::time::timeout;

pub(super) use self::changes::{add_partitions, alter, create, delete, delete_records};
pub(super) use self::page::show;
use self::replicas::Replicas;
pub(super) use self::tab::Tab;
use super::components::form::name_search;
use super::components::number::{count, known, known_rate, known_size};
use super::components::table::{Column, numbers, table, text};
use super::view::{Shown, View};

/// Maximum number of topics that are listed.
const TOPICS_MAX: usize = 500;

/// The topic list computes rates for at most this many partitions, because each partition needs its own requests.
const RATED_PARTITIONS_MAX: usize = 1000;

/// How long the page waits for the rates, so that a partition without a leader does not delay it.
const RATES_TIMEOUT: Duration = Duration::from_secs(1);

/// The window over which the topic list computes records per second.
const RATE_MS: i64 = 60_000;

const COLUMNS: [Column; 8] = [
    text("Topic"),
    numbers("Records/s"),
    numbers("Size"),
    numbers("Offsets"),
    numbers("Partitions"),
    numbers("Replicas"),
    text("Kept for"),
    text("Cleanup"),
];

pub(super) async fn list(view: View<'_>) -> Shown {
    let admin = view.client.admin();
    let topics = admin.list_topics(false).await?;
    let name = view.parameter("name").to_lowercase();
    let named: Vec<&str> =
        topics.iter().map(|topic| topic.name.as_str()).filter(|topic| view.names.contains(topic, &name)).collect();
    let described = admin.describe_topics(&named[..named.len().min(TOPICS_MAX)]).await;
    // A topic that was deleted meanwhile is left out.
    let described: Vec<TopicDescription> = described.into_iter().flatten().collect();
    let (replicas, rates) = tokio::join!(Replicas::of_leaders(&admin, &described), rates(&admin, &described));
    let rows = described.iter().map(|topic| row(view, topic, &replicas, rates.get(topic.name.as_str()).copied()));
    let when_empty = if topics.is_empty() {
        "There are none. To create one, run: tidelog topic create NAME"
    } else {
        "No topic has this in its name."
    };
    Ok(html! {
        @if !view.is_refresh {
            div.title {
                h1 { "Topics" }
                @if view.may_change { a.button href="#create" { "Create a topic" } }
            }
            (name_search(view.parameter("name")))
        }
        section data-live id="topics" {
            (table("Topics", &COLUMNS, rows, when_empty))
            @if named.len() > TOPICS_MAX {
                p.hint {
                    "Only the first " (TOPICS_MAX) " of " (named.len()) " topics are listed. Search by name for others."
                }
            }
        }
        @if view.may_change && !view.is_refresh { (changes::create_form(view)) }
    })
}

fn row(view: View<'_>, topic: &TopicDescription, replicas: &Replicas, records_a_second: Option<f64>) -> Vec<Html> {
    let unled = topic.partitions.iter().filter(|partition| partition.leader.is_none()).count();
    vec![
        html! {
            (view.names.topic_link(topic.name.as_str()))
            @if unled > 0 { " " span.problem { (unled) " without a leader" } }
        },
        known_rate(records_a_second),
        known_size(replicas.sum(topic, |replica| replica.log_bytes)),
        known(replicas.sum(topic, replicas::records_in)),
        count(topic.partitions.len()),
        html! { (topic.replication_factor) },
        retention(topic),
        html! { (config(topic, TopicConfigKey::CleanupPolicy).unwrap_or("–")) },
    ]
}

/// Shows the config `retention_ms`, or a dash if the visitor may not see it.
fn retention(topic: &TopicDescription) -> Html {
    html! { @match config(topic, TopicConfigKey::RetentionMs).map(str::parse::<u64>) {
        Some(Ok(ms)) => { data value=(ms) { (DurationText(Duration::from_millis(ms))) } },
        Some(Err(_)) => "forever",
        None => "–",
    } }
}

/// Returns the records per second of each topic in the last minute, based on record timestamps.
async fn rates(admin: &Admin, topics: &[TopicDescription]) -> BTreeMap<String, f64> {
    let partitions: Vec<(&str, u32)> = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.as_str(), it.partition.get())))
        .collect();
    if partitions.len() > RATED_PARTITIONS_MAX {
        return BTreeMap::new();
    }
    let places = [OffsetSpec::Timestamp(now_ms() - RATE_MS), throughput::LATEST];
    let queries: Vec<_> =
        partitions.iter().flat_map(|(topic, number)| places.map(|place| (*topic, *number, place))).collect();
    let listed = timeout(RATES_TIMEOUT, admin.list_offsets(queries)).await.unwrap_or_default();
    let mut rates = BTreeMap::<String, Option<f64>>::new();
    for ((topic, _), offsets) in partitions.into_iter().zip(listed.chunks(places.len())) {
        let records = match offsets {
            // `then.offset` is `None` if no record is that recent.
            [Ok(then), Ok(now)] => now.offset.map(|end| end.get() - then.offset.unwrap_or(end).min(end).get()),
            _ => None,
        };
        let sum = rates.entry(topic.to_owned()).or_insert(Some(0.0));
        *sum = sum.and_then(|sum| Some(sum + records? as f64 * 1000.0 / RATE_MS as f64));
    }
    rates.into_iter().filter_map(|(topic, rate)| Some((topic, rate?))).collect()
}
