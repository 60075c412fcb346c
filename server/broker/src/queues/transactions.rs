//! Passes the end of a transaction to the queues of a partition.
//!
//! A queue's task checks that a transaction is open and takes the accept in one step. So once the ledger has closed the
//! transaction, a visit of that task finds all its accepts.

use futures_util::future::join_all;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::{PartitionId, ProducerId};
use tidelog_raft::metadata::Queue;
use tidelog_raft::queues::RecordPhase;
use tokio::sync::oneshot;

use super::commands::{Command, QueueTasks};
use super::partition::{LedPartition, now};
use crate::replicas::Node;

/// Settles the records that a producer has accepted in its transaction. Call it on the leader, after the end of the
/// transaction is applied there. Idempotent.
///
/// Returns `true` once that is committed in all queues of the partition, and no accept of the transaction can follow.
/// After `false`, the call must be repeated, possibly on another leader. May wait for a quorum without a limit.
pub(crate) async fn end_transaction(
    node: &Node,
    tasks: &QueueTasks,
    partition: LogIdentity,
    producer_id: ProducerId,
) -> bool {
    let Some(open) = node.partitions().get(&partition).cloned() else { return false };
    let metadata = node.metadata.state().borrow().clone();
    let is_held = |phase| matches!(phase, RecordPhase::InTransaction { producer_id: of, .. } if of == producer_id);
    // An earlier leader may have known queues that this broker's metadata still lacks.
    let has_unknown = open.group.look_at_queues(|queues| {
        let mut unknown = queues.iter().filter(|(number, _)| *number > metadata.last_queue());
        unknown.any(|(_, state)| state.unsettled.values().any(|record| is_held(record.phase)))
    });
    let queues = node.queue_index.of_topic(&metadata, partition.topic_id);
    let ended = queues.iter().map(|queue| end_in(tasks, queue, partition.partition, producer_id));
    !has_unknown && join_all(ended).await.iter().all(Option::is_some)
}

/// Ends a transaction in one queue. Returns `None` if the queue's task does not serve the partition throughout.
async fn end_in(tasks: &QueueTasks, queue: &Queue, partition: PartitionId, producer_id: ProducerId) -> Option<()> {
    let (task, number) = (tasks.running.borrow().get(&queue.name).cloned()?, queue.number);
    // The first visit may find accepts that are not committed yet.
    for _ in 0..2 {
        let (reply, visited) = oneshot::channel();
        let visit = move |led: &mut LedPartition| {
            // The task may still be that of a deleted queue with the same name.
            if led.dispatcher.queue() != number {
                return;
            }
            // A repeated end may arrive during the next transaction, which began after all accepts were settled.
            let has_next = led.group.look_at_ledger(|ledger| ledger.open(producer_id).is_some());
            led.end_transactions(now(&led.reader.clock));
            let version = led.group.look_at_queues(|queues| queues.get(number).map(|state| state.summary.version));
            led.dispatcher.fence(version.unwrap_or(0));
            drop(reply.send((has_next || !led.dispatcher.awaits(producer_id), led.commit())));
        };
        task.send(Command::Visit(partition, Box::new(visit))).await.ok()?;
        let (is_complete, committed) = visited.await.ok()?;
        committed.await.ok()?;
        if is_complete {
            return Some(());
        }
    }
    None
}
