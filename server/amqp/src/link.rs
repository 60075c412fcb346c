//! Carries the calls of the broker's own client: to this broker without a connection, and to others as their peer.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidelog_broker::access::Access;
use tidelog_broker::access::permit::OWN_CLIENT;
use tidelog_broker::connections::Caller;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::replicas::Node;
use tidelog_client::embedded::{Link, Links};
use tidelog_proto::api::v1::broker_client::METADATA;
use tidelog_raft::peers::Connector;
use tokio::sync::{OnceCell, watch};
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::ServiceExt as _;

/// The broker that the listener runs in.
pub(crate) struct Home {
    pub(crate) node: Arc<Node>,
    pub(crate) services: Routes,
    pub(crate) connector: Connector,
    /// Closed when the listener has stopped. Whatever holds the node must end then.
    pub(crate) running: watch::Receiver<()>,
}

#[derive(Debug)]
struct ToBroker {
    /// Weak, because the tasks of the client end some time after the listener.
    home: Weak<Home>,
    endpoint: Endpoint,
    /// Replaced after a failure, because only a new connection is authenticated.
    connection: Mutex<Arc<OnceCell<Channel>>>,
}

impl Home {
    pub(crate) fn links(self: &Arc<Self>) -> Links {
        let home = Arc::downgrade(self);
        Arc::new(move |to| {
            Arc::new(ToBroker { home: home.clone(), endpoint: to.clone(), connection: Mutex::default() })
        })
    }

    /// Runs a task until the listener stops.
    pub(crate) fn spawn(&self, task: BoxFuture<'static, ()>) {
        let mut running = self.running.clone();
        crate::spawn(Box::pin(async move {
            tokio::select! {
                biased;
                _ = running.changed() => {}
                () = task => {}
            }
        }));
    }
}

impl Link for ToBroker {
    fn call(self: Arc<Self>, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, StdError>> {
        Box::pin(async move {
            let stopping = || Status::unavailable("the broker is shutting down").into();
            let home = self.home.upgrade().ok_or_else(stopping)?;
            let mut running = home.running.clone();
            tokio::select! {
                response = self.send(&home, request) => response,
                _ = running.changed() => Err(stopping()),
            }
        })
    }
}

impl ToBroker {
    async fn send(&self, home: &Home, mut request: Request<Body>) -> Result<Response<Body>, StdError> {
        let (node, address) = (&home.node, self.endpoint.uri().authority().map_or("", |it| it.as_str()));
        // Another broker may not know a topic yet that this one has just created.
        if address == node.address.as_str() || request.uri().path() == METADATA.path() {
            let origin = Arc::new(Origin::new(std::net::Ipv4Addr::LOCALHOST.into(), false, None));
            let caller = Caller { origin, budget: node.plane.in_flight_budget(), receive_budget: Default::default() };
            request.extensions_mut().insert(caller);
            request.extensions_mut().insert(Access::own(&node.plane.gate));
            return Ok(home.services.clone().oneshot(request).await?);
        }
        let open = || {
            let state = node.metadata.state().borrow().clone();
            let broker = state.brokers().find(|(_, broker)| broker.address.as_str() == address).map(|(id, _)| id);
            home.connector.open(self.endpoint.clone(), broker)
        };
        let connection = Arc::clone(&self.connection.lock());
        let channel = connection.get_or_try_init(open).await.map_err(|status| Status::unavailable(status.message()))?;
        request.headers_mut().insert(OWN_CLIENT, HeaderValue::from_static("1"));
        let error = match channel.clone().oneshot(request).await {
            Ok(response) => match Status::from_header_map(response.headers()) {
                Some(status) if status.code() == Code::Unauthenticated => Status::unavailable(status.message()).into(),
                _ => return Ok(response),
            },
            Err(error) => error.into(),
        };
        *self.connection.lock() = Arc::default();
        Err(error)
    }
}
