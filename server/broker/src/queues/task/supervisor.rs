//! Runs one task for each queue of the cluster. A change of the metadata wakes only the tasks that it concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_proto::group::GroupId;
use tidelog_raft::metadata::{MetadataState, Queue};
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;

use super::QueueTask;
use crate::queues::commands::QueueTasks;
use crate::queues::monitor;
use crate::replicas::Node;

/// Capacity of the channel to a queue's task. If it is full, sessions wait.
const COMMANDS_MAX: usize = 1024;

/// The task of a queue.
struct Running {
    task: JoinHandle<()>,
    /// Makes the task read the metadata again.
    outdated: Arc<Notify>,
}

/// The metadata that the tasks have seen.
#[derive(Default)]
struct Known(MetadataState);

/// What a change of the metadata means for the task of a queue.
#[derive(Debug)]
enum Change {
    Start(Arc<Queue>),
    Refresh(GroupId),
    Stop(GroupId),
}

/// Starts and stops tasks as queues are created and deleted, until the node stops.
pub(crate) async fn run(node: Arc<Node>, queues: Arc<QueueTasks>) {
    let mut metadata = node.metadata.state();
    let mut stopping = node.scope.stopping();
    let mut tasks = BTreeMap::<GroupId, Running>::new();
    let mut known = Known::default();
    let mut monitor = std::pin::pin!(monitor::run(&node, &queues));
    loop {
        let now = metadata.borrow_and_update().clone();
        for change in known.follow(&now) {
            match change {
                Change::Start(queue) => {
                    let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
                    let name = queue.name.clone();
                    queues.running.send_modify(|running| drop(running.insert(name.clone(), commands)));
                    let outdated = Arc::new(Notify::new());
                    let run = QueueTask::new(Arc::clone(&node), Arc::clone(&queues), queue)
                        .run(receiver, Arc::clone(&outdated));
                    queues.mark_changed(&name);
                    tasks.insert(
                        name,
                        Running { task: spawn(TaskKind::Owned(node.supervisor()), "queue", run), outdated },
                    );
                }
                Change::Refresh(name) => tasks.get(&name).into_iter().for_each(|task| task.outdated.notify_one()),
                Change::Stop(name) => {
                    tasks.remove(&name).into_iter().for_each(|running| running.task.abort());
                    queues.running.send_modify(|running| drop(running.remove(&name)));
                    queues.mark_changed(&name);
                }
            }
        }

        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => break,
            changed = metadata.changed() => if changed.is_err() { break },
            () = &mut monitor => break,
        }
    }

    for Running { task, .. } in tasks.into_values() {
        task.abort();
        // Waits until the cancelled task has dropped its reference to the node.
        drop(task.await);
    }
}

impl Known {
    /// Catches up with the metadata, and returns what the tasks must do. Looks at all queues only if an existing topic
    /// or `queues_frozen` has changed.
    fn follow(&mut self, now: &MetadataState) -> Vec<Change> {
        let mut changes = Vec::new();
        for changed in now.changed_queues(&self.0) {
            match changed {
                (Some(old), Some(new)) if old.number == new.number => changes.push(Change::Refresh(new.name.clone())),
                (old, new) => {
                    changes.extend(old.map(|old| Change::Stop(old.name.clone())));
                    changes.extend(new.cloned().map(Change::Start));
                }
            }
        }

        let topics: BTreeSet<_> = now.changed_topics(&self.0).filter_map(|(old, new)| Some(old.and(new)?.id)).collect();
        let concerns_all = now.cluster_configs().queues_frozen != self.0.cluster_configs().queues_frozen;
        if concerns_all || !topics.is_empty() {
            let concerned = now.queues().filter(|queue| concerns_all || topics.contains(&queue.topic_id));
            changes.extend(concerned.map(|queue| Change::Refresh(queue.name.clone())));
        }

        self.0 = now.clone();
        changes
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::{BrokerId, RaftIndex, TopicId, TopicName};
    use tidelog_raft::metadata::{
        Address, BootId, ClusterId, ClusterVersion, CreateTopic, DirectoryId, MetadataCommand, PutQueue,
        RegisterBroker, canonical_queue_config, place,
    };

    use super::*;

    fn cluster() -> [MetadataCommand; 2] {
        let broker = RegisterBroker {
            broker_id: BrokerId::new(1),
            address: Address::new("127.0.0.1:7420").unwrap(),
            rack: None,
            directory_id: DirectoryId::new([2; 16]),
            boot_counter: 1,
            boot_id: BootId::new([3; 16]),
            cluster_version_max: ClusterVersion::NEWEST,
        };
        let cluster_id = ClusterId::new([1; 16]);
        let cluster_version = ClusterVersion::NEWEST;
        [MetadataCommand::FormatCluster { cluster_id, cluster_version }, MetadataCommand::RegisterBroker(broker)]
    }

    fn topic(state: &MetadataState, number: u8) -> MetadataCommand {
        MetadataCommand::CreateTopic(CreateTopic {
            topic_id: TopicId::new([number; 16]),
            name: TopicName::new(format!("t{number}")).unwrap(),
            internal: false,
            assignments: place(&state.broker_loads(), 1, 1).unwrap(),
            configs: Vec::new(),
            replicas_wanted: None,
        })
    }

    fn put(name: &str, topic: u8, lock: &str) -> MetadataCommand {
        let name = GroupId::new(name).unwrap();
        let topic_id = TopicId::new([topic; 16]);
        let configs = vec![canonical_queue_config("lock_ms", Some(lock.to_owned()))];
        MetadataCommand::PutQueue(PutQueue {
            name,
            topic_id,
            starts: Vec::new(),
            dead_letter_topic: None,
            configs,
            owner: None,
        })
    }

    #[test]
    fn a_change_of_the_metadata_wakes_only_the_queues_that_it_concerns() {
        let mut state = MetadataState::new();
        let mut known = Known::default();
        let mut apply = |state: &mut MetadataState, commands: &[MetadataCommand]| {
            for command in commands {
                state.apply(RaftIndex::new(state.metadata_version().get() + 1), command).unwrap();
            }
            let text = |change| match change {
                Change::Start(queue) => format!("+{}", queue.name),
                Change::Refresh(name) => format!("~{name}"),
                Change::Stop(name) => format!("-{name}"),
            };
            known.follow(state).into_iter().map(text).collect::<Vec<_>>().join(" ")
        };
        apply(&mut state, &cluster());
        let [first, second, unrelated] = [4, 5, 6].map(|number| topic(&state, number));
        let delete = |name| MetadataCommand::DeleteQueue { name: GroupId::new(name).unwrap() };
        let topic_id = TopicId::new([4; 16]);
        let configs = vec![canonical_queue_config("retention_ms", Some("60000".to_owned()))];
        for (commands, expected) in [
            (vec![first, second, put("b", 4, "1s"), put("d", 5, "1s"), put("f", 4, "1s")], "+b +d +f"),
            (vec![unrelated], ""),
            (vec![put("a", 4, "1s"), put("d", 5, "2s"), put("g", 5, "1s")], "+a ~d +g"),
            (vec![delete("a"), delete("d"), put("d", 5, "1s")], "-a -d +d"),
            (vec![MetadataCommand::AlterTopicConfigs { topic_id, changes: configs }], "~b ~f"),
            (vec![MetadataCommand::DeleteTopic { topic_id }], "-b -f"),
        ] {
            assert_eq!(apply(&mut state, &commands), expected);
        }
    }
}
