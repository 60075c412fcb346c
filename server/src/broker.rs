//! The broker: starts and stops ports, services and partitions in order.

pub(crate) mod advertised_address;
pub(crate) mod disk_space;
mod extra_ports;
pub(crate) mod local_link;
pub(crate) mod process;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidelog_broker::access::gate::Requirement;
use tidelog_broker::cluster::extra_listeners;
use tidelog_broker::cluster::in_sync::InSyncCheck;
use tidelog_broker::config::{BrokerConfig, ConfigError, Settings};
use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::lifecycle::start_error::StartError;
use tidelog_broker::partitions::table::ClusterSnapshot;
use tidelog_broker::replicas::{Node, reach};
use tidelog_broker::schedules::ticker;
use tidelog_broker::security::audit_topic;
use tidelog_broker::services::Services;
use tidelog_grpc::dial::start_error::SecurityStartError;
use tidelog_grpc::other_brokers::Forwarder;
use tidelog_port::platform::{Platform, Port};
use tidelog_port::tls::dialer::Dialer;
use tidelog_proto::security::scram::Verifier;
use tidelog_raft::metadata::{Address, AddressError, ListenerAddresses};
use tidelog_raft::tasks::{TaskKind, spawn};
use tidelog_tier::Store;
use tokio::sync::watch;

use crate::alerts::rules::Watched;
use crate::alerts::{AlertGauges, rules};
use crate::broker::advertised_address::advertised;
use crate::broker::local_link::LocalLink;
use crate::broker::process::{BindError, Ended, PortServices, Ports, Process};
use crate::needs_protocols::NeedsProtocols;
use crate::protocols::{self, Endpoints, ProtocolState, Protocols};
use crate::security::startup::{self, Prepared};
use crate::security::upkeep;
use crate::trace_exporter::Exporter;
use crate::transport::grpc;
use crate::transport::http::Pages;

/// A running broker. A single broker is a complete cluster.
///
/// Dropping it skips the clean shutdown: acknowledged records are on disk, and the next start recovers the logs.
#[derive(Debug)]
pub struct Broker {
    process: Process,
    protocols: Protocols,
    node: Arc<Node>,
    services: Services,
    #[cfg(feature = "protocols")]
    hub: tidelog_amqp::HubHandle,
    /// Makes the broker read its certificates and keys again.
    reloads: watch::Sender<()>,
    address: SocketAddr,
    http_address: SocketAddr,
    web_address: Option<SocketAddr>,
    /// Exports trace spans; `None` if no trace collector is configured.
    exporter: Option<Exporter>,
    dialer: Dialer,
}

/// What a broker tells its cluster when it joins.
struct Joining {
    first_admin: Option<Vec<Verifier>>,
    extra: ListenerAddresses,
}

impl Broker {
    /// Starts a broker, and returns once it serves its partitions.
    ///
    /// # Errors
    /// A config is invalid, a port or the data directory cannot be used, or the cluster rejects the broker.
    pub async fn start(settings: &Settings) -> Result<Self, BrokerError> {
        Self::start_on(Platform::default(), settings).await
    }

