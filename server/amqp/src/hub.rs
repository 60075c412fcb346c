//! What all connections of a broker share, and what the broker does for them in the cluster.
//!
//! - `log`: reads and writes the topology
//! - `exchanges`, `queues`: find and change its entries; `storage`: the native queues behind them
//! - `send`, `length`, `relay`, `transactions`: take messages to their queues
//! - `virtual_hosts`: which of them a user may open or manage; `policies`, `connections`: what operators change
//! - `dead_letters`, `sweep`, `history`: work without a connection
//! - `endings`: deletes stored queues; `backlog`: what they still have to forward
//! - `saved`: the topology for restores and standbys
//! - `mirrored`: keeps messages for the queues of a mirror until they have their bindings

mod connections;
mod dead_letters;
mod declarations;
mod history;
mod imports;
mod length;
pub(crate) mod log;
mod managed;
pub(crate) mod mirrored;
pub(crate) mod permitted;
mod policies;
pub(crate) mod publisher;
mod queues;
pub(crate) mod saved;
pub(crate) mod storage;
mod sweep;
pub(crate) mod virtual_hosts;
mod writers;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, RwLock};
use tidelog_broker::access::Access;
use tidelog_broker::connections::Attempts;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::finding::Finding;
use tidelog_broker::queues::managed::RegisteredManager;
use tidelog_broker::removal::Removal;
use tidelog_broker::replicas::Node;
use tidelog_link::{Home, OwnClient, OwnProducer, ProducerSettings, WhenFull};
use tidelog_log::LogIdentity;
use tidelog_proto::ids::{BrokerId, PartitionId, TopicId};
use tidelog_raft::metadata::MetadataState;
use tokio::sync::{Notify, mpsc, watch};

use crate::errors::{PATIENCE, unavailable};
use crate::exclusive::{Dead, ExclusiveQueue};
use crate::metrics::Metrics;
use crate::topology::Topology;
use crate::topology::entry::{Id, new_id};
use crate::wire::fault::{Fault, Result};

/// The largest `batch_bytes_max` of a topic.
const BATCH_BYTES_MAX: u32 = 17_760_256;

/// The buffer never fills, so that a queue without a leader stops no other. Connections limit what they publish.
const PRODUCER: ProducerSettings = ProducerSettings {
    batch_bytes_max: BATCH_BYTES_MAX,
    buffer_bytes: u32::MAX as usize,
    delivery_timeout: PATIENCE,
    when_full: WhenFull::Retry,
    sends_by_id: true,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the client ID of each queue member that the listener runs.
pub(crate) const MEMBER_PREFIX: &str = "amqp: ";

pub(crate) struct Hub {
    pub(crate) home: Arc<Home>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) topology: RwLock<Topology>,
    metadata: watch::Receiver<MetadataState>,
    client: OwnClient,
    producer: OwnProducer,
    /// For the work that no client has asked for.
    own_access: Access,
    log: log::Log,
    relay: publisher::relay::Relay,
    transactions: publisher::transactions::Pool,
    /// The consumers and exclusive queues of this broker. The sweep removes its entries that are not here.
    live: Mutex<HashMap<Id, Live>>,
    connections: connections::Connections,
    dead: mpsc::UnboundedSender<Dead>,
    stuck: dead_letters::Stuck,
    recent_rules: writers::RecentRules,
    /// Wakes the sweep when a queue has ended.
    ended: Notify,
    started_ms: i64,
    closings: Attempts,
    channel_errors: Attempts,
    failures: Attempts,
    /// Publishes to the native name of a queue of another virtual host.
    strays: Attempts,
    /// Publishes that are refused because the queues of a mirror lack their bindings.
    unbound: Attempts,
    mirrored_hosts: Mutex<mirrored::Hosts>,
}

#[derive(Clone)]
enum Live {
    Consumer(Arc<Signal>),
    Queue(Arc<ExclusiveQueue>),
}

/// Tells a channel that the topology has news about its consumers.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    is_raised: AtomicBool,
    waker: AtomicWaker,
}

/// Keeps the entry of a consumer from being swept.
pub(crate) struct Lease {
    pub(crate) id: Id,
    hub: Arc<Hub>,
}

/// Returns the alerts of the listener.
pub fn findings(node: &Node) -> Vec<Finding> {
    let Some(hub) = Hub::of(node) else { return Vec::new() };
    [hub.stuck_letters(), hub.incomplete_imports(), hub.waiting_publishers()].concat()
}

impl Hub {
    fn of(node: &Node) -> Option<Arc<Self>> {
        node.plane.extensions.get::<Weak<Self>>()?.upgrade()
    }

