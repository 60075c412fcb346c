//! Binds and serves the broker's ports, reports readiness, and shuts the servers down.
//!
//! The broker binds its ports first, because with port 0 the actual port number is known only after binding. Then it
//! opens the partitions and serves them. It closes the partitions after [`Process::shutdown`] has returned, when no
//! call uses them any more.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use tidelog_broker::cluster::in_sync::InSyncCheck;
use tidelog_broker::config::BrokerConfig;
use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::replicas::Node;
use tidelog_log::environment::Environment;
use tidelog_port::http_api::HttpApi;
use tidelog_port::platform::{Platform, Port};
use tidelog_port::tls::acceptor::Acceptor;
use tidelog_raft::metadata::ListenerName;
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tonic::service::Routes;

use crate::broker::disk_space;
use crate::protocols::ManagementApi;
use crate::transport::grpc;
use crate::transport::health::Readiness;
use crate::transport::http::{self, Observed, Pages, SharedPages};

/// How long the gRPC server may take to end after it has closed its connections at the shutdown timeout.
const CUT_WITHIN: Duration = Duration::from_secs(5);

/// The bound ports of a broker, not served yet.
#[derive(Debug)]
pub(crate) struct Ports {
    pub(crate) grpc: Box<dyn Port>,
    pub(crate) http: Box<dyn Port>,
    /// The ports of `extra_listen`, until the broker joins them with `grpc`.
    pub(crate) extra: Vec<(ListenerName, Box<dyn Port>)>,
    /// The port of `web_listen`, until the broker joins it with `grpc`.
    pub(crate) web: Option<Box<dyn Port>>,
}

/// What the ports of a whole broker serve beside gRPC and metrics.
#[derive(Default)]
pub(crate) struct PortServices {
    pub(crate) node: Weak<Node>,
    pub(crate) tls: Option<Arc<Acceptor>>,
    pub(crate) http_api: Option<HttpApi>,
    pub(crate) management: Option<ManagementApi>,
}

/// The running gRPC and HTTP servers of a broker.
#[derive(Debug)]
pub(crate) struct Process {
    plane: Arc<DataPlane>,
    /// Read by the gRPC health service and by `/health/ready`.
    readiness: watch::Sender<Readiness>,
    grpc: JoinHandle<Result<(), tonic::transport::Error>>,
    http: JoinHandle<()>,
    disk: JoinHandle<()>,
    stop_grpc: oneshot::Sender<()>,
    stop_http: oneshot::Sender<()>,
    pages: SharedPages,
    in_sync: Arc<OnceLock<InSyncCheck>>,
}

/// The result of a shutdown.
#[derive(Debug)]
pub(crate) enum Ended {
    /// Every stream completed.
    Drained,
    /// Some streams were still open at the shutdown timeout, and were aborted.
    Cut,
    /// The gRPC port had already failed.
    Failed(tonic::transport::Error),
}

/// A port cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen at {address}: {error}")]
pub struct BindError {
    /// The address.
    pub address: SocketAddr,
    /// The cause.
    #[source]
    pub error: io::Error,
}

impl Ports {
    /// Binds all ports.
    ///
    /// # Errors
    /// An address is in use, or does not belong to this machine.
    pub(crate) fn bind(config: &BrokerConfig, machine: &Platform) -> Result<Self, BindError> {
        let bind = |address| (machine.listen)(address).map_err(|error| BindError { address, error });
        let (grpc, http) = (bind(config.listen)?, bind(config.http_listen)?);
        let extra = config.extra_listen.iter().map(|(name, address)| Ok((name.clone(), bind(*address)?)));
        Ok(Self { grpc, http, extra: extra.collect::<Result<_, _>>()?, web: config.web_listen.map(bind).transpose()? })
    }
}

impl Process {
    /// Starts to serve `routes` and the HTTP port. The process is not ready until [`Process::set_ready`].
    pub(crate) fn start(
        ports: Ports,
        (routes, readiness): (Routes, watch::Sender<Readiness>),
        PortServices { node, tls, http_api, management }: PortServices,
        plane: Arc<DataPlane>,
        environment: Arc<dyn Environment>,
    ) -> Self {
        let (stop_grpc, grpc_stopped) = oneshot::channel::<()>();
        let (stop_http, http_stopped) = oneshot::channel::<()>();
        let pages = SharedPages::default();
        let in_sync = Arc::default();
        let observed = Observed {
            plane: Arc::clone(&plane),
            node,
            tls: tls.clone(),
            management,
            readiness: readiness.subscribe(),
            pages: Arc::clone(&pages),
            in_sync: Arc::clone(&in_sync),
        };
        // Each server stops when its stop channel receives a value, or when the sender is dropped.
        let http_address = ports.http.address().ok();
        let grpc = grpc::serve_with(
            ports.grpc,
            routes,
            Arc::clone(&plane),
            tls,
            http_api,
            http_address,
            grpc_stopped.map(drop),
        );
        let http = http::serve(ports.http, observed, http_stopped.map(drop));
        Self {
            disk: spawn(TaskKind::Detached, "disk space", disk_space::watch(environment, Arc::downgrade(&plane))),
            plane,
            readiness,
            grpc: tokio::spawn(grpc),
            http: tokio::spawn(http),
            stop_grpc,
            stop_http,
            pages,
            in_sync,
        }
    }

    /// Serves the web console on the HTTP port. Only the first call has an effect.
    pub(crate) fn set_pages(&self, pages: Arc<dyn Pages>) {
        drop(self.pages.set(pages));
    }

    /// Sets the check behind `/health/in-sync`. Only the first call has an effect.
    pub(crate) fn set_in_sync_check(&self, check: InSyncCheck) {
        drop(self.in_sync.set(check));
    }

    /// Reports the process as ready.
    pub(crate) fn set_ready(&self) {
        self.readiness.send_replace(Readiness::Ready);
    }

    /// Returns a function that reports whether the broker is cut off. It has no effect once the shutdown has begun.
    pub(crate) fn cut_off_reporter(&self) -> Box<dyn Fn(bool) + Send> {
        let readiness = self.readiness.clone();
        Box::new(move |is_cut_off| {
            readiness.send_modify(|state| {
                if *state != Readiness::Ending {
                    *state = if is_cut_off { Readiness::CutOff } else { Readiness::Ready };
                }
            });
        })
    }

    /// Shuts down: reports the process as not ready, rejects new requests, and completes accepted ones. Streams still
    /// open at the shutdown timeout are aborted. Metrics and health are served until gRPC has stopped.
    pub(crate) async fn shutdown(mut self) -> Ended {
        self.readiness.send_replace(Readiness::Ending);
        drop(self.stop_grpc);
        self.plane.end_streams();
        let cut_at = Instant::now() + self.plane.config.shutdown_timeout;
        let ended = match timeout_at(cut_at + CUT_WITHIN, &mut self.grpc).await {
            Ok(Ok(Ok(()))) if Instant::now() < cut_at => Ended::Drained,
            Ok(Ok(Ok(()))) => Ended::Cut,
            Ok(Ok(Err(error))) => Ended::Failed(error),
            // The gRPC server's task panicked. The panic has already been logged.
            Ok(Err(_)) => Ended::Cut,
            Err(_) => {
                self.grpc.abort();
                Ended::Cut
            }
        };
        self.disk.abort();
        drop(self.stop_http);
        drop(self.http.await);
        ended
    }
}
