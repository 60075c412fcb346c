//! What all connections of a broker share, and what the broker does for them in the cluster.
//!
//! Each part owns its state, and holds the parts that it calls. [`Hub::start`] builds them in the order of their
//! dependencies, so none can call a later one:
//!
//! ```text
//! cluster, live, log          the metadata; what lives in this broker's memory; the topology in `__amqp`
//! declarations, storage       the entries of exchanges, queues and bindings; the native queues behind them
//! mirrored, imports           what must wait until an import has brought the bindings
//! policies, writers, queues   what a queue needs from its creation to its deletion
//! publisher, dead_letters     take messages to their queues
//! sweep                       removes what has ended without a method
//! virtual_hosts, connections  what operators manage
//! ```
//!
//! `saved` copies the topology for restores and standbys. `permitted` has the proofs that changes need.

mod alerts;
mod cluster;
mod connections;
mod dead_letters;
mod declarations;
mod error_log;
mod imports;
pub(crate) mod live;
pub(crate) mod log;
mod mirrored;
pub(crate) mod permitted;
mod policies;
pub(crate) mod publisher;
mod queues;
pub(crate) mod saved;
pub(crate) mod storage;
mod sweep;
pub(crate) mod virtual_hosts;
mod writers;

use std::sync::{Arc, OnceLock, Weak};

use tidelog_broker::finding::Finding;
use tidelog_broker::replicas::Node;
use tidelog_link::ProtocolContext;
use tidelog_proto::security::Name;
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::{mpsc, watch};

use self::alerts::LetterAlerts;
use self::cluster::Cluster;
use self::connections::ConnectionList;
use self::dead_letters::DeadLetterForwarder;
use self::dead_letters::publisher::LetterPublisher;
use self::dead_letters::routes::LetterRouter;
use self::declarations::Declarations;
use self::error_log::ErrorLog;
use self::imports::Imports;
use self::live::LiveEntries;
use self::log::TopologyLog;
use self::mirrored::{UnboundQueues, check_bound};
use self::policies::PolicyEditor;
use self::policies::reconciler::PolicyReconciler;
use self::publisher::Publisher;
use self::publisher::relay::Relay;
use self::publisher::router::Router;
use self::publisher::transactions::Transactions;
use self::queues::Queues;
use self::queues::consumers::Consumers;
use self::queues::endings::QueueDeleter;
use self::storage::QueueStorage;
use self::storage::backlog::Backlog;
use self::storage::native::NativeQueues;
use self::sweep::Sweeper;
use self::sweep::expiry::QueueExpiry;
use self::virtual_hosts::VirtualHosts;
use self::writers::FormerWriters;
use crate::exclusive::Dead;
use crate::metrics::Metrics;
use crate::topology::Topology;
use crate::wire::fault::{Result, ensure};

/// Hands the parts out to connections and to the management API. No part knows the hub.
pub(crate) struct Hub {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) errors: ErrorLog,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) live: Arc<LiveEntries>,
    pub(crate) log: Arc<TopologyLog>,
    pub(crate) declarations: Arc<Declarations>,
    pub(crate) native: Arc<NativeQueues>,
    pub(crate) storage: Arc<QueueStorage>,
    pub(crate) unbound: Arc<UnboundQueues>,
    pub(crate) imports: Arc<Imports>,
    pub(crate) backlog: Arc<Backlog>,
    pub(crate) reconciler: Arc<PolicyReconciler>,
    pub(crate) policies: PolicyEditor,
    pub(crate) deleter: Arc<QueueDeleter>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) consumers: Arc<Consumers>,
    pub(crate) relay: Arc<Relay>,
    pub(crate) router: Arc<Router>,
    pub(crate) publisher: Arc<Publisher>,
    pub(crate) transactions: Transactions,
    pub(crate) letter_router: Arc<LetterRouter>,
    pub(crate) letter_publisher: Arc<LetterPublisher>,
    pub(crate) virtual_hosts: VirtualHosts,
    pub(crate) connections: Arc<ConnectionList>,
    alerts: Arc<LetterAlerts>,
    writers: Arc<FormerWriters>,
}

/// Leads to the hub, which starts only when the cluster first uses AMQP. It does not keep the hub alive, because the
/// hub holds the node.
#[derive(Clone, Debug, Default)]
pub struct HubHandle(Arc<OnceLock<Weak<Hub>>>);

impl HubHandle {
    /// Returns the alerts of the listener.
    pub fn findings(&self) -> Vec<Finding> {
        let Some(hub) = self.get() else { return Vec::new() };
        [hub.alerts.findings(), hub.imports.findings(), hub.unbound.findings()].concat()
    }

    pub(crate) fn get(&self) -> Option<Arc<Hub>> {
        self.0.get()?.upgrade()
    }

    /// Fails if messages may wait for the bindings of a mirror's queues. Works even before the hub has started.
    async fn check_deletion(&self, node: &Node, mirror: &Name) -> Result<()> {
        if let Some(hub) = self.get() {
            hub.log.catch_up().await?;
            return check_bound(&hub.cluster.metadata(), &hub.log.topology(), mirror);
        }
        let state = node.metadata.state().borrow().clone();
        ensure!(state.topic_by_name(&log::name()).is_none(), Unavailable, "the AMQP listener is starting; try again");
        // With AMQP off, nothing could confirm the bindings.
        if node.config.amqp { check_bound(&state, &Topology::default(), mirror) } else { Ok(()) }
    }
}

