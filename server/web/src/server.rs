//! Accepts the connections and requests of HTTP clients. The rest of the API starts with the first request, or once
//! `__presence` exists.

mod half_close;
mod http1;
mod http2;
mod output;
mod proxies;
mod ready;
mod socket;

use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{HeaderMap, Request};
use tidelog_broker::access::audit::Kind;
use tidelog_broker::access::gate::UNREGISTERED;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::connections::{Attempts, ByteStream, Caller, Head, Listener};
use tidelog_broker::queues::QueueTasks;
use tidelog_broker::replicas::Node;
use tidelog_link::{ProtocolContext, Running};
use tidelog_port::http_api::HttpApi;
use tidelog_raft::peers::Connector;
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::service::Routes;

use crate::api::reply::{self, Content, Reply};
use crate::api::{Api, RequestBody, origins};
use crate::cluster::Cluster;
use crate::failure::{Failure, Result, unavailable};
use crate::metrics::Metrics;
use crate::streams::presence;

/// How long a client may take to read one write of its stream.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The most that waits in the kernel for the client of a stream, beside the bytes in transit.
const UNSENT_BYTES_MAX: u32 = 64 * 1024;

/// Returns the text for a request outside the API.
pub type Signpost = Box<dyn Fn(&HeaderMap) -> String + Send + Sync>;

struct Server {
    protocol: Arc<ProtocolContext>,
    metrics: Arc<Metrics>,
    signpost: Signpost,
    api: OnceLock<Result<Api>>,
    stalls: Attempts,
    refused_pages: Attempts,
}

/// Weak, because the port outlives the API.
#[derive(Debug)]
struct HttpListener(Weak<Server>);

/// Starts the API, which calls `services` as the broker's own client. Returns its entrance for HTTP/2, unless the config
/// `http_api` is off.
pub fn start(
    node: &Arc<Node>,
    queues: &Arc<QueueTasks>,
    connector: Connector,
    services: Routes,
    signpost: Signpost,
) -> (Running, Option<HttpApi>) {
    let (protocol, running) = ProtocolContext::new(node, queues, connector, services);
    let metrics = Metrics::registered(&node.plane.metrics).into();
    let server = Arc::new(Server {
        protocol: Arc::clone(&protocol),
        metrics,
        signpost,
        api: OnceLock::new(),
        stalls: Attempts::default(),
        refused_pages: Attempts::default(),
    });

    let http_api = node.config.http_api.then(|| {
        let weak = Arc::downgrade(&server);
        let gate = Arc::clone(&node.plane.gate);
        node.plane.listeners.register(Arc::new(HttpListener(weak.clone())));
        HttpApi(Arc::new(move |request| http2::serve(&weak, &gate, request)))
    });
    spawn(TaskKind::Background(&protocol.scope), "HTTP API", async move {
        // A broker without clients of its own still removes the presence of lost brokers.
        server.protocol.node.joined().await;
        presence::created(&server.protocol.node).await;
        drop(server.started());
        std::future::pending::<()>().await;
    });
    (running, http_api)
}

impl Server {
    async fn respond(&self, origin: &Origin, request: Request<Body>) -> Reply {
        let (head, body) = request.into_parts();
        let gate = &self.protocol.node.plane.gate;
        let forwarded = proxies::forwarded(&gate.config, origin, &head.headers);
        let origin = forwarded.as_deref().unwrap_or(origin);
        let mut body = RequestBody::new(body);

        let result = match origins::check(gate, &head).map(|()| origins::preflight(&head)) {
            Ok(None) => async { self.api()?.route(origin, &head, &mut body).await }.await,
            Ok(Some(reply)) => Ok(reply),
            Err(failure) => {
                self.note_refused_page(origin, &failure);
                Err(failure)
            }
        };

        self.count(result.as_ref().map_or_else(|failure| failure.status, |reply| reply.status().as_u16()));
        if result.as_ref().is_ok_and(|reply| !matches!(reply.body(), Content::Whole(_))) {
            origin.socket.iter().for_each(|socket| socket.limit_unsent(UNSENT_BYTES_MAX));
        }
        body.discard(&head).await;

        let mut reply = result.unwrap_or_else(|failure| reply::error_for(&head, &failure));
        // A WebSocket needs the caller's address for its later tickets.
        if let Some(forwarded) = forwarded {
            reply.extensions_mut().insert(forwarded);
        }
        origins::share(gate, &head, reply)
    }

    fn api(&self) -> Result<&Api> {
        if *self.protocol.stopping.borrow() {
            return Err(Failure::stopping());
        }
        // With old metadata, the broker would report topics as missing.
        if !self.protocol.node.plane.gate.is_current() {
            return Err(unavailable(UNREGISTERED).at(&"the broker is not ready"));
        }
        self.started()
    }

    fn started(&self) -> Result<&Api> {
        let start = || Ok(Api::start(Cluster::start(Arc::clone(&self.protocol), Arc::clone(&self.metrics))?.into()));
        self.api.get_or_init(start).as_ref().map_err(Failure::clone)
    }

    fn count(&self, status: u16) {
        self.metrics.requests.inc();
        self.metrics.refused.inc_by((400..500).contains(&status).into());
        self.metrics.failed.inc_by((status >= 500).into());
    }

    /// Runs one write of a stream. Returns `None` if it fails, or the client does not read it in time.
    async fn unless_stalled<T>(&self, origin: &Origin, write: impl Future<Output = Option<T>>) -> Option<T> {
        let mut write = std::pin::pin!(write);
        // Most writes end at once, and need no timer.
        if let Poll::Ready(result) = std::future::poll_fn(|context| Poll::Ready(write.as_mut().poll(context))).await {
            return result;
        }
        Box::pin(timeout(STALL_TIMEOUT, write)).await.map_err(|_| self.note_stall(origin)).ok()?
    }

    /// Logs a refused page for the operator, because a browser hides the answer from the page.
    fn note_refused_page(&self, origin: &Origin, failure: &Failure) {
        let reason = failure.logged_message();
        self.protocol.node.plane.gate.record_login(Kind::Unauthenticated, None, origin.address, "http.origin", reason);
        if let Some(requests) = self.refused_pages.count() {
            tracing::warn!(client = %origin.address, requests, reason, "request of a page refused");
        }
    }

    fn note_stall(&self, origin: &Origin) {
        self.metrics.stalled.inc();
        if let Some(clients) = self.stalls.count() {
            tracing::warn!(client = %origin.address, clients, "HTTP stream closed: the client has not read it for 60 s");
        }
    }
}

impl Listener for HttpListener {
    fn recognises(&self, head: Head) -> bool {
        let method = head.split(|byte| *byte == b' ').next().unwrap_or_default();
        method.len() >= 3 && method != b"PRI" && method.iter().all(u8::is_ascii_uppercase)
    }

    fn serves_pages(&self) -> bool {
        true
    }

    fn accept(&self, stream: Box<dyn ByteStream>, caller: Caller) -> BoxFuture<'_, ()> {
        if let Some(server) = self.0.upgrade() {
            spawn(
                TaskKind::Client(&server.protocol.scope),
                "HTTP connection",
                http1::serve(Arc::clone(&server), stream, caller.origin),
            );
        }
        Box::pin(async {})
    }
}
