//! Runs one task for each queue of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_raft::queues::QueueNumber;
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
        let existing: BTreeSet<QueueNumber> = now.queues().map(|queue| queue.number).collect();
        let deleted: Vec<QueueNumber> = tasks.keys().filter(|number| !existing.contains(number)).copied().collect();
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
