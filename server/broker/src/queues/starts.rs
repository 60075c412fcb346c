//! Moves back the queues that would start beyond the end of a partition that has lost records.
//!
//! The metadata has the start offsets of a queue, and the partition has its state only from the first change on. A
//! forced recovery issues offsets below such a start again.

use std::io;
use std::time::Duration;

use tidelog_raft::metadata::Queue;
use tidelog_raft::queues::{QueueChange, Seek};
use tidelog_raft::{Group, ProduceError, ReplicatedLog as _};
use tokio::time::{sleep, timeout};

use crate::replicas::Node;

/// After this time the partition is closed and opened again, so that it delays no other one for longer.
const COMMITTED_WITHIN: Duration = Duration::from_secs(10);

/// How often a replica that has just been opened is asked for its voters.
const VOTERS_INTERVAL: Duration = Duration::from_millis(10);

/// Commits the end of the log as the start of those queues. The partition must not have accepted records yet.
pub(super) async fn rewind(node: &Node, group: &Group) -> io::Result<()> {
    let identity = group.identity();
    let metadata = node.metadata.state().borrow().clone();
    for queue in node.queue_index.of_topic(&metadata, identity.topic_id) {
        if !starts_beyond_end(group, &queue) {
            continue;
        }
        let cause = match timeout(COMMITTED_WITHIN, commit_start(group, &queue)).await {
            Ok(Ok(())) => continue,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        return Err(io::Error::other(format!("queue {} cannot be rewound: {cause}", queue.name)));
    }
    Ok(())
}

/// Checks whether other voters have joined. The partition was open then, so a short log is only behind its leader's.
async fn has_other_voters(group: &Group) -> bool {
    while group.voters().is_empty() {
        sleep(VOTERS_INTERVAL).await;
    }
    group.voters().iter().any(|voter| *voter != group.replica())
}

fn starts_beyond_end(group: &Group, queue: &Queue) -> bool {
    queue.start(group.identity().partition) > group.reader().log_end_offset()
        && group.look_at_queues(|queues| queues.get(queue.number).is_none())
}

async fn commit_start(group: &Group, queue: &Queue) -> Result<(), ProduceError> {
    if has_other_voters(group).await {
        return Ok(());
    }
    let mut leadership = group.leadership();
    let epoch = leadership.wait_for(|now| now.is_serving).await.map_err(|_| ProduceError::Stopped)?.epoch;
    // Only a serving leader has applied its whole log.
    if starts_beyond_end(group, queue) {
        let offset = *group.last_stable_offset().borrow();
        let seek = Some(Seek { offset, last_lock: 0 });
        let change = QueueChange { queue: queue.number, frontier: offset, seek, ..QueueChange::default() };
        group.change_queue(&change, epoch).await?;
    }
    Ok(())
}
