//! Finds the running routes and the mirrors that would bring a route's records back to its sources.
//!
//! Only the route's own clusters are asked, and only for what its user may describe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use tidelog_client::{Client, GroupDescription, TopicListing};
use tidelog_command::error::RouteError;
use tidelog_command::views::routes::RouteMark;
use tokio::time::timeout;

/// A slow lookup must not stop a route.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const LOOKUPS_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    cluster: String,
    topic: String,
}

/// A way that records take.
#[derive(Debug)]
struct Flow {
    from: Place,
    to: Place,
    /// The checksum of its filter; 0 without one.
    filter: u32,
    /// The route or the mirror, for the error.
    by: String,
}

/// Returns what the client ID of a route ends with. `cluster` is that of the target, if it is another.
pub(super) fn signature(cluster: Option<&str>, into: &str, filter: Option<&str>, decoding: &str) -> String {
    format!("#{:08x}", checksum(&(json!([cluster, into, filter]).to_string() + decoding)))
}

pub(super) fn checksum(text: &str) -> u32 {
    let mut checksum = flate2::Crc::new();
    checksum.update(text.as_bytes());
    checksum.sum()
}

/// Refuses a route from `sources` to the target that `mark` names, in `other` if that is another cluster.
pub(super) async fn check(
    own: &Client,
    other: Option<&Client>,
    sources: &[&str],
    mark: &RouteMark,
) -> Result<(), RouteError> {
    if sources.is_empty() {
        return Ok(());
    }
    let mut flows = Vec::new();
    drop(timeout(LOOKUP_TIMEOUT, find_flows(&[own].into_iter().chain(other).collect::<Vec<_>>(), &mut flows)).await);
    let target = Place { cluster: other.unwrap_or(own).cluster_id(), topic: mark.topic.clone() };
    // Routes with two different filters may select different records, which is how two clusters share a topic.
    let filters: BTreeSet<_> =
        if mark.filter == 0 { flows.iter().map(|flow| flow.filter).collect() } else { [mark.filter].into() };
    for filter in filters {
        let mut reached = BTreeSet::from([&target]);
        let mut left = vec![&target];
        while let Some(place) = left.pop() {
            for flow in flows.iter().filter(|flow| flow.from == *place && [0, filter].contains(&flow.filter)) {
                if flow.to.cluster == own.cluster_id() && sources.contains(&flow.to.topic.as_str()) {
                    return Err(RouteError::Loop { by: flow.by.clone(), topic: flow.to.topic.clone() });
                }
                left.extend(reached.insert(&flow.to).then_some(&flow.to));
            }
        }
    }
    Ok(())
}

async fn find_flows(clients: &[&Client], flows: &mut Vec<Flow>) {
    let mut topics = BTreeMap::new();
    for client in clients {
        let cluster = client.cluster_id();
        for mirror in client.admin().list_mirrors().await.unwrap_or_default() {
            for topic in mirror.topics.iter().filter(|topic| !topic.is_promoted) {
                let place = |cluster: &String| Place { cluster: cluster.clone(), topic: topic.name.clone() };
                let by = format!("mirror {}", mirror.name);
                flows.extend(topic.origins.iter().map(|it| Flow {
                    from: place(it),
                    to: place(&cluster),
                    filter: 0,
                    by: by.clone(),
                }));
            }
        }
        topics.insert(cluster, client.admin().list_topics(false).await.unwrap_or_default());
    }
    for client in clients {
        let admin = &client.admin();
        let running = admin.list_groups().await.unwrap_or_default().into_iter().filter(|group| group.member_count > 0);
        let lookups = running.map(|it| async move { (admin.describe_group(&it.group_id).await, it.group_id) });
        let mut groups = stream::iter(lookups).buffer_unordered(LOOKUPS_MAX);
        while let Some((group, name)) = groups.next().await {
            flows.extend(
                group.ok().and_then(|it| flows_of(&name, &it, &client.cluster_id(), &topics)).unwrap_or_default(),
            );
        }
    }
}

/// Returns the flows of a group in `cluster`; `None` unless it is a route into one of `topics`.
fn flows_of(
    name: &str,
    group: &GroupDescription,
    cluster: &str,
    topics: &BTreeMap<String, Vec<TopicListing>>,
) -> Option<Vec<Flow>> {
    let member = group.members.iter().find(|member| member.client_id.starts_with(&format!("route-{name}@")))?;
    let commits = group.partitions.iter().filter_map(|partition| partition.committed.as_ref());
    let mark = commits.max_by_key(|commit| commit.time_ms).and_then(|commit| RouteMark::parse(&commit.metadata));
    let mut all = topics.iter().flat_map(|(of, topics)| topics.iter().map(move |topic| (of, topic)));
    let (of, target) = all.find(|(of, topic)| match &mark {
        Some(mark) => mark.topic_id == topic.id.to_string(),
        // Before its first commit, only the signature tells where a route without a filter writes.
        None => member.client_id.ends_with(&signature((*of != cluster).then_some(of), topic.name.as_str(), None, "")),
    })?;
    let assigned = group.partitions.iter().filter_map(|partition| partition.topic.as_ref()).map(ToString::to_string);
    let sources: BTreeSet<_> =
        assigned.filter(|_| member.topic_pattern.is_some()).chain(member.topics.clone()).collect();
    let flow = |topic| Flow {
        from: Place { cluster: cluster.to_owned(), topic },
        to: Place { cluster: of.clone(), topic: target.name.to_string() },
        filter: mark.as_ref().map_or(0, |mark| mark.filter),
        by: format!("route {name}"),
    };
    Some(sources.into_iter().map(flow).collect())
}
