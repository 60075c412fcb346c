//! What a protocol that creates queues for its clients tells the core about them.

use tidelog_raft::metadata::Queue;

/// A protocol whose clients define queues.
pub trait QueueManager: Send + Sync {
    /// Checks whether the protocol has created all topics of a queue for that queue.
    fn is_self_contained(&self, queue: &Queue) -> bool;

    /// Returns how the protocol manages a queue; `None` if it leaves the queue's definition to others.
    fn management(&self, queue: &Queue) -> Option<Management>;
}

#[derive(Clone, Copy, Debug)]
pub struct Management {
    pub protocol: &'static str,
    /// Whether the protocol has created the topic for the queue.
    pub owns_topic: bool,
}