impl Hub {
    /// Builds the parts, and starts their tasks.
    pub(crate) async fn start(
        protocol: Arc<ProtocolContext>,
        metrics: Arc<Metrics>,
        handle: &HubHandle,
    ) -> Result<Arc<Self>> {
        let (dead, of_exclusive_queues) = mpsc::unbounded_channel();
        let hub = Arc::new(Self::new(Arc::clone(&protocol), metrics, dead).await?);
        let Self { cluster, live, log, declarations, native, storage, alerts, writers, .. } = &*hub;

        handle.0.get_or_init(|| Arc::downgrade(&hub));
        let manager = Arc::downgrade(storage);
        cluster.node().queue_manager.get_or_init(|| manager);
        storage.offer_history();

        let sweeper = Sweeper::new(cluster, live, log, declarations, storage, &hub.deleter, &hub.consumers);
        let expiry = QueueExpiry::new(cluster, alerts, log, native, storage, &hub.deleter);
        let (watched, watched_changes) = watch::channel(None);
        let forwarder =
            DeadLetterForwarder::new(cluster, alerts, log, storage, &hub.imports, writers, &hub.letter_publisher);

        let background = TaskKind::Background(&protocol.scope);
        spawn(background, "AMQP topology", Arc::clone(log).follow());
        spawn(background, "AMQP sweep", sweeper.run(watched));
        spawn(background, "AMQP queue expiry", expiry.run(watched_changes));
        spawn(background, "AMQP dead letters", forwarder.run());
        spawn(
            background,
            "AMQP dead letters of exclusive queues",
            Arc::clone(&hub.letter_publisher).forward_exclusive(of_exclusive_queues),
        );
        spawn(background, "AMQP policies", Arc::clone(&hub.reconciler).run());
        spawn(background, "AMQP connection list", Arc::clone(&hub.connections).run());
        writers.note_rules();
        spawn(background, "AMQP rules", Arc::clone(writers).follow_rules());
        spawn(background, "AMQP former writers", Arc::clone(writers).run());
        protocol.watch_brokers();
        Ok(hub)
    }

    async fn new(
        protocol: Arc<ProtocolContext>,
        metrics: Arc<Metrics>,
        dead: mpsc::UnboundedSender<Dead>,
    ) -> Result<Self> {
        let cluster = Arc::new(Cluster::new(protocol)?);
        let alerts = Arc::new(LetterAlerts::new());
        let live = Arc::new(LiveEntries::new(&cluster, &metrics, dead));
        let log = Arc::new(TopologyLog::new(&cluster, &live).await?);

        let declarations = Arc::new(Declarations::new(&cluster, &live, &log));
        let native = Arc::new(NativeQueues::new(&cluster));
        let storage = Arc::new(QueueStorage::new(&cluster, &live, &log, &native));
        let unbound = Arc::new(UnboundQueues::new(&cluster, &log));
        let imports = Arc::new(Imports::new(&cluster, &log, &declarations, &unbound));
        let backlog = Arc::new(Backlog::new(&cluster, &live, &log, &native, &storage, &unbound));

        let reconciler = Arc::new(PolicyReconciler::new(&cluster, &alerts, &log, &declarations, &native, &storage));
        let writers = Arc::new(FormerWriters::new(&cluster, &log, &storage));
        let deleter = Arc::new(QueueDeleter::new(&cluster, &log, &declarations, &native, &storage, &backlog));
        let queues = Arc::new(Queues::new(&cluster, &log, &declarations, &storage, &reconciler, &writers, &deleter));
        let consumers = Arc::new(Consumers::new(&live, &log, &declarations, &storage, &deleter));

        let relay = Arc::new(Relay::new(&cluster, &live, &log));
        let router = Arc::new(Router::new(&log, &declarations, &storage, &queues, &metrics));
        let publisher = Arc::new(Publisher::new(&cluster, &live, &storage, &relay).await?);
        let letter_router = Arc::new(LetterRouter::new(&cluster, &log, &storage, &unbound, &router, &metrics));
        let letter_publisher =
            Arc::new(LetterPublisher::new(&cluster, &alerts, &log, &storage, &imports, &publisher, &letter_router));

        Ok(Self {
            errors: ErrorLog::new(&metrics),
            policies: PolicyEditor::new(&cluster, &log, &backlog, &reconciler),
            transactions: Transactions::new(&cluster, &storage),
            virtual_hosts: VirtualHosts::new(&cluster, &log, &declarations),
            connections: Arc::new(ConnectionList::new(&cluster, &live, &log)),
            metrics,
            cluster,
            live,
            log,
            declarations,
            native,
            storage,
            unbound,
            imports,
            backlog,
            reconciler,
            deleter,
            queues,
            consumers,
            relay,
            router,
            publisher,
            letter_router,
            letter_publisher,
            alerts,
            writers,
        })
    }
}
