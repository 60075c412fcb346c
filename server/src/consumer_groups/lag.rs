//! The lag of consumer groups, computed periodically from the log end offsets reported by partition leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1::broker_client::BrokerClient;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{BrokerId, Offset};
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::coordinator::ConsumerGroup;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::group_lags::{GroupLag, LagResult};
use crate::clock::now_ms;
use crate::fetch::list_offsets::list_offsets;
use crate::replicas::Node;

/// Interval between two measurements of the lag.
const INTERVAL: Duration = Duration::from_secs(10);

/// Timeout of a request to a leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of partitions queried per lag measurement. Groups that do not fit wait for the next measurement. A
/// group that exceeds the limit by itself is measured alone.
const PARTITIONS_MAX: usize = 2000;

/// The lag of a group in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartitionLag {
    Lag(GroupLag),
    /// The committed offset is beyond the end of the log, for example because the topic was recreated.
    BeyondEnd,
    Unknown,
}

/// Maximum number of partitions queried in one request.
const QUERIES_MAX: usize = 2000;

/// The committed offset of a group in a partition.
struct Place {
    group_id: GroupId,
    partition: LogIdentity,
    committed: Offset,
}

/// Computes the lag periodically.
pub(crate) async fn run(node: Arc<Node>) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        compute_lags(&node).await;
    }
}

async fn compute_lags(node: &Node) {
    let (groups, metadata) = (coordinated(node), node.metadata.state().borrow().clone());
    let last = node.lags.lock().last.take();
    let is_behind = |group: &&(GroupId, Arc<ConsumerGroup>)| last.as_ref().is_none_or(|last| group.0 > *last);
    let (mut places, mut results) = (BTreeMap::<BrokerId, Vec<Place>>::new(), BTreeMap::new());
    let mut left = PARTITIONS_MAX;
    for (group_id, group) in groups.iter().filter(is_behind) {
        if group.offsets().len() > left && left < PARTITIONS_MAX {
            node.lags.lock().last = results.last_key_value().map(|(group_id, _)| GroupId::clone(group_id));
            break;
        }
        left = left.saturating_sub(group.offsets().len());
        results.insert(group_id.clone(), Some(GroupLag::default()));
        for (partition, committed) in group.offsets() {
            if metadata.topic(partition.topic_id).is_none() {
                // The topic is deleted, and its committed offsets will be deleted soon.
                continue;
            }
            if let Some(leader) = leader_of(node, partition) {
                let place = Place { group_id: group_id.clone(), partition, committed: committed.offset };
                places.entry(leader).or_default().push(place);
            } else {
                results.insert(group_id.clone(), None);
            }
        }
    }
    let mut beyond_end = BTreeMap::new();
    let asked = places.into_iter().map(|(leader, places)| async move { (ask(node, leader, &places).await, places) });
    for (answers, places) in join_all(asked).await {
        for (place, answer) in places.iter().zip(answers.into_iter().chain(std::iter::repeat(PartitionLag::Unknown))) {
            let Some(lag) = results.get_mut(&place.group_id) else { continue };
            if answer == PartitionLag::BeyondEnd {
                beyond_end.entry(place.group_id.clone()).or_insert(place.partition);
            }
            // If the lag of one partition is unknown, the total is unknown too.
            *lag = match (*lag, answer) {
                (Some(sum), PartitionLag::Lag(partition)) => Some(GroupLag {
                    records: sum.records + partition.records,
                    age_ms: sum.age_ms.max(partition.age_ms),
                }),
                _ => None,
            };
        }
    }
    let there: BTreeSet<&GroupId> = groups.iter().map(|(group_id, _)| group_id).collect();
    let mut lags = node.lags.lock();
    lags.results.retain(|group_id, _| there.contains(group_id));
    for (group_id, lag) in results {
        let beyond_end = beyond_end.remove(&group_id);
        let result = lags.results.entry(group_id).or_default();
        *result = LagResult { lag: lag.unwrap_or(result.lag), is_known: lag.is_some(), beyond_end };
    }
}

