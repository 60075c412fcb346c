//! The lag of consumer groups, computed periodically from the offsets that partition leaders report.
//!
//! Each measurement covers all groups. It asks once for the start and the end of each partition, and for an append time
//! only where a group lags and has committed since the last measurement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::coordinator::ConsumerGroup;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::group_lags::SharedLags;
use super::group_lags::{AppendTimes, GroupLag, GroupLags, LagResult};
use crate::replicas::Node;

/// Interval between two measurements of the lag.
const INTERVAL: Duration = Duration::from_secs(10);

/// Timeout of a request to a leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of queries in one request.
const QUERIES_MAX: usize = 2000;

/// The lag of a group in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartitionLag {
    Lag(GroupLag),
    /// The committed offset is beyond the end of the log, for example because the topic was recreated.
    BeyondEnd,
    Unknown,
}

/// What the leaders have reported. What is missing is unknown.
#[derive(Default)]
struct Reported {
    /// The log start offset and the log end offset of each partition.
    ranges: BTreeMap<LogIdentity, (u64, u64)>,
    appended_ms: AppendTimes,
}

/// The committed offsets of all groups, by partition.
type Committed = BTreeMap<LogIdentity, BTreeSet<u64>>;

/// Computes the lag periodically.
pub(crate) async fn run(node: Arc<Node>, latest: Arc<SharedLags>) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        compute_lags(&node, &latest).await;
    }
}

/// Measures the lag of all groups that this broker coordinates.
pub async fn compute_lags(node: &Node, latest: &SharedLags) {
    let started = Instant::now();
    let groups = coordinated(node);
    let metadata = node.metadata.state().borrow().clone();

    // The committed offsets of a deleted topic will be deleted soon.
    let exists = |partition: &LogIdentity| metadata.topic(partition.topic_id).is_some();
    let mut committed = Committed::new();
    for (partition, offset) in groups.iter().flat_map(|(_, group)| group.offsets()) {
        committed.entry(partition).or_default().insert(offset.offset.get());
    }
    let mut by_leader = BTreeMap::<BrokerId, Committed>::new();
    for (partition, offsets) in committed {
        if let Some(leader) = leader_of(node, partition).filter(|_| exists(&partition)) {
            by_leader.entry(leader).or_default().insert(partition, offsets);
        }
    }

    let earlier = std::mem::take(&mut latest.lock().appended_ms);
    let mut reported = Reported::default();
    let asked = Vec::from_iter(by_leader.iter().map(|(leader, committed)| ask(node, *leader, committed, &earlier)));
    for answer in join_all(asked).await {
        reported.ranges.extend(answer.ranges);
        reported.appended_ms.extend(answer.appended_ms);
    }

    let now_ms = node.clock().now_ms();
    let mut results = BTreeMap::new();
    for (group_id, group) in groups {
        let mut result = LagResult { is_known: true, ..LagResult::default() };
        for (partition, offset) in group.offsets().filter(|(partition, _)| exists(partition)) {
            match reported.lag(partition, offset.offset.get(), now_ms) {
                PartitionLag::Lag(GroupLag { records, age_ms }) => {
                    result.lag =
                        GroupLag { records: result.lag.records + records, age_ms: result.lag.age_ms.max(age_ms) };
                }
                // If the lag of one partition is unknown, the total is unknown too.
                PartitionLag::Unknown => result.is_known = false,
                PartitionLag::BeyondEnd => {
                    result.is_known = false;
                    result.beyond_end = result.beyond_end.or(Some(partition));
                }
            }
        }
        results.insert(group_id, result);
    }

    // A group whose lag is unknown now keeps its last known value.
    let mut lags = latest.lock();
    for (group_id, result) in results.iter_mut().filter(|(_, result)| !result.is_known) {
        result.lag = lags.results.get(group_id).map_or_default(|last| last.lag);
    }
    *lags = GroupLags { results, appended_ms: reported.appended_ms, measured: Some(started) };
}

impl Reported {
    fn lag(&self, partition: LogIdentity, committed: u64, now_ms: i64) -> PartitionLag {
        let Some(&(start, end)) = self.ranges.get(&partition) else { return PartitionLag::Unknown };
        match (lag_between(committed, start, end), self.appended_ms.get(&(partition, committed.max(start)))) {
            (None, _) => PartitionLag::BeyondEnd,
            (Some(0), _) => PartitionLag::Lag(GroupLag::default()),
            (Some(_), None) => PartitionLag::Unknown,
            (Some(records), Some(since_ms)) => {
                let age_ms = since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms).max(0).unsigned_abs());
                PartitionLag::Lag(GroupLag { records, age_ms })
            }
        }
    }
}

