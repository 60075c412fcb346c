//! Tells a publisher why its oldest message is not stored: a disk is full, or this broker cannot reach the queue.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::replicas::disks;
use tidelog_proto::ids::TopicName;
use tokio::time::Instant;

use crate::hub::Hub;
use crate::hub::publisher::copy::Sending;
use crate::session::{Blocked, Session};
use crate::wire::fault::fault;

/// How long a queue must be out of reach before its publishers are sent away. An election takes less.
const UNREACHABLE_FOR: Duration = Duration::from_secs(5);

/// Why the publishes of a channel wait.
#[derive(Default)]
pub(super) struct Stall {
    blocked: Option<Blocked>,
    unreachable_since: Option<Instant>,
}

impl Stall {
    /// Checks the topic of the oldest copy in flight.
    pub(super) fn check(&mut self, hub: &Hub, session: &Arc<Session>, oldest: &Sending, has_confirms: bool) {
        let Sending::Stored { queue, .. } = oldest else { return };
        self.check_topic(hub, session, queue.topic(), queue, has_confirms);
    }

    /// Blocks the connection while the topic that a publish waits for is full or unreachable. If it stays unreachable,
    /// closes a connection with confirms, so that the client tries another broker. A client without confirms would not
    /// know what to publish again.
    pub(super) fn check_topic(
        &mut self,
        hub: &Hub,
        session: &Arc<Session>,
        topic: &TopicName,
        subject: &dyn Display,
        has_confirms: bool,
    ) {
        let node = hub.cluster.node();
        let Some(topic) = node.metadata.state().borrow().topic_by_name(topic).cloned() else { return };
        let is_full = topic.partitions().any(|(partition, _)| disks::refuses_records(node, partition));
        let is_unreachable = topic.partitions().any(|(partition, _)| node.is_out_of_reach(partition));
        if is_full || is_unreachable {
            let reason = if is_full { "low on disk" } else { "the leader of a queue is out of reach" };
            self.blocked.get_or_insert_with(|| Blocked::new(session, &hub.metrics.blocked_connections, reason));
        } else {
            self.blocked = None;
        }

        self.unreachable_since = is_unreachable.then(|| self.unreachable_since.unwrap_or_else(Instant::now));
        if has_confirms && self.unreachable_since.is_some_and(|since| since.elapsed() >= UNREACHABLE_FOR) {
            session.fail(fault!(ConnectionForced, "this broker cannot reach {subject}; try another one"));
        }
    }
}