    pub(crate) async fn start(home: Arc<Home>, metrics: Arc<Metrics>) -> Result<Arc<Self>> {
        let client = OwnClient::new(&home, REQUEST_TIMEOUT)?;
        let settings =
            ProducerSettings { delivery_timeout: Duration::from_secs(120), when_full: WhenFull::Outlast, ..PRODUCER };
        let (dead, of_exclusive_queues) = mpsc::unbounded_channel();
        let hub = Arc::new(Self {
            metadata: home.node.metadata.state(),
            started_ms: home.node.clock().now_ms(),
            own_access: Access::own(&home.node.plane.gate),
            home,
            metrics,
            topology: RwLock::default(),
            producer: client.producer(settings).await.map_err(unavailable)?,
            log: log::Log::new(&client).await?,
            client,
            relay: publisher::relay::Relay::default(),
            transactions: publisher::transactions::Pool::default(),
            live: Mutex::default(),
            connections: connections::Connections::default(),
            dead,
            stuck: dead_letters::Stuck::default(),
            recent_rules: writers::RecentRules::default(),
            ended: Notify::new(),
            closings: Attempts::default(),
            channel_errors: Attempts::default(),
            strays: Attempts::default(),
            unbound: Attempts::default(),
            mirrored_hosts: Mutex::default(),
            failures: Attempts::default(),
        });
        let extensions = &hub.node().plane.extensions;
        let weak = extensions.get_or_init(|| Arc::downgrade(&hub)).clone();
        extensions.get_or_init(|| RegisteredManager(weak));
        hub.home.spawn(Arc::clone(&hub).follow());
        hub.home.spawn(Arc::clone(&hub).sweep());
        hub.home.spawn(Arc::clone(&hub).supervise_dead_letters());
        hub.home.spawn(Arc::clone(&hub).forward_exclusive(of_exclusive_queues));
        hub.home.spawn(Arc::clone(&hub).supervise_policies());
        hub.home.spawn(Arc::clone(&hub).supervise_connections());
        hub.note_rules();
        hub.home.spawn(Arc::clone(&hub).follow_rules());
        hub.home.spawn(Arc::clone(&hub).supervise_writers());
        hub.offer_history();
        hub.home.watch_brokers();
        Ok(hub)
    }

    pub(crate) fn node(&self) -> &Node {
        &self.home.node
    }

    pub(crate) fn me(&self) -> BrokerId {
        self.node().config.node_id
    }

    /// Returns an exclusive queue of this broker.
    pub(crate) fn exclusive(&self, id: Id) -> Option<Arc<ExclusiveQueue>> {
        if let Live::Queue(queue) = self.live.lock().get(&id)? { Some(Arc::clone(queue)) } else { None }
    }

    /// Logs why the broker closes a connection, at most once a minute.
    pub(crate) fn log_closing(&self, origin: &Origin, fault: &Fault) {
        self.metrics.errors.inc();
        if let Some(attempts) = self.closings.count() {
            tracing::warn!(client = %origin.address, attempts, reason = fault.text, "AMQP client disconnected");
        }
    }

    /// Logs why the broker closes a channel, as a warning at most once a minute.
    pub(crate) fn log_channel_error(&self, origin: &Origin, fault: &Fault) {
        self.metrics.errors.inc();
        if let Some(channels) = self.channel_errors.count() {
            tracing::warn!(client = %origin.address, channels, error = fault.text, "AMQP channel closed");
        } else {
            tracing::debug!(client = %origin.address, error = fault.text, "AMQP channel closed");
        }
    }

    /// Logs why a message was not stored, which a nack cannot say, at most once a minute.
    pub(crate) fn log_failure(&self, outcome: &publisher::Outcome) {
        if let publisher::Outcome::Failed(error) = outcome
            && let Some(messages) = self.failures.count()
        {
            tracing::warn!(error, messages, "failed to store an AMQP message");
        }
    }

    fn lease(self: &Arc<Self>, signal: &Arc<Signal>) -> Lease {
        let id = new_id();
        self.live.lock().insert(id, Live::Consumer(Arc::clone(signal)));
        Lease { id, hub: Arc::clone(self) }
    }

    pub(crate) fn count(&self, reason: Removal, removed: u64) {
        if removed > 0 {
            self.node().plane.metrics.removed(reason, removed);
        }
    }

    fn now_ms(&self) -> i64 {
        self.node().clock().now_ms()
    }

    fn metadata(&self) -> MetadataState {
        self.metadata.borrow().clone()
    }

    /// Checks whether this broker leads `__amqp`.
    fn leads_topology(&self) -> bool {
        self.log_topic().and_then(|topic_id| self.leader(topic_id, 0)) == Ok(self.me())
    }

    fn leader(&self, topic_id: TopicId, partition: u32) -> Result<BrokerId> {
        let leadership = self.node().leadership(LogIdentity { topic_id, partition: PartitionId::new(partition) });
        leadership.and_then(|it| it.leader).ok_or_else(|| tidelog_client::CallError::NoLeader.into())
    }
}

impl Signal {
    pub(crate) fn raise(&self) {
        self.is_raised.store(true, Ordering::Release);
        self.waker.wake();
    }

    pub(crate) fn take(&self, context: &std::task::Context<'_>) -> bool {
        self.waker.register(context.waker());
        self.is_raised.swap(false, Ordering::Acquire)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.hub.live.lock().remove(&self.id);
    }
}