/// Counts the groups that this broker coordinates.
pub(crate) fn group_count(node: &Node) -> usize {
    node.all_groups().iter().map(|groups| groups.coordinator.look(|state| state.groups().len())).sum()
}

/// Counts the groups that this broker coordinates, and whose lag is unknown or not measured yet.
pub fn unknown_count(node: &Node, latest: &SharedLags) -> usize {
    let mut committing = Vec::new();
    for groups in node.all_groups() {
        groups.coordinator.look(|state| {
            let with_offsets = state.groups().filter(|(_, group)| group.offsets().len() > 0);
            committing.extend(with_offsets.map(|(group_id, _)| group_id.clone()));
        });
    }
    let lags = latest.lock();
    committing.iter().filter(|group_id| lags.of(group_id).is_none()).count()
}

/// Returns the groups that this broker coordinates.
fn coordinated(node: &Node) -> Vec<(GroupId, Arc<ConsumerGroup>)> {
    let open: Vec<_> = node.partitions().values().cloned().collect();
    let led = open.iter().filter(|open| open.group.leadership().borrow().is_serving);
    let groups = led.filter_map(|open| open.group.coordinator()).flat_map(|coordinator| {
        coordinator.look(|groups| {
            let shared = groups.groups().filter_map(|(id, _)| Some((id.clone(), groups.snapshot(id)?)));
            shared.collect::<Vec<_>>()
        })
    });
    groups.collect()
}

fn leader_of(node: &Node, partition: LogIdentity) -> Option<BrokerId> {
    let here = node.partitions().get(&partition).and_then(|open| open.group.leadership().borrow().leader);
    here.or_else(|| node.peers().leader(partition)?.leader)
}

/// Asks `leader` about its partitions. `earlier` has the append times of the last measurement.
async fn ask(node: &Node, leader: BrokerId, committed: &Committed, earlier: &AppendTimes) -> Reported {
    let mut reported = Reported::default();
    let both = |partition| [v1::NamedOffset::Earliest, v1::NamedOffset::Latest].map(|end| query(partition, end, None));
    let ends = list(node, leader, committed.keys().copied().flat_map(both).collect()).await;

    let mut wanted = BTreeSet::new();
    for ((partition, offsets), [start, end]) in committed.iter().zip(ends.as_chunks().0) {
        let offset = |listed: &Option<v1::ListedOffset>| listed.as_ref()?.offset;
        let Some((start, end)) = offset(start).zip(offset(end)) else { continue };
        reported.ranges.insert(*partition, (start, end));
        for position in offsets.iter().map(|offset| (*partition, start.max(*offset))).filter(|(_, next)| *next < end) {
            if let Some(time_ms) = earlier.get(&position).copied().flatten() {
                reported.appended_ms.insert(position, Some(time_ms));
            } else {
                wanted.insert(position);
            }
        }
    }

    let queries =
        wanted.iter().map(|(partition, next)| query(*partition, v1::NamedOffset::Latest, Some(*next))).collect();
    let times = list(node, leader, queries).await;
    let found =
        wanted.into_iter().zip(times).filter_map(|(position, listed)| Some((position, listed?.waiting_since_ms)));
    reported.appended_ms.extend(found);
    reported
}

fn query(partition: LogIdentity, named: v1::NamedOffset, reader_offset: Option<u64>) -> v1::ListOffsetsQuery {
    v1::ListOffsetsQuery {
        topic: Some((&TopicSelector::Id(partition.topic_id)).into()),
        partition: partition.partition.get(),
        place: Some(v1::list_offsets_query::Place::Named(named.into())),
        reader_offset,
    }
}

/// Counts the records that are still in the log between a committed offset and the log end. Returns `None` if the
/// committed offset lies beyond the end.
fn lag_between(committed: u64, start: u64, end: u64) -> Option<u64> {
    end.max(start).checked_sub(committed).map(|lag| lag.min(end.saturating_sub(start)))
}

/// Returns the answers of `leader` in order, with `None` for an error. They end at the first request that fails.
async fn list(node: &Node, leader: BrokerId, queries: Vec<v1::ListOffsetsQuery>) -> Vec<Option<v1::ListedOffset>> {
    let mut answers = Vec::with_capacity(queries.len());
    for queries in queries.chunks(QUERIES_MAX) {
        let isolation_level = v1::IsolationLevel::ReadUncommitted.into();
        let request = v1::ListOffsetsRequest { queries: queries.to_vec(), isolation_level };
        let Ok(Ok(response)) = timeout(ANSWER_TIMEOUT, node.list_offsets(leader, request)).await else { break };
        answers.extend(response.results.into_iter().map(|result| match result.result? {
            v1::list_offsets_result::Result::Listed(listed) => Some(listed),
            v1::list_offsets_result::Result::Error(_) => None,
        }));
    }
    answers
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
