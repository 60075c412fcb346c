//! Runs the tasks of each mirror, and starts them again when the mirror changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tidelog_broker::amqp_topology::AmqpTopology;
use tidelog_broker::mirrors::Changes;
use tidelog_link::ProtocolContext;
use tidelog_proto::security::Name;
use tidelog_raft::metadata::Mirror;
use tidelog_raft::tasks::{AbortOnDrop, TaskKind, spawn};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::progress::{AllProgress, GroupsRound, Round};
use crate::run::Run;
use crate::selection::Selection;
use crate::{copier, groups, promotion, survey};

pub(crate) async fn run(
    protocol: Arc<ProtocolContext>,
    all: Arc<AllProgress>,
    topology: Arc<dyn AmqpTopology>,
    fetched_bytes: Counter,
) {
    let node = &protocol.node;
    node.joined().await;
    let mut metadata = node.metadata.state();
    let mut running = BTreeMap::<Name, (Mirror, Vec<AbortOnDrop>)>::new();
    loop {
        let mirrors = Arc::clone(metadata.borrow_and_update().mirrors());
        running.retain(|name, (started, _)| mirrors.get(name) == Some(started));
        all.0.lock().retain(|name, _| mirrors.get(name).is_some());
        for (name, mirror) in mirrors.all() {
            running
                .entry(name.clone())
                .or_insert_with(|| (mirror.clone(), start(&protocol, &all, &topology, name, mirror, &fetched_bytes)));
        }
        if metadata.changed().await.is_err() {
            return;
        }
    }
}

/// Starts the tasks of a mirror. Dropping the result aborts them.
fn start(
    protocol: &Arc<ProtocolContext>,
    all: &AllProgress,
    topology: &Arc<dyn AmqpTopology>,
    name: &Name,
    mirror: &Mirror,
    fetched_bytes: &Counter,
) -> Vec<AbortOnDrop> {
    let node = &protocol.node;
    let mut tasks = Vec::new();
    let progress = Arc::clone(all.0.lock().entry(name.clone()).or_default());
    *progress.survey.lock() = Round::default();
    *progress.groups.lock() = GroupsRound::default();
    progress.busy_queues.lock().clear();

    let selection = match Selection::of(&mirror.definition) {
        Ok(selection) => selection,
        Err(error) => {
            progress.survey.lock().problems.push(error.to_string());
            return tasks;
        }
    };
    let run = Arc::new(Run {
        changes: Changes { node: Arc::clone(node), name: name.clone(), definition: mirror.definition.clone() },
        selection,
        progress,
        amqp_topology: Arc::clone(topology),
        fetched_bytes: fetched_bytes.clone(),
        layout_is_outdated: Notify::new(),
        paced_until: Mutex::new(Instant::now()),
        protocol: Arc::clone(protocol),
    });

    let owned = TaskKind::Owned(node.supervisor());
    tasks.push(AbortOnDrop(spawn(owned, "promotion of a mirror", promotion::run(Arc::clone(&run)))));
    // In a pause and after the promotion, the survey only looks for records that were left behind.
    tasks.push(AbortOnDrop(spawn(owned, "survey of a mirror", survey::run(Arc::clone(&run)))));
    if !mirror.is_paused && !mirror.is_promoted {
        tasks.push(AbortOnDrop(spawn(owned, "copier of a mirror", copier::run(Arc::clone(&run)))));
        tasks.push(AbortOnDrop(spawn(owned, "groups of a mirror", groups::run(run))));
    }
    tasks
}
