//! Reaches a queue at the leaders of its partitions, because clients ask only one broker. These calls are the broker's
//! own, so their callers authorize them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::BrokerId;
use tokio::time::{sleep, timeout};

use crate::access::Access;
use crate::queues::calls;
use crate::queues::commands::QueueTasks;
use crate::replicas::Node;
use crate::reply_error::CallError;

/// How long a call is repeated while a queue starts or a leader changes.
const PATIENCE: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(50);

/// Returns all partitions of a queue, in order, and its members.
pub async fn describe(
    node: &Node,
    tasks: &QueueTasks,
    queue: &GroupId,
) -> Result<v1::DescribeQueueResponse, v1::Error> {
    retried(|| async {
        let state = node.metadata.state().borrow().clone();
        let mut all = v1::DescribeQueueResponse::default();
        let Some(topic) = state.queue(queue).and_then(|queue| state.topic(queue.topic_id)) else { return Ok(all) };
        let leaders: BTreeSet<_> = topic.partitions().filter_map(|(it, _)| node.leadership(it)?.leader).collect();
        for part in try_join_all(leaders.into_iter().map(|leader| describe_at(node, tasks, leader, queue))).await? {
            all.partitions.extend(part.partitions);
            all.members.extend(part.members);
        }
        all.partitions.sort_by_key(|counts| counts.partition);
        let is_complete = all.partitions.iter().map(|counts| counts.partition).eq(0..topic.partition_count());
        if is_complete { Ok(all) } else { Err(unavailable()) }
    })
    .await
}

/// Describes a queue, and fails if it has members. The coordinator knows neither those of other protocols, nor those
/// that have not joined again since its election.
pub async fn describe_unused(
    node: &Node,
    tasks: &QueueTasks,
    queue: &GroupId,
) -> Result<v1::DescribeQueueResponse, v1::Error> {
    let described = describe(node, tasks, queue).await?;
    if described.members.is_empty() {
        return Ok(described);
    }
    let message = format!(
        "queue {queue} of a share group has members; stop them first. To list them, run: tidelog queue describe {queue}"
    );
    Err(v1::Error::new(ErrorCode::NonEmptyGroup, message))
}

/// Moves the start of a queue in one partition.
pub async fn seek(
    node: &Node,
    tasks: &QueueTasks,
    queue: &GroupId,
    partition: LogIdentity,
    offset: u64,
) -> Result<(), v1::Error> {
    retried(|| async {
        let request = v1::SeekQueueRequest { queue: queue.to_string(), partition: partition.partition.get(), offset };
        let leader = node.leadership(partition).and_then(|it| it.leader).ok_or_else(unavailable)?;
        if leader == node.config.node_id {
            return calls::records::seek(node, tasks, &Access::own(&node.plane.gate), request)
                .await
                .map(drop)
                .map_err(local);
        }
        let others = node.plane.other_brokers().map_err(|_| unavailable())?;
        others.seek_queue(node.peers(), leader, request).await.map(drop)
    })
    .await
}

async fn describe_at(
    node: &Node,
    tasks: &QueueTasks,
    leader: BrokerId,
    queue: &GroupId,
) -> Result<v1::DescribeQueueResponse, v1::Error> {
    let request = v1::DescribeQueueRequest { name: queue.to_string() };
    if leader == node.config.node_id {
        return calls::describe(node, tasks, &Access::own(&node.plane.gate), request).await.map_err(local);
    }
    node.plane.other_brokers().map_err(|_| unavailable())?.describe_queue(node.peers(), leader, request).await
}

async fn retried<T, F: Future<Output = Result<T, v1::Error>>>(attempt: impl Fn() -> F) -> Result<T, v1::Error> {
    let attempts = async {
        loop {
            match attempt().await {
                // The leader's metadata may not have the queue yet.
                Err(error) if error.retriable || error.known_code() == Some(ErrorCode::GroupIdNotFound) => {
                    sleep(RETRY).await;
                }
                outcome => return outcome,
            }
        }
    };
    timeout(PATIENCE, attempts).await.unwrap_or_else(|_| Err(unavailable()))
}

fn local(error: CallError) -> v1::Error {
    if let CallError::Refused(error) = error { *error } else { unavailable() }
}

fn unavailable() -> v1::Error {
    v1::Error::new(ErrorCode::LeaderNotAvailable, "a partition of the group's queue has no leader, or is busy")
}