    /// Starts a broker on a platform that may be simulated.
    ///
    /// # Errors
    /// A config is invalid, a port or the data directory cannot be used, or the cluster rejects the broker.
    pub fn start_on(machine: Platform, settings: &Settings) -> BoxFuture<'_, Result<Self, BrokerError>> {
        Self::start_with_store(machine, None, settings)
    }

    /// Like [`Broker::start_on`]. A `store` takes the place of the one that `tier_url` names, for simulations.
    #[doc(hidden)]
    pub fn start_with_store(
        machine: Platform,
        store: Option<Arc<dyn Store>>,
        settings: &Settings,
    ) -> BoxFuture<'_, Result<Self, BrokerError>> {
        async move {
            let (broker, joining) = Self::open(machine, store, settings).await?;
            broker.join(joining).await
        }
        .boxed()
    }

    /// Opens the data directory and serves the ports. Other brokers must reach this one for it to join the cluster.
    async fn open(
        machine: Platform,
        store: Option<Arc<dyn Store>>,
        settings: &Settings,
    ) -> Result<(Self, Joining), BrokerError> {
        let config = Arc::new(BrokerConfig::new(settings).map_err(BrokerError::Config)?);
        if let Some(error) = protocols::unserved_config(settings, &config) {
            return Err(BrokerError::NeedsProtocols(error));
        }
        for ignored in settings.ignored_variables() {
            tracing::warn!("{ignored}");
        }

        let mut ports = Ports::bind(&config, &machine).map_err(BrokerError::Bind)?;
        let extra = extra_addresses(&config, &ports)?;
        let address = ports.grpc.address().map_err(BrokerError::Io)?;
        let http_address = ports.http.address().map_err(BrokerError::Io)?;
        let web_address = ports.web.as_ref().map(|port| port.address()).transpose().map_err(BrokerError::Io)?;
        let Platform { environment, connector, .. } = machine;
        let plane = data_plane(&config, store)?;
        let advertised = advertised_address(&config, address)?;
        let main_port: Arc<dyn Port> = ports.grpc.into();
        ports.grpc = Box::new(Arc::clone(&main_port));
        let prepared = startup::prepare(&plane, &environment, connector, &advertised, main_port).await;
        let Prepared { connector, dialer, tls, first_admin, is_founder } = prepared.map_err(BrokerError::Security)?;
        // Cannot fail: the forwarder is set only here.
        drop(plane.other_brokers.set(Forwarder::boxed(connector.clone())));
        let exporter = config.otlp_endpoint.as_ref().map(|collector| {
            let (exporter, spans) = Exporter::start(collector, config.node_id, &plane.metrics);
            drop(plane.spans.set(spans));
            exporter
        });

        let state = ProtocolState::default();
        let services = Services::new(state.topology());
        let described = settings.described();
        let node = Node::open(
            environment.clone(),
            connector.clone(),
            plane.clone(),
            advertised,
            described,
            is_founder,
            services.clone(),
        );
        let node = node.await.map_err(BrokerError::Start)?;
        disk_space::check(&environment, &plane).await;

        let (protocols, endpoints) = Protocols::start(&node, &services, &state, connector, http_address);
        let Endpoints { routes, http_api, management } = endpoints;
        let served = PortServices { node: Arc::downgrade(&node), tls: tls.clone(), http_api, management };
        let reloads = watch::Sender::default();
        spawn_tasks(&node, Watched { services: services.clone(), protocols: state.clone(), tls }, reloads.clone());

        let named = std::mem::take(&mut ports.extra);
        ports.grpc = extra_ports::joined(&node, ports.grpc, ports.web.take(), named, &extra);
        let process = Process::start(ports, grpc::with_tools(routes), served, plane, environment);
        let broker = Self {
            process,
            protocols,
            node,
            services,
            #[cfg(feature = "protocols")]
            hub: state.amqp,
            reloads,
            address,
            http_address,
            web_address,
            exporter,
            dialer,
        };
        Ok((broker, Joining { first_admin, extra }))
    }

    /// Joins the cluster or creates it, and reports the broker as ready. Stops the broker if that fails.
    async fn join(self, Joining { first_admin, extra }: Joining) -> Result<Self, BrokerError> {
        let joined = tokio::select! {
            biased;
            error = protocols::unserved_data(&self.node) => Err(BrokerError::NeedsProtocols(error)),
            joined = self.node.join_or_found(self.services.clone(), first_admin) => joined.map_err(BrokerError::Start),
            () = self.failed() => {
                Err(BrokerError::Start(self.node.supervisor().panic().map_or(StartError::Stopped, StartError::Panic)))
            }
        };
        if let Err(error) = joined {
            // Ignore a failure of the shutdown, and report why the start failed.
            drop(self.stop().await);
            return Err(error);
        }

        extra_listeners::publish(&self.node, extra).await;
        if let Some((exporter, id)) = self.exporter.as_ref().zip(self.node.metadata().state().borrow().cluster_id()) {
            exporter.set_cluster(id.to_string());
        }
        warn_if_open(&self.node);
        self.process.set_in_sync_check(InSyncCheck::new(&self.node));
        self.process.set_ready();
        let reachability = reach::run(Arc::clone(&self.node), self.process.cut_off_reporter());
        spawn(TaskKind::Background(&self.node.scope), "reachability", reachability);
        Ok(self)
    }

    /// Returns the bound address of the gRPC port.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the bound address of the HTTP port.
    #[must_use]
    pub fn http_address(&self) -> SocketAddr {
        self.http_address
    }

    /// Returns the bound address of the port for pages; `None` without the config `web_listen`.
    #[must_use]
    pub fn web_address(&self) -> Option<SocketAddr> {
        self.web_address
    }

    /// Returns a function that renders the metrics as the HTTP port serves them. That function returns an empty string
    /// once the broker has stopped.
    pub fn metrics(&self) -> impl Fn() -> String + Send + Sync + 'static {
        let plane = Arc::downgrade(&self.node.plane);
        move || plane.upgrade().map_or_default(|plane| plane.metrics_text())
    }

    /// Like [`Broker::metrics`], but only for `tidelog_produce_seconds`. Its cost does not grow with topics and queues.
    pub fn latency_metrics(&self) -> impl Fn() -> String + Send + Sync + 'static {
        let plane = Arc::downgrade(&self.node.plane);
        move || plane.upgrade().map_or_default(|plane| plane.metrics.latency_text())
    }

    /// Serves the web console on the HTTP port, unless the config `console` disables it. Only the first call has an
    /// effect.
    pub fn set_pages(&self, pages: Arc<dyn Pages>) {
        if self.node.config.console {
            self.process.set_pages(pages);
        }
    }

    /// Returns what a console in this process needs to call the cluster.
    #[must_use]
    pub fn local_link(&self) -> LocalLink {
        let connections = Arc::clone(&self.node.plane.connections);
        LocalLink { gate: Arc::clone(&self.node.plane.gate), dialer: self.dialer.clone(), connections }
    }

    /// Reads the certificates and the keys for JWTs again, without waiting for the next periodic check.
    pub fn reload(&self) {
        self.reloads.send_replace(());
    }

    /// Returns the broker's node: its replicas and the cluster metadata.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the state of the features, for tests.
    #[doc(hidden)]
    #[must_use]
    pub const fn services(&self) -> &Services {
        &self.services
    }

    /// Returns the state of the AMQP listener, for tests.
    #[doc(hidden)]
    #[cfg(feature = "protocols")]
    #[must_use]
    pub const fn amqp(&self) -> &tidelog_amqp::HubHandle {
        &self.hub
    }

    /// Returns the current snapshot of the partitions.
    #[must_use]
    pub fn topology(&self) -> Arc<ClusterSnapshot> {
        self.node.topology()
    }

    /// Waits until a background task has panicked. The broker then ends the streams of its clients; call
    /// [`Broker::stop`], which closes the logs and returns the panic.
    pub async fn failed(&self) {
        self.node.supervisor().panicked().await;
    }

    /// Shuts down cleanly: rejects new requests, completes the accepted ones, and closes every partition.
    ///
    /// # Errors
    /// A partition or a port failed to close. Acknowledged records are on disk nevertheless.
    pub fn stop(mut self) -> BoxFuture<'static, Result<(), BrokerError>> {
        async move {
            self.protocols.drain().await;
            self.node.transfer_leadership(2).await;
            self.protocols.wait_for_new_members().await;
            self.node.peers().end_streams();
            let ended = self.process.shutdown().await;
            self.protocols.stopped().await;
            let stopped = self.node.stop().await;
            if let Some(exporter) = self.exporter {
                exporter.stop().await;
            }
            match ended {
                // Aborting streams at the shutdown timeout is not an error: clients treat it as a lost connection.
                Ended::Drained | Ended::Cut => {}
                Ended::Failed(error) => return Err(BrokerError::Serve(error)),
            }
            stopped.map_err(BrokerError::Start)
        }
        .boxed()
    }
}