/// Returns the groups that this broker coordinates, sorted by ID.
fn coordinated(node: &Node) -> Vec<(GroupId, Arc<ConsumerGroup>)> {
    let open: Vec<_> = node.partitions().values().cloned().collect();
    let led = open.iter().filter(|open| open.group.leadership().borrow().is_serving);
    let groups = led.filter_map(|open| open.group.coordinator()).flat_map(|coordinator| {
        coordinator.look(|groups| {
            let shared = groups.groups().filter_map(|(id, _)| Some((id.clone(), groups.snapshot(id)?)));
            shared.collect::<Vec<_>>()
        })
    });
    let mut groups: Vec<_> = groups.collect();
    groups.sort_by(|(one, _), (other, _)| one.cmp(other));
    groups
}

fn leader_of(node: &Node, partition: LogIdentity) -> Option<BrokerId> {
    let here = node.partitions().get(&partition).and_then(|open| open.group.leadership().borrow().leader);
    here.or_else(|| node.peers().leader(partition)?.leader)
}

/// Asks the broker `leader` for the lag at each committed offset in `places`. If the result is shorter than `places`,
/// the lag at the remaining places is unknown.
async fn ask(node: &Node, leader: BrokerId, places: &[Place]) -> Vec<PartitionLag> {
    let mut lags = Vec::with_capacity(places.len());
    for places in places.chunks(QUERIES_MAX) {
        let Ok(Ok(answer)) = timeout(ANSWER_TIMEOUT, list(node, leader, places)).await else { break };
        let now_ms = now_ms();
        // The response has two results for each partition: its log start offset and its log end offset.
        let lag_at = |(place, results): (&Place, &[v1::ListOffsetsResult])| {
            let (start, end) = (listed(results.first()?)?, listed(results.get(1)?)?);
            let records = lag_between(place.committed.get(), start.offset?, end.offset?);
            let age_ms = |since_ms: i64| now_ms.saturating_sub(since_ms).max(0).unsigned_abs();
            let lag = |records| PartitionLag::Lag(GroupLag { records, age_ms: end.waiting_since_ms.map_or(0, age_ms) });
            Some(records.map_or(PartitionLag::BeyondEnd, lag))
        };
        lags.extend(
            places.iter().zip(answer.results.chunks(2)).map(|place| lag_at(place).unwrap_or(PartitionLag::Unknown)),
        );
    }
    lags
}

fn listed(result: &v1::ListOffsetsResult) -> Option<&v1::ListedOffset> {
    match result.result.as_ref()? {
        v1::list_offsets_result::Result::Listed(listed) => Some(listed),
        v1::list_offsets_result::Result::Error(_) => None,
    }
}

/// Counts the records that are still in the log between a committed offset and the log end. Returns `None` if the
/// committed offset lies beyond the end.
fn lag_between(committed: u64, start: u64, end: u64) -> Option<u64> {
    end.max(start).checked_sub(committed).map(|lag| lag.min(end.saturating_sub(start)))
}

/// Queries three values for each partition: its log start offset, its log end offset, and when the first record not yet
/// committed by the group was appended.
async fn list(node: &Node, leader: BrokerId, places: &[Place]) -> Result<v1::ListOffsetsResponse, tonic::Status> {
    let query = |place: &Place, named: v1::NamedOffset, reader_offset: Option<u64>| v1::ListOffsetsQuery {
        topic: Some((&TopicSelector::Id(place.partition.topic_id)).into()),
        partition: place.partition.partition.get(),
        place: Some(v1::list_offsets_query::Place::Named(named.into())),
        reader_offset,
    };
    let both = |place: &Place| {
        let committed = Some(place.committed.get());
        [query(place, v1::NamedOffset::Earliest, None), query(place, v1::NamedOffset::Latest, committed)]
    };
    let isolation_level = v1::IsolationLevel::ReadUncommitted.into();
    let request = v1::ListOffsetsRequest { queries: places.iter().flat_map(both).collect(), isolation_level };
    if leader == node.config.node_id {
        return list_offsets(&node.path, request).await;
    }
    let channel = node.peers().channel(leader).await?;
    BrokerClient::new(channel).list_offsets(request).await.map(tonic::Response::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_counts_only_records_that_exist() {
        assert_eq!(lag_between(10, 200, 302), Some(102), "retention has deleted 190 records");
        assert_eq!(lag_between(250, 200, 302), Some(52));
        assert_eq!(lag_between(302, 200, 302), Some(0));
        assert_eq!(lag_between(303, 200, 302), None, "the topic was recreated");
        assert_eq!(lag_between(100, 302, 302), Some(0), "nothing is left");
    }
}
