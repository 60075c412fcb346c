//! The gRPC port, with health checks and reflection.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::limits::MESSAGE_BYTES_MAX;
use tidelog_broker::replicas::Node;
use tidelog_grpc::port;
use tidelog_grpc::services::security::SecurityService;
use tidelog_grpc::services::trust::TrustService;
use tidelog_port::http_api::HttpApi;
use tidelog_port::platform::Port;
use tidelog_port::tls::acceptor::Acceptor;
use tidelog_proto::api::FILE_DESCRIPTOR_SET;
use tidelog_proto::api::v1::broker_server::Broker;
use tokio::sync::{oneshot, watch};
use tonic::service::Routes;
use tonic_health::pb::health_server::HealthServer;

use super::greeting::Signpost;
use super::health::{HealthService, Readiness};

/// Maximum size of health and reflection requests, which hold the name of a service or file.
const TOOL_MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// Combines the services that every broker has: `Broker`, reflection and health. The caller may add others. The
/// returned sender sets the state that health checks report; it begins as [`Readiness::Starting`].
///
/// # Panics
/// Never: the descriptors are built into this program, and a test serves them.
#[must_use]
pub fn routes(broker: impl Broker) -> (Routes, watch::Sender<Readiness>) {
    with_tools(port::broker_routes(broker))
}

/// Adds the services of logins and of trust between brokers.
pub(crate) fn with_security(routes: Routes, node: &Arc<Node>) -> Routes {
    routes.add_service(SecurityService::server(Arc::clone(node))).add_service(TrustService::server(Arc::clone(node)))
}

/// Adds reflection and health.
pub(crate) fn with_tools(routes: Routes) -> (Routes, watch::Sender<Readiness>) {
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
    (routes.add_service(health).add_service(reflection).add_service(older), readiness)
}

/// Serves the gRPC port until `stop` resolves. Then accepts no more connections, and returns once all have ended.
/// HTTP/1 clients are referred to `http_address`.
///
/// # Errors
/// The server cannot be started.
pub async fn serve(
    port: Box<dyn Port>,
    routes: Routes,
    plane: Arc<DataPlane>,
    http_address: Option<SocketAddr>,
    stop: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    serve_with(port, routes, plane, None, None, http_address, stop).await
}

/// Like [`serve`], but also accepts TLS and serves the HTTP API.
pub(crate) async fn serve_with(
    port: Box<dyn Port>,
    routes: Routes,
    plane: Arc<DataPlane>,
    tls: Option<Arc<Acceptor>>,
    http_api: Option<HttpApi>,
    http_address: Option<SocketAddr>,
    stop: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    plane.listeners.register(Arc::new(Signpost(http_address)));
    let (stopping, stopped) = oneshot::channel();
    let mut served = pin!(port::serve(port, routes, plane, tls, http_api, stopped));
    tokio::select! {
        served = &mut served => return served,
        () = stop => drop(stopping),
    }
    served.await
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use tidelog_grpc::port::FRAME_BYTES;
    use tidelog_port::http_api::HEADER_BYTES_MAX;
    use tidelog_raft::peers::PEER_WINDOW_BYTES;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tonic::transport::Endpoint;
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;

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
        let streams_max = server.plane.config.streams_per_connection_max;
        assert_eq!(settings.get(&MAX_CONCURRENT_STREAMS), Some(&streams_max));
    }

    #[tokio::test]
    async fn clients_of_other_protocols_get_a_hint_or_are_disconnected() {
        let server = TestServer::start(0).await;
        let address = server.address;

        let mut browser = TcpStream::connect(address).await.unwrap();
        browser.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        browser.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
        assert!(answer.contains("the gRPC port") && answer.contains("http://127.0.0.1:24999/"), "{answer}");

        let mut kafka = TcpStream::connect(address).await.unwrap();
        kafka.write_all(b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\0\0").await.unwrap();
        // The read may fail instead of returning 0: closing a socket with unread bytes sends a TCP reset.
        assert_eq!(kafka.read(&mut [0; 1]).await.unwrap_or(0), 0, "disconnected");

        let mut unknown = TcpStream::connect(address).await.unwrap();
        unknown.write_all(b"SSH-2.0-OpenSSH_9.6\r\n").await.unwrap();
        let mut byte = [0; 1];
        let closed = tokio::time::timeout(std::time::Duration::from_secs(1), unknown.read(&mut byte));
        assert_eq!(closed.await.expect("no more bytes are awaited").unwrap_or(0), 0, "disconnected");

        assert!(!settings_of(&server, &[]).await.is_empty(), "an HTTP/2 client is served");
    }
}