fn data_plane(config: &Arc<BrokerConfig>, store: Option<Arc<dyn Store>>) -> Result<Arc<DataPlane>, BrokerError> {
    let plane = DataPlane::new(Arc::clone(config));
    let store = if store.is_some() { store } else { protocols::open_store(config).map_err(BrokerError::Io)? };
    if let Some(store) = store {
        plane.cold.bucket.connect(store);
    }
    Ok(Arc::new(plane))
}

fn warn_if_open(node: &Node) {
    let gate = &node.plane.gate;
    if let Some(warning) = gate.exposure() {
        tracing::warn!("{warning}");
    }
    if startup::admin_password_file(&node.config).is_some() && gate.requirement() != Requirement::Login {
        tracing::warn!(
            "the cluster requires no logins, although admin_password_file is set: that config applies only when a broker \
             creates a cluster; see tidelog cluster require-login"
        );
    }
}

fn spawn_tasks(node: &Arc<Node>, watched: Watched, reloads: watch::Sender<()>) {
    node.plane.metrics.register_collector(AlertGauges(Arc::downgrade(node)));
    spawn(
        TaskKind::Background(&node.scope),
        "reload keys",
        upkeep::reload(Arc::clone(node), watched.tls.clone(), reloads),
    );
    spawn_once_registered(node, "security settings", upkeep::follow(Arc::clone(node)));
    spawn_once_registered(node, "audit log", audit_topic::run(Arc::clone(node)));
    spawn_once_registered(node, "alerts", rules::run(Arc::clone(node), watched));
    spawn_once_registered(node, "schedules", ticker::run(Arc::clone(node)));
    spawn(TaskKind::Background(&node.scope), "stop after a panic", end_streams_after_panic(Arc::clone(node)));
}

