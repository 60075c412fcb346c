//! Tells the core which native queues belong to AMQP.

use tidelog_broker::queues::managed::{Management, QueueManager};
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_raft::metadata::Queue;

use super::Hub;
use crate::topology::entry::Kind;

impl QueueManager for Hub {
    fn is_self_contained(&self, native: &Queue) -> bool {
        let own = self.holder(Kind::Queue, native.name.as_str()).map_or_default(|queue| self.own_topics(&queue));
        own.contains(&native.topic_id) && native.dead_letter_topic.is_none_or(|topic_id| own.contains(&topic_id))
    }

    fn management(&self, native: &Queue) -> Option<Management> {
        let name = native.name.as_str();
        let source = name.strip_suffix(DLQ_SUFFIX);
        let queue = self.holder(Kind::Queue, name).or_else(|| self.holder(Kind::Queue, source?))?;
        // Only the end of a declaration records which topics it has created.
        let is_being_created = queue.creates_topic && self.topology.read().mark(queue.id, Kind::Created).is_none();
        let owns_topic = is_being_created || self.own_topics(&queue).contains(&native.topic_id);
        let follows_policies = queue.native.as_str() == name && queue.is_entrusted();
        (owns_topic || follows_policies).then_some(Management { protocol: "amqp", owns_topic })
    }
}
