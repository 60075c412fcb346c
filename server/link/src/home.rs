//! The broker that a protocol runs in, and the life of that protocol's tasks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tidelog_broker::queues::QueueTasks;
use tidelog_broker::replicas::Node;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::peers::Connector;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::service::Routes;

const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// How long a stopping broker lets its connections finish their work and close.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The broker that a protocol runs in. Only tasks from [`Home::spawn`] may hold it.
pub struct Home {
    pub node: Arc<Node>,
    pub queues: Arc<QueueTasks>,
    pub(crate) services: Routes,
    pub(crate) connector: Connector,
    /// The brokers whose heartbeats have stopped.
    pub down: watch::Sender<Vec<BrokerId>>,
    /// Set when the broker begins to stop. It then waits a while until all receivers are dropped.
    pub stopping: watch::Sender<bool>,
    /// Closed when the protocol has stopped. Whatever holds the node must end then.
    pub running: watch::Receiver<()>,
}

/// Keeps the tasks of a protocol running until it is stopped or dropped.
#[derive(Debug)]
pub struct Running {
    stopping: watch::Sender<bool>,
    running: watch::Sender<()>,
    home: Weak<Home>,
}

impl Home {
    /// Returns a home whose client calls `services` on this broker, and other brokers through `connector`.
    pub fn new(
        node: &Arc<Node>,
        queues: &Arc<QueueTasks>,
        connector: Connector,
        services: Routes,
    ) -> (Arc<Self>, Running) {
        let (node, down, stopping) = (Arc::clone(node), watch::Sender::default(), watch::Sender::new(false));
        let (sender, running) = watch::channel(());
        let home = Arc::new(Self {
            node,
            queues: Arc::clone(queues),
            services,
            connector,
            down,
            stopping: stopping.clone(),
            running,
        });
        (Arc::clone(&home), Running { stopping, running: sender, home: Arc::downgrade(&home) })
    }

    /// Starts to keep `down` up to date.
    pub fn watch_brokers(self: &Arc<Self>) {
        let home = Arc::clone(self);
        self.spawn(async move {
            loop {
                let state = home.node.metadata.state().borrow().clone();
                let down: Vec<_> =
                    state.brokers().map(|(id, _)| id).filter(|id| home.node.peers().is_down(*id)).collect();
                home.down.send_if_modified(|known| std::mem::replace(known, down) != *known);
                sleep(WATCH_INTERVAL).await;
            }
        });
    }

    /// Runs a background task until the protocol stops. Its panic ends the broker.
    #[track_caller]
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.node.supervisor().spawn(self.until_stopped(task));
    }

    /// Runs a task that serves one client until the protocol stops. Its panic ends only that client's work.
    pub fn spawn_for_client(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(self.until_stopped(task))
    }

    fn until_stopped<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let mut running = self.running.clone();
        // Without the box, the block has room for the task twice: as its capture, and in `select!`.
        let task = Box::pin(task);
        async move {
            tokio::select! {
                biased;
                _ = running.changed() => {}
                () = task => {}
            }
        }
    }
}

impl Running {
    /// Closes all connections, and waits until nothing holds the node. The broker must still serve its partitions.
    pub async fn stop(self) {
        self.stopping.send_replace(true);
        drop(timeout(DRAIN_TIMEOUT, self.stopping.closed()).await);
        drop(self.running);
        while self.home.strong_count() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
    }
}
