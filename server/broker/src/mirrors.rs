//! What a mirror changes in this cluster. The crate `tidelog-mirror` reads the source.
//!
//! - `target`: a partition that this broker leads, and copies records to
//! - `changes`: topics, resting queues and the offsets of groups, changed with the permissions of the mirror's owner

mod changes;
mod target;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{BoxFuture, ready};
use tidelog_log::{LogConfig, LogIdentity};
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::ids::{BrokerId, Offset};
use tidelog_raft::metadata::MetadataState;
use tidelog_raft::{Group, Hold, ReplicatedLog as _, RunningTime};
use tokio::time::timeout;

pub use self::changes::{ChangeError, Changes, SourceOwner, SourceQueue, SourceSchedule, SourceTopic};
pub use self::target::{Reserved, Target, UnreadableCopy};
use crate::replicas::Node;
use crate::replicas::feature::Feature;

/// How many partitions one request for ends names, and how long it may take.
const QUERIES_MAX: usize = 500;
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps retention from topics that follow their source. Resting queues hold their records as running ones do.
#[derive(Debug)]
pub(crate) struct MirrorHolds;

impl Feature for MirrorHolds {
    fn hold<'a>(
        &'a self,
        node: &'a Node,
        group: &'a Group,
        _: &'a LogConfig,
        _: Option<&'a RunningTime>,
    ) -> Option<BoxFuture<'a, Hold>> {
        let metadata = node.metadata.state();
        let state = metadata.borrow();
        let mirror = state.mirrors().get(&state.mirrors().read_only(group.identity().topic_id)?.mirror)?;
        let has_own_retention = mirror.definition.has_own_retention;
        let offset = if has_own_retention { first_resting(&state, group.identity()) } else { Some(Offset::ZERO) };
        Some(Box::pin(ready(Hold { offset, index: None })))
    }

    fn uncompacted_from(&self, node: &Node, group: &Group) -> Option<Offset> {
        let log = group.identity();
        let state = node.metadata.state().borrow().clone();
        let queues = state.mirrors().resting_queues().filter(|queue| queue.topic_id == log.topic_id);
        queues.filter(|queue| queue.configs.hold_on_low_disk()).map(|queue| queue.start(log.partition)).min()
    }
}

/// Returns the first record of a partition that a resting queue needs.
fn first_resting(state: &MetadataState, log: LogIdentity) -> Option<Offset> {
    let queues = state.mirrors().resting_queues().filter(|queue| queue.topic_id == log.topic_id);
    queues.filter(|queue| !queue.configs.retention_hold().is_zero()).map(|queue| queue.start(log.partition)).min()
}

/// Asks the leaders of partitions for their high watermarks. The result lacks those that get no answer.
pub async fn ends(node: &Node, logs: impl IntoIterator<Item = LogIdentity>) -> BTreeMap<LogIdentity, Offset> {
    let mut by_leader = BTreeMap::<BrokerId, Vec<LogIdentity>>::new();
    for log in logs {
        if let Some(leader) = node.leadership(log).and_then(|leadership| leadership.leader) {
            by_leader.entry(leader).or_default().push(log);
        }
    }
    let query = |log: &LogIdentity| v1::ListOffsetsQuery {
        topic: Some((&TopicSelector::Id(log.topic_id)).into()),
        partition: log.partition.get(),
        place: Some(v1::list_offsets_query::Place::Named(v1::NamedOffset::Latest.into())),
        reader_offset: None,
    };
    let mut ends = BTreeMap::new();
    for (leader, logs) in by_leader {
        for logs in logs.chunks(QUERIES_MAX) {
            let isolation_level = v1::IsolationLevel::ReadUncommitted.into();
            let request = v1::ListOffsetsRequest { queries: logs.iter().map(query).collect(), isolation_level };
            let Ok(Ok(answer)) = timeout(QUERY_TIMEOUT, node.list_offsets(leader, request)).await else { break };
            for (log, result) in logs.iter().zip(answer.results) {
                if let Some(v1::list_offsets_result::Result::Listed(listed)) = result.result {
                    ends.extend(listed.offset.map(|end| (*log, Offset::new(end))));
                }
            }
        }
    }
    ends
}