async fn end_streams_after_panic(node: Arc<Node>) {
    node.supervisor().panicked().await;
    node.transfer_leadership(2).await;
    node.plane.end_streams();
}

/// Runs a background task from the broker's registration until its shutdown.
fn spawn_once_registered(node: &Node, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    let mut registered = node.registered.subscribe();
    spawn(TaskKind::Background(&node.scope), name, async move {
        // The wait cannot fail, because the task holds the node.
        drop(registered.wait_for(|registered| *registered).await);
        task.await;
    });
}

/// Returns the address that clients and other brokers use to reach this broker, which is bound to `listen`.
fn advertised_address(config: &BrokerConfig, listen: SocketAddr) -> Result<Address, BrokerError> {
    let chosen = || advertised(listen).map(|address| address.to_string());
    let advertised = config.advertise.clone().or_else(chosen).ok_or(BrokerError::NoAddress { listen })?;
    Address::new(advertised).map_err(BrokerError::Address)
}

/// Returns the addresses that the clients of the extra listeners use to reach this broker.
fn extra_addresses(config: &BrokerConfig, ports: &Ports) -> Result<ListenerAddresses, BrokerError> {
    let mut addresses = config.extra_advertise.clone();
    for (name, port) in ports.extra.iter().filter(|(name, _)| !config.extra_advertise.contains_key(name)) {
        let bound = port.address().map_err(BrokerError::Io)?;
        addresses.insert(name.clone(), Address::new(bound.to_string()).map_err(BrokerError::Address)?);
    }
    Ok(addresses)
}

/// The broker failed to start or to shut down cleanly.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// A config is invalid.
    #[error("{0}")]
    Config(ConfigError),
    /// A port cannot be bound.
    #[error("{0}")]
    Bind(BindError),
    /// The advertised address is malformed.
    #[error("{0}")]
    Address(AddressError),
    /// The port listens on all interfaces, but the machine has no address that others can reach.
    #[error(
        "the broker listens at {listen}, on all interfaces, and has found no address that others reach; name \
         one with --advertise HOST:PORT, or listen at 127.0.0.1 for clients on this machine"
    )]
    NoAddress {
        /// The bound address.
        listen: SocketAddr,
    },
    /// The data directory cannot be used, or the cluster rejects the broker.
    #[error("{0}")]
    Start(StartError),
    /// A secret or a certificate cannot be used.
    #[error("{0}")]
    Security(SecurityStartError),
    /// The gRPC port failed.
    #[error("the gRPC port failed: {0}")]
    Serve(tonic::transport::Error),
    /// The broker was built without a part that it needs.
    #[error("{0}")]
    NeedsProtocols(NeedsProtocols),
    /// The bound address cannot be read, or the configs of the object store do not fit together.
    #[error("{0}")]
    Io(io::Error),
}
