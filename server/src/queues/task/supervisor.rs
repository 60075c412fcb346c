//! Runs one task for each queue of the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::queues::{QueueChange, QueueNumber};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::QueueTask;
use crate::queues::monitor;
use crate::replicas::Node;

/// Capacity of the channel to a queue's task. If it is full, sessions wait.
const COMMANDS_MAX: usize = 1024;

/// Starts and stops tasks as queues are created and deleted, until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let (mut metadata, mut stopping) = (node.metadata.state(), node.stopping.subscribe());
    let mut tasks: BTreeMap<QueueNumber, (GroupId, JoinHandle<()>)> = BTreeMap::new();
    let mut monitor = std::pin::pin!(monitor::run(&node));
    loop {
        let now = metadata.borrow_and_update().clone();
        let deleted: Vec<QueueNumber> =
            tasks.keys().filter(|number| now.queues().all(|queue| queue.number != **number)).copied().collect();
        for (name, task) in deleted.iter().filter_map(|number| tasks.remove(number)) {
            task.abort();
            node.queues.running.send_modify(|running| drop(running.remove(&name)));
        }
        for queue in now.queues().filter(|queue| !tasks.contains_key(&queue.number)).cloned().collect::<Vec<_>>() {
            let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
            let (number, name) = (queue.number, queue.name.clone());
            let task = tokio::spawn(QueueTask::new(Arc::clone(&node), queue).run(receiver));
            tasks.insert(number, (name.clone(), task));
            node.queues.running.send_modify(|running| drop(running.insert(name, commands)));
        }
        forget_deleted(&node, &now);
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => break,
            changed = metadata.changed() => if changed.is_err() { break },
            () = &mut monitor => break,
        }
    }
    for (_, task) in tasks.into_values() {
        task.abort();
        // Waits until the cancelled task has dropped its reference to the node.
        drop(task.await);
    }
}

/// Removes the state of deleted queues from the partitions that this broker leads.
fn forget_deleted(node: &Arc<Node>, now: &tidelog_raft::metadata::MetadataState) {
    let open: Vec<_> = node.partitions().values().map(|partition| Arc::clone(&partition.group)).collect();
    for group in open {
        // This broker may not know the newest queues yet.
        let is_deleted =
            |number: &QueueNumber| *number <= now.last_queue() && now.queues().all(|queue| queue.number != *number);
        let deleted: Vec<QueueNumber> =
            group.look_at_queues(|queues| queues.iter().map(|(number, _)| number).filter(is_deleted).collect());
        for number in deleted {
            let group = Arc::clone(&group);
            // Repeated after the next change of the metadata, if it fails.
            tokio::spawn(async move {
                let epoch = group.leadership().borrow().epoch;
                drop(group.change_queue(&QueueChange::deletion(number), epoch).await);
            });
        }
    }
}
