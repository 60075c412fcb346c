//! What a protocol that creates queues for its clients tells the core about them.

use std::sync::{Arc, Weak};

use tidelog_raft::metadata::Queue;

use crate::replicas::Node;

/// A protocol whose clients define queues.
pub trait QueueManager: Send + Sync {
    /// Checks whether the protocol has created all topics of a queue for that queue.
    fn is_self_contained(&self, queue: &Queue) -> bool;

    /// Returns how the protocol manages a queue; `None` if it leaves the queue's definition to others.
    fn management(&self, queue: &Queue) -> Option<Management>;
}

/// The extension in which a protocol registers itself.
pub struct RegisteredManager(pub Weak<dyn QueueManager>);

#[derive(Clone, Copy, Debug)]
pub struct Management {
    pub protocol: &'static str,
    /// Whether the protocol has created the topic for the queue.
    pub owns_topic: bool,
}

pub(crate) fn manager(node: &Node) -> Option<Arc<dyn QueueManager>> {
    node.plane.extensions.get::<RegisteredManager>()?.0.upgrade()
}
