//! The gRPC port. It sets every limit of HTTP/2 and gRPC explicitly, as many defaults are unlimited.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{ready, try_join};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::{Request, Response};
use tidelog_proto::api::FILE_DESCRIPTOR_SET;
use tidelog_proto::api::v1::broker_server::{Broker, BrokerServer};
use tidelog_raft::peers::PEER_WINDOW_BYTES;
use tokio::sync::{mpsc, watch};
use tonic::body::Body;
use tonic::service::{LayerExt, Routes};
use tonic::transport::Server;
use tonic_health::pb::health_server::HealthServer;
use tower::util::{MapRequestLayer, MapResponseLayer};

use crate::access::layer::AccessLayer;
use crate::broker::platform::Port;
use crate::data_plane::DataPlane;
use crate::transport::call_deadline::DeadlineLayer;
use crate::transport::health::{HealthService, Readiness};
use crate::transport::listener::{Connection, connections};
use crate::transport::peer_connection::{confine, is_peer};
use crate::transport::raw_body;
use crate::transport::request_limits::body::scan_requests;
use crate::transport::request_limits::sizes::MESSAGE_BYTES_MAX;

/// The maximum HTTP/2 frame size, large enough for a full batch with its overhead. The default of 16 KiB halves the
/// throughput.
const FRAME_BYTES: u32 = 512 * 1024;

/// Maximum size of request headers, as HTTP/2 counts it. A typical call has a few hundred bytes.
const HEADER_BYTES_MAX: u32 = 16 * 1024;

/// Maximum number of streams that a client may reset before the broker has processed them. Beyond that, the broker
/// closes the connection, to defend against the HTTP/2 rapid reset attack.
const PENDING_RESETS_MAX: usize = 32;

/// Maximum number of streams that the broker resets because of client errors. Exceeding it closes the connection.
const LOCAL_RESETS_MAX: usize = 1024;

/// Maximum size of health and reflection requests, which hold the name of a service or file.
const TOOL_MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// Extra time after the request timeout before a call is cut off. It lets the call return its own timeout error first.
const DEADLINE_MARGIN: Duration = Duration::from_secs(5);

/// Combines the services that every broker has: `Broker`, reflection and health. The caller may add others. The
/// returned sender sets the state that health checks report; it begins as [`Readiness::Starting`].
///
/// # Panics
/// Never: the descriptors are built into this program, and a test serves them.
#[must_use]
pub fn routes(broker: impl Broker) -> (Routes, watch::Sender<Readiness>) {
    let broker = BrokerServer::new(broker)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let broker = MapResponseLayer::new(raw_body::attach).named_layer(broker);
    let broker = MapRequestLayer::new(raw_body::detach).named_layer(broker);
    let (readiness, watched) = watch::channel(Readiness::Starting);
    let health = HealthServer::new(HealthService::new(watched));
    let health =
        health.max_decoding_message_size(TOOL_MESSAGE_BYTES_MAX).max_encoding_message_size(TOOL_MESSAGE_BYTES_MAX);
    let described = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let reflection = described().build_v1().expect("descriptors are made with this program");
    let reflection =
        reflection.max_decoding_message_size(TOOL_MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX);
    // Also serve reflection `v1alpha`, which most tools still use.
    let older = described().build_v1alpha().expect("descriptors are made with this program");
    let older = older.max_decoding_message_size(TOOL_MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX);
    (Routes::new(broker).add_service(health).add_service(reflection).add_service(older), readiness)
}

