//! Names the topics whose acknowledged messages a full disk may delete.

use std::sync::{Arc, Weak};

use tidelog_broker::queues::SpareHistory;
use tidelog_proto::ids::TopicId;

use super::Hub;
use crate::topology::entry::Kind;

/// The `retention_ms` with which a queue's topic is created. An operator who raises it wants the history kept.
const HISTORY_MS: u64 = 24 * 60 * 60 * 1000;

#[derive(Debug)]
struct OwnTopics(Weak<Hub>);

impl Hub {
    /// Lets retention find the topics that were created for queues.
    pub(super) fn offer_history(self: &Arc<Self>) {
        self.node().queues().spare_history.get_or_init(|| Box::new(OwnTopics(Arc::downgrade(self))));
    }
}

impl SpareHistory for OwnTopics {
    fn list(&self) -> Vec<TopicId> {
        let Some(hub) = self.0.upgrade() else { return Vec::new() };
        let queues: Vec<_> = hub.topology.read().all(Kind::Queue).filter(|queue| !queue.exclusive).cloned().collect();
        let metadata = hub.metadata();
        let retention_ms = |id| hub.settings(&metadata.topic(id)?.name)?.retention_ms;
        let own = queues.iter().flat_map(|queue| hub.own_topics(queue));
        own.filter(|id| retention_ms(*id).is_some_and(|ms| ms <= HISTORY_MS)).collect()
    }
}
