//! Serves gRPC on the main port. Sets every limit of HTTP/2 and gRPC explicitly, as many defaults are unlimited.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{ready, try_join};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::{Request, Response};
use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tidelog_broker::replicas::Node;
use tidelog_broker::services::Services;
use tidelog_port::http_api::{HEADER_BYTES_MAX, HttpApi, WithHttpApi};
use tidelog_port::listener::peer_connection::{confine, is_peer};
use tidelog_port::listener::{Connection, connections, places};
use tidelog_port::platform::Port;
use tidelog_port::tls::acceptor::Acceptor;
use tidelog_proto::api::grpc::raw_body;
use tidelog_proto::api::peer::participation_server::ParticipationServer;
use tidelog_proto::api::v1::broker_server::{Broker, BrokerServer};
use tidelog_proto::api::v1::groups_server::GroupsServer;
use tidelog_proto::api::v1::queues_server::QueuesServer;
use tidelog_proto::api::v1::transactions_server::TransactionsServer;
use tidelog_raft::peers::PEER_WINDOW_BYTES;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::service::{LayerExt, Routes};
use tonic::transport::Server;
use tower::util::{MapRequestLayer, MapResponseLayer};

use crate::access_layer::AccessLayer;
use crate::call_deadline::DeadlineLayer;
use crate::request_limits::body::scan_requests;
use crate::services::admin::AdminService;
use crate::services::broker::BrokerService;
use crate::services::groups::GroupsService;
use crate::services::queues::QueuesService;
use crate::services::transactions::TransactionsService;
use crate::status::count_failure;

/// The maximum HTTP/2 frame size, large enough for a full batch with its overhead. The default of 16 KiB halves the
/// throughput.
pub const FRAME_BYTES: u32 = 512 * 1024;

/// Maximum number of streams that a client may reset before the broker has processed them. Beyond that, the broker
/// closes the connection, to defend against the HTTP/2 rapid reset attack.
const PENDING_RESETS_MAX: usize = 32;

/// Maximum number of streams that the broker resets because of client errors. Exceeding it closes the connection.
const LOCAL_RESETS_MAX: usize = 1024;

/// Extra time after the request timeout before a call is cut off. It lets the call return its own timeout error first.
const DEADLINE_MARGIN: Duration = Duration::from_secs(5);

