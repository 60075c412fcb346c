//! The broker that a protocol runs in, and the life of that protocol's tasks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tidelog_broker::queues::QueueTasks;
use tidelog_broker::replicas::Node;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::peers::Connector;
use tidelog_raft::tasks::{Scope, TaskKind, spawn};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::service::Routes;

const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// How long a stopping broker lets its connections finish their work and close.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The broker that a protocol runs in. Only the tasks of its `scope` may hold it.
pub struct ProtocolContext {
    pub node: Arc<Node>,
    pub queues: Arc<QueueTasks>,
    pub(crate) services: Routes,
    pub(crate) connector: Connector,
    /// The brokers whose heartbeats have stopped.
    pub down: watch::Sender<Vec<BrokerId>>,
    /// Set when the broker begins to stop. It then waits a while until all receivers are dropped.
    pub stopping: watch::Sender<bool>,
    /// The tasks of the protocol. Whatever holds the node must end when they stop.
    pub scope: Scope,
}

/// Keeps the tasks of a protocol running until it is stopped or dropped.
#[derive(Debug)]
pub struct Running {
    stopping: watch::Sender<bool>,
    scope: Scope,
    protocol: Weak<ProtocolContext>,
}

impl ProtocolContext {
    /// Returns a context whose client calls `services` on this broker, and other brokers through `connector`.
    pub fn new(
        node: &Arc<Node>,
        queues: &Arc<QueueTasks>,
        connector: Connector,
        services: Routes,
    ) -> (Arc<Self>, Running) {
        let stopping = watch::Sender::new(false);
        let scope = Scope::new(node.supervisor());
        let protocol = Arc::new(Self {
            node: Arc::clone(node),
            queues: Arc::clone(queues),
            services,
            connector,
            down: watch::Sender::default(),
            stopping: stopping.clone(),
            scope: scope.clone(),
        });
        let running = Running { stopping, scope, protocol: Arc::downgrade(&protocol) };
        (protocol, running)
    }

    /// Starts to keep `down` up to date.
    pub fn watch_brokers(self: &Arc<Self>) {
        let protocol = Arc::clone(self);
        spawn(TaskKind::Background(&self.scope), "watch brokers", async move {
            loop {
                let state = protocol.node.metadata.state().borrow().clone();
                let down: Vec<_> =
                    state.brokers().map(|(id, _)| id).filter(|id| protocol.node.peers().is_down(*id)).collect();
                protocol.down.send_if_modified(|known| std::mem::replace(known, down) != *known);
                sleep(WATCH_INTERVAL).await;
            }
        });
    }
}

impl Running {
    /// Closes all connections, and waits until nothing holds the node. The broker must still serve its partitions.
    pub async fn stop(self) {
        self.stopping.send_replace(true);
        drop(timeout(DRAIN_TIMEOUT, self.stopping.closed()).await);
        self.scope.stop().await;
        while self.protocol.strong_count() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.scope.begin_stop();
    }
}