/// Serves the gRPC port until `stop` resolves. Then accepts no more connections, and returns once all have ended.
/// HTTP/1 clients are referred to `http_address`.
///
/// # Errors
/// The server cannot be started.
pub async fn serve(
    port: Box<dyn Port>,
    routes: Routes,
    path: Arc<DataPlane>,
    http_address: Option<SocketAddr>,
    stop: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    // The window is a setting of the server, so connections of brokers are handed to a second one.
    let (to_peers, mut of_peers) = mpsc::unbounded_channel();
    let of_clients = connections(port, Arc::clone(&path), http_address).filter_map(move |connection| {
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
    let clients = serve_connections(of_clients.boxed(), false, routes.clone(), &path, stopping.subscribe());
    let peers = serve_connections(of_peers.boxed(), true, routes, &path, stopping.subscribe());
    let mut servers = pin!(try_join(clients, peers));
    tokio::select! {
        served = &mut servers => return served.map(drop),
        () = stop => stopping.send_replace(()),
    }
    servers.await.map(drop)
}

/// Serves either the connections of clients or those of other brokers, until `stopping` changes.
async fn serve_connections(
    incoming: BoxStream<'static, io::Result<Connection>>,
    are_peers: bool,
    routes: Routes,
    path: &Arc<DataPlane>,
    mut stopping: watch::Receiver<()>,
) -> Result<(), tonic::transport::Error> {
    let config = Arc::clone(&path.config);
    let window = |configured: Option<u32>| configured.max(are_peers.then_some(PEER_WINDOW_BYTES));
    let counting = Arc::clone(path);
    let count = move |answer: Response<Body>| {
        counting.metrics.call_ended(answer.headers());
        answer
    };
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
        .layer(MapResponseLayer::new(count))
        .layer(MapRequestLayer::new(move |request: Request<Body>| if are_peers { confine(request) } else { request }))
        .layer(AccessLayer(Arc::clone(&path.gate)))
        .layer(MapRequestLayer::new(scan_requests()))
        // The deadline applies only until the response starts, so streams may stay open indefinitely.
        .layer(DeadlineLayer { limit: config.request_timeout.saturating_add(DEADLINE_MARGIN) })
        .serve_with_incoming_shutdown(routes, incoming, async move { drop(stopping.changed().await) })
        .await
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tonic::transport::Endpoint;
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;

    use super::*;
    use crate::testing::server::TestServer;

    /// Identifiers of HTTP/2 settings (RFC 9113, section 6.5.2).
    const MAX_CONCURRENT_STREAMS: u16 = 3;
    const INITIAL_WINDOW_SIZE: u16 = 4;
    const MAX_FRAME_SIZE: u16 = 5;
    const MAX_HEADER_LIST_SIZE: u16 = 6;

    /// Connects with these settings, and returns those of the server.
    async fn settings_of(server: &TestServer, own: &[u8]) -> HashMap<u16, u32> {
        let mut client = TcpStream::connect(server.address).await.unwrap();
        let header = [0, 0, u8::try_from(own.len()).unwrap(), 4, 0, 0, 0, 0, 0];
        client.write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &header, own].concat()).await.unwrap();

        let mut header = [0; 9];
        client.read_exact(&mut header).await.unwrap();
        assert_eq!(header[3], 4, "settings come first");
        let mut payload = vec![0; usize::from(header[2])];
        client.read_exact(&mut payload).await.unwrap();
        let setting = |entry: &[u8]| {
            let number = u16::from_be_bytes([entry[0], entry[1]]);
            (number, u32::from_be_bytes([entry[2], entry[3], entry[4], entry[5]]))
        };
        payload.chunks(6).map(setting).collect()
    }

    /// Regression test: all partitions shared the window of a client, 1 MiB, on the way to each follower.
    #[tokio::test]
    async fn brokers_get_a_large_window_that_serves_no_client_call() {
        let server = TestServer::start(0).await;
        for (own, granted) in [(PEER_WINDOW_BYTES, PEER_WINDOW_BYTES), (16 << 20, 1 << 20)] {
            let settings =
                settings_of(&server, &[&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &own.to_be_bytes()].concat()).await;
            assert_eq!(settings.get(&INITIAL_WINDOW_SIZE), Some(&granted));
            let endpoint = Endpoint::from_shared(format!("http://{}", server.address)).unwrap();
            let channel = endpoint.initial_stream_window_size(own).connect().await.unwrap();
            let checked = HealthClient::new(channel).check(HealthCheckRequest::default()).await;
            assert_eq!(checked.is_ok(), own != PEER_WINDOW_BYTES, "{checked:?}");
        }
    }

    #[tokio::test]
    async fn clients_receive_the_limits_of_their_connection() {
        let server = TestServer::start(0).await;
        let settings = settings_of(&server, &[]).await;
        assert_eq!(settings.get(&MAX_FRAME_SIZE), Some(&FRAME_BYTES));
        assert_eq!(settings.get(&MAX_HEADER_LIST_SIZE), Some(&HEADER_BYTES_MAX));
        let streams_max = server.path.config.streams_per_connection_max;
        assert_eq!(settings.get(&MAX_CONCURRENT_STREAMS), Some(&streams_max));
    }
}