/// Returns the routes of all services but `Security` and `Trust`, which the broker's own client must not reach.
pub fn routes(node: &Arc<Node>, services: &Services) -> Routes {
    let groups = GroupsServer::new(GroupsService { node: Arc::clone(node), lags: Arc::clone(&services.lags) });
    let queues = QueuesServer::new(QueuesService { node: Arc::clone(node), tasks: Arc::clone(&services.queues) });
    let transactions = TransactionsService { node: Arc::clone(node), shared: Arc::clone(&services.transactions) };
    let participation = ParticipationServer::new(transactions.clone());
    let transactions = TransactionsServer::new(transactions);
    broker_routes(BrokerService::new(Arc::clone(&node.plane), Arc::clone(node) as _))
        .add_service(groups.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(queues.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(transactions.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(AdminService::new(Arc::clone(node), Arc::clone(&services.restores)).into_server())
        .add_service(participation)
        .add_service(MapRequestLayer::new(raw_body::detach).named_layer(node.peers().service().into_server()))
}

/// Returns the routes of the service `Broker`.
pub fn broker_routes(broker: impl Broker) -> Routes {
    let broker = BrokerServer::new(broker)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let broker = MapResponseLayer::new(raw_body::attach).named_layer(broker);
    Routes::new(MapRequestLayer::new(raw_body::detach).named_layer(broker))
}

/// Serves the port until `stop` resolves. Then accepts no more connections, and returns once all have ended. Closes
/// those that are still open at the shutdown timeout.
pub async fn serve(
    port: Box<dyn Port>,
    routes: Routes,
    plane: Arc<DataPlane>,
    tls: Option<Arc<Acceptor>>,
    http_api: Option<HttpApi>,
    stop: oneshot::Receiver<()>,
) -> Result<(), tonic::transport::Error> {
    // The window is a setting of the server, so connections of brokers are handed to a second one.
    let (to_peers, mut of_peers) = mpsc::unbounded_channel();
    let places = places(&plane);
    let of_clients = connections(port, Arc::clone(&plane), Arc::clone(&places), tls).filter_map(move |connection| {
        ready(match connection {
            // The connection limits bound the channel. Sending fails only while the broker stops.
            Ok(connection) if is_peer(&connection.head) => {
                drop(to_peers.send(Ok(connection)));
                None
            }
            other => Some(other),
        })
    });
    let of_peers = stream::poll_fn(move |context| of_peers.poll_recv(context));
    let (routes, stopping) = (routes.prepare(), watch::Sender::new(()));
    let clients =
        serve_connections(of_clients.boxed(), false, routes.clone(), http_api.clone(), &plane, stopping.subscribe());
    let peers = serve_connections(of_peers.boxed(), true, routes, http_api, &plane, stopping.subscribe());
    let mut servers = pin!(try_join(clients, peers));
    tokio::select! {
        served = &mut servers => return served.map(drop),
        _ = stop => stopping.send_replace(()),
    }
    if let Ok(served) = timeout(plane.config.shutdown_timeout, &mut servers).await {
        return served.map(drop);
    }
    // Each connection has a task of its own, which would outlive the servers and keep the broker in use.
    tracing::warn!("closing the connections that are still open at shutdown_timeout_ms");
    while places.close_oldest().is_some() {}
    servers.await.map(drop)
}

/// Serves either the connections of clients or those of other brokers, until `stopping` changes.
async fn serve_connections(
    incoming: BoxStream<'static, io::Result<Connection>>,
    are_peers: bool,
    routes: Routes,
    http_api: Option<HttpApi>,
    plane: &Arc<DataPlane>,
    mut stopping: watch::Receiver<()>,
) -> Result<(), tonic::transport::Error> {
    let config = Arc::clone(&plane.config);
    let window = |configured: Option<u32>| configured.max(are_peers.then_some(PEER_WINDOW_BYTES));
    let counting = Arc::clone(plane);
    let count = move |answer: Response<Body>| {
        count_failure(&counting.metrics, answer.headers());
        answer
    };
    let called = Arc::clone(plane);
    let prepare = move |request| if are_peers { confine(request) } else { with_called_address(&called, request) };
    Server::builder()
        .accept_http1(false)
        .max_frame_size(FRAME_BYTES)
        .initial_stream_window_size(window(config.stream_window_bytes))
        .initial_connection_window_size(window(config.connection_window_bytes))
        .http2_adaptive_window(Some(false))
        .max_concurrent_streams(config.streams_per_connection_max)
        .concurrency_limit_per_connection(config.streams_per_connection_max as usize)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_max_local_error_reset_streams(Some(LOCAL_RESETS_MAX))
        .http2_keepalive_interval(Some(config.keepalive_interval))
        .http2_keepalive_timeout(Some(config.keepalive_timeout))
        .layer(tower::layer::layer_fn(move |grpc| WithHttpApi(http_api.clone(), grpc)))
        .layer(MapResponseLayer::new(count))
        .layer(MapRequestLayer::new(prepare))
        .layer(AccessLayer(Arc::clone(&plane.gate)))
        .layer(MapRequestLayer::new(scan_requests()))
        // The deadline applies only until the response starts, so streams may stay open indefinitely.
        .layer(DeadlineLayer { limit: config.request_timeout.saturating_add(DEADLINE_MARGIN) })
        .serve_with_incoming_shutdown(routes, incoming, async move { drop(stopping.changed().await) })
        .await
}

/// Adds the address that the client has called to a request, if the broker advertises that. The access layer reads it.
fn with_called_address(plane: &DataPlane, mut request: Request<Body>) -> Request<Body> {
    if let Some(addresses) = plane.called_addresses.get()
        && let Some(listener) = request.uri().authority().and_then(|called| addresses.listener_at(called.as_str()))
    {
        request.extensions_mut().insert(listener);
    }
    request
}
