//! Keeps the partition table current, in which produce and fetch calls look up partitions. Only the topics that have
//! changed are built again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_log::LogIdentity;
use tidelog_proto::api::TopicSelector;
use tidelog_proto::ids::TopicId;
use tidelog_raft::Leadership;
use tidelog_raft::metadata::MetadataState;
use tokio::sync::Notify;

use super::Node;
use crate::partitions::table::{ClusterSnapshot, Placement, Topic};

/// The minimum interval between two updates in the background, so that many changes share one update.
const UPDATE_INTERVAL: Duration = Duration::from_millis(20);

/// The changes that the partition table does not show yet.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    /// The partitions whose replica on this broker was opened or closed. Held throughout an update of the table, so
    /// that updates do not overwrite each other.
    changed: Mutex<BTreeSet<LogIdentity>>,
    wake: Notify,
}

impl Routing {
    /// Records that a replica was opened or closed. The table shows that soon, or after [`update`].
    pub(super) fn note(&self, partition: LogIdentity) {
        self.changed.lock().insert(partition);
        self.wake.notify_one();
    }
}

/// Updates the table whenever a replica has opened or a leader has changed.
pub(crate) async fn run(node: Arc<Node>) {
    let mut leaders = node.peers().leaders();
    loop {
        tokio::select! {
            biased;
            changed = leaders.changed() => if changed.is_err() { return },
            () = node.routing.wake.notified() => {}
        }
        update(&node);
        tokio::time::sleep(UPDATE_INTERVAL).await;
    }
}

/// Shows the opened and closed replicas and the new leaders in the table.
pub(super) fn update(node: &Node) {
    let mut changed = node.routing.changed.lock();
    // The table holds the leader only of partitions without a replica here.
    let rerouted = node.peers().take_rerouted().into_iter();
    changed.extend(rerouted.filter(|partition| !node.partitions().contains_key(partition)));
    let partitions = Vec::from_iter(std::mem::take(&mut *changed));
    if partitions.is_empty() {
        return;
    }
    let mut table = ClusterSnapshot::clone(&node.plane.table.load());
    for of_topic in partitions.chunk_by(|one, other| one.topic_id == other.topic_id) {
        let Ok(topic) = table.topic(&TopicSelector::Id(of_topic[0].topic_id)) else { continue };
        let mut topic = Topic { name: topic.name.clone(), partitions: topic.partitions.clone(), ..**topic };
        for identity in of_topic {
            if let Some(place) = topic.partitions.get_mut(identity.partition.get() as usize) {
                *place = placement(node, *identity);
            }
        }
        table.put_topic(Arc::new(topic));
    }
    node.plane.table.replace(table);
}

/// Shows the brokers of `state` in the table, and what it says about `topics`.
pub(super) fn publish(node: &Node, state: &MetadataState, topics: &BTreeSet<TopicId>) {
    let _updating = node.routing.changed.lock();
    let current = node.plane.table.snapshot();
    if topics.is_empty() && current.has_brokers(state.brokers().map(|(id, broker)| (id, broker.address.as_str()))) {
        return;
    }
    let mut table = ClusterSnapshot::clone(&current);
    table.clear_brokers();
    state.brokers().for_each(|(id, broker)| table.put_broker(id, broker.address.as_str()));
    for topic_id in topics {
        match state.topic(*topic_id) {
            None => table.remove_topic(*topic_id),
            Some(topic) => table.put_topic(Arc::new(Topic {
                id: topic.id,
                name: topic.name.clone(),
                is_internal: topic.internal,
                partitions: topic.partitions().map(|(identity, _)| placement(node, identity)).collect(),
            })),
        }
    }
    node.plane.table.replace(table);
}

fn placement(node: &Node, identity: LogIdentity) -> Placement {
    let hosted = node.partitions().get(&identity).map(|open| Arc::clone(&open.hosted));
    let elsewhere = || Placement::Elsewhere(node.peers().leader(identity).unwrap_or(Leadership::UNKNOWN));
    hosted.map_or_else(elsewhere, Placement::Here)
}
