//! Carries the calls of the broker's own client: to this broker without a connection, and to others as their peer.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Fuse, FutureExt};
use http_body::Frame;
use parking_lot::Mutex;
use tidelog_broker::access::Access;
use tidelog_broker::access::permit::OWN_CLIENT;
use tidelog_broker::connections::Caller;
use tidelog_broker::connections::origin::Origin;
use tidelog_client::embedded::{Link, Links};
use tidelog_proto::api::v1::broker_client::METADATA;
use tidelog_proto::ids::BrokerId;
use tokio::sync::OnceCell;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::context::ProtocolContext;

/// A connection to a peer. Each open call holds a reference.
type Connection = Arc<OnceCell<Channel>>;

#[derive(Debug)]
struct ToBroker {
    /// Weak, because the tasks of the client end some time after the listener.
    protocol: Weak<ProtocolContext>,
    endpoint: Endpoint,
    /// One is dropped after a failure, because only a new connection is authenticated.
    connections: Mutex<Vec<Connection>>,
}

/// A response that fails when its broker is down. A leader that is cut off answers nothing, and the client would wait
/// for it long after the election of the next.
struct WhileUp {
    body: Body,
    is_down: Fuse<BoxFuture<'static, ()>>,
    _connection: Connection,
}

impl ProtocolContext {
    pub(crate) fn links(self: &Arc<Self>) -> Links {
        let protocol = Arc::downgrade(self);
        Arc::new(move |to| {
            Arc::new(ToBroker { protocol: protocol.clone(), endpoint: to.clone(), connections: Mutex::default() })
        })
    }
}

impl Link for ToBroker {
    fn call(self: Arc<Self>, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, StdError>> {
        Box::pin(async move {
            let stopping = || Status::unavailable("the broker is shutting down").into();
            let protocol = self.protocol.upgrade().ok_or_else(stopping)?;
            tokio::select! {
                response = self.send(&protocol, request) => response,
                () = protocol.scope.until_stopping() => Err(stopping()),
            }
        })
    }
}

impl ToBroker {
    async fn send(&self, protocol: &ProtocolContext, mut request: Request<Body>) -> Result<Response<Body>, StdError> {
        let (node, address) = (&protocol.node, self.endpoint.uri().authority().map_or("", |it| it.as_str()));
        // Another broker may not know a topic yet that this one has just created.
        if address == node.address.as_str() || request.uri().path() == METADATA.path() {
            let origin = Arc::new(Origin::new(std::net::Ipv4Addr::LOCALHOST.into(), false, None));
            let caller = Caller { origin, budget: node.plane.in_flight_budget(), receive_budget: Default::default() };
            request.extensions_mut().insert(caller);
            request.extensions_mut().insert(Access::own(&node.plane.gate));
            return Ok(protocol.services.clone().oneshot(request).await?);
        }
        let state = node.metadata.state().borrow().clone();
        let broker = state.brokers().find(|(_, broker)| broker.address.as_str() == address).map(|(id, _)| id);
        let connection = self.connection_with_room(node.config.streams_per_connection_max as usize);
        let mut down = protocol.down.subscribe();
        let mut is_down =
            async move { drop(down.wait_for(|down| broker.is_some_and(|id| down.contains(&id))).await) }.boxed();
        tokio::select! {
            biased;
            () = &mut is_down => {
                self.connections.lock().clear();
                Err(offline().into())
            }
            response = self.send_to_peer(protocol, broker, &connection, request) => {
                Ok(response?.map(|body| Body::new(WhileUp { body, is_down: is_down.fuse(), _connection: connection })))
            }
        }
    }

    /// Returns a connection with room for a call. Beyond the peer's limit, a call would wait for the end of a stream.
    fn connection_with_room(&self, calls_max: usize) -> Connection {
        let mut connections = self.connections.lock();
        let found = connections.iter().find(|it| Arc::strong_count(it) <= calls_max.div_ceil(2)).cloned();
        found.unwrap_or_else(|| Arc::clone(connections.push_mut(Arc::default())))
    }

    async fn send_to_peer(
        &self,
        protocol: &ProtocolContext,
        broker: Option<BrokerId>,
        connection: &Connection,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, StdError> {
        let open = || protocol.connector.open(self.endpoint.clone(), broker);
        let channel = connection.get_or_try_init(open).await.map_err(|status| Status::unavailable(status.message()))?;
        request.headers_mut().insert(OWN_CLIENT, HeaderValue::from_static("1"));
        let error = match channel.clone().oneshot(request).await {
            Ok(response) => match Status::from_header_map(response.headers()) {
                Some(status) if status.code() == Code::Unauthenticated => Status::unavailable(status.message()).into(),
                _ => return Ok(response),
            },
            Err(error) => error.into(),
        };
        self.connections.lock().retain(|other| !Arc::ptr_eq(other, connection));
        Err(error)
    }
}

impl http_body::Body for WhileUp {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(context) {
            Poll::Pending => self.is_down.poll_unpin(context).map(|()| Some(Err(offline()))),
            frame => frame,
        }
    }
}

fn offline() -> Status {
    Status::unavailable("the broker is offline")
}
