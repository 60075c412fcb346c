//! The connection pool: one connection to each broker, opened on first use. The streams of queue consumers use separate
//! connections.
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{Stream, stream};
use parking_lot::Mutex;
use tidelog_proto::api::grpc::CLIENT_HEADER;
use tidelog_proto::api::v1::broker_client::{self, BrokerClient};
use tidelog_proto::api::{Messages, produce_body, v1};
use tidelog_proto::ids::BrokerId;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::http;
use tonic::transport::Endpoint;
use tonic::{Response, Status, Streaming};
use tower::ServiceExt;

use crate::CallError;
use crate::connection::channel::{Channel, MESSAGE_BYTES_MAX};
use crate::connection::connector::Connector;

/// The largest HTTP/2 frame that the client accepts. Large batches then arrive in few pieces, which doubles throughput.
const FRAME_BYTES_MAX: u32 = 512 * 1024;

/// How long, by default, a connection with an open stream may be silent before the client pings the broker. This is
/// longer than the interval between a group member's heartbeats.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(4);

/// How long the client waits for the answer to a ping before it treats the connection as broken.
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of queue consumers that share a connection. It stays below the 128 concurrent calls per
/// connection that brokers allow by default.
const MEMBERS_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionSettings {
    pub(crate) connect_timeout: Duration,
    /// The maximum number of bytes in flight to this client on one stream.
    pub(crate) stream_window_bytes: u32,
    /// The maximum number of bytes in flight to this client on all streams of a connection.
    pub(crate) connection_window_bytes: u32,
    /// How long a connection with an open stream may be silent before the client pings the broker.
    pub(crate) keep_alive_interval: Duration,
}

/// The gRPC channels, keyed by broker address. Each channel is one connection, which opens on first use and reopens
/// after a failure.
#[derive(Debug)]
pub(crate) struct Connections {
    pub(crate) settings: ConnectionSettings,
    connector: Connector,
    /// The connection to each address, and when it was last handed out. All tasks of the client share the map, and hold
    /// the lock only for a lookup.
    by_address: Mutex<BTreeMap<String, (Channel, Instant)>>,
    /// Maps advertised addresses to broker ids, for error messages. Bootstrap addresses are left out.
    advertised: Mutex<BTreeMap<Arc<str>, BrokerId>>,
    /// For each address, the connection on which queue consumers open new streams. The references are weak, so that a
    /// connection closes when its last stream ends.
    for_members: Mutex<BTreeMap<String, Weak<Channel>>>,
}

impl Connections {
    pub(crate) const fn new(settings: ConnectionSettings, connector: Connector) -> Self {
        Self {
            settings,
            connector,
            by_address: Mutex::new(BTreeMap::new()),
            advertised: Mutex::new(BTreeMap::new()),
            for_members: Mutex::new(BTreeMap::new()),
        }
    }

    pub(crate) fn is_login_due(&self) -> bool {
        self.connector.credentials.is_login_due()
    }

    /// Returns the connection to the broker at `host:port`.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, CallError> {
        let mut by_address = self.by_address.lock();
        if let Some((channel, used_at)) = by_address.get_mut(address) {
            *used_at = Instant::now();
            return Ok(channel.clone());
        }
        let endpoint = self.endpoint(address)?.http2_keep_alive_interval(self.settings.keep_alive_interval);
        let channel = self.connector.channel(&endpoint.keep_alive_timeout(KEEP_ALIVE_TIMEOUT));
        by_address.insert(address.to_owned(), (channel.clone(), Instant::now()));
        Ok(channel)
    }

    /// Closes the connections that have no call in flight and were not used for a keep-alive interval. Idle queue
    /// consumers call this, because brokers ping every open connection.
    pub(crate) fn close_unused(&self) {
        let interval = self.settings.keep_alive_interval;
        self.by_address.lock().retain(|_, (channel, used_at)| channel.is_shared() || used_at.elapsed() < interval);
    }

    /// Returns a connection for the stream of a queue consumer. The connection sends no HTTP/2 pings, because the
    /// consumer checks the liveness of its stream itself.
    pub(crate) fn member_channel(&self, address: &str) -> Result<Arc<Channel>, CallError> {
        let mut for_members = self.for_members.lock();
        for_members.retain(|_, channel| (1..MEMBERS_MAX).contains(&channel.strong_count()));
        if let Some(channel) = for_members.get(address).and_then(Weak::upgrade) {
            return Ok(channel);
        }
        let channel = Arc::new(self.connector.channel(&self.endpoint(address)?));
        for_members.insert(address.to_owned(), Arc::downgrade(&channel));
        Ok(channel)
    }

    /// Retires an unresponsive connection, so that [`Connections::member_channel`] opens a fresh one for later streams.
    pub(crate) fn retire(&self, channel: &Arc<Channel>) {
        self.for_members.lock().retain(|_, known| known.as_ptr() != Arc::as_ptr(channel));
    }

    /// Opens a `Produce` stream to the broker at this address.
    pub(crate) async fn produce(
        &self,
        address: &str,
        requests: impl Stream<Item = v1::ProduceRequest> + Send + 'static,
    ) -> Result<Streaming<v1::ProduceResponse>, CallError> {
        // The generated gRPC stub would copy every batch to encode it. To avoid the copy, the stub gets an empty
        // stream, and the request body is replaced with the one from `produce_body`.
        let mut body = Some(produce_body(requests));
        let channel = self.channel(address)?.map_request(move |mut request: http::Request<Body>| {
            request.headers_mut().insert(CLIENT_HEADER, http::HeaderValue::from_static(env!("CARGO_PKG_VERSION")));
            request.map(|empty| body.take().unwrap_or(empty))
        });
        let opened = broker_stub(channel).produce(stream::empty()).await;
        opened.map(Response::into_inner).map_err(|status| self.error(address, &status))
    }

    /// Opens a `Fetch` stream to the broker at this address.
    pub(crate) async fn fetch(
        &self,
        address: &str,
        requests: impl Stream<Item = v1::FetchRequest> + Send + 'static,
    ) -> Result<Messages<v1::FetchResponse>, CallError> {
        // The generated gRPC stub would copy every batch to decode it, so the response body is taken out before the
        // stub reads it.
        let (body_sender, mut body_receiver) = mpsc::channel(1);
        let channel = self.channel(address)?.map_response(move |mut response: http::Response<Body>| {
            // Cannot fail: the channel is empty, and its receiver lives until the response has arrived.
            let _ = body_sender.try_send(std::mem::take(response.body_mut()));
            response
        });
        let opened = broker_stub(channel).fetch(requests).await;
        opened.map_err(|status| self.error(address, &status))?;
        Ok(Messages::responses(body_receiver.try_recv().unwrap_or_default(), MESSAGE_BYTES_MAX))
    }

    /// Removes the connections for whose address `keep` returns `false`. Calls and streams in flight on them continue.
    pub(crate) fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.by_address.lock().retain(|address, _| keep(address));
    }

    /// Waits for the next message of a stream. Meanwhile, periodically sends a small keep-alive call to the broker.
    ///
    /// These calls replace HTTP/2 pings: the client pings only a silent connection, and the broker's answers break the
    /// silence. Pings are avoided because gRPC servers and proxies close connections that ping more than once in 5
    /// minutes without a call (gRFC A8).
    pub(crate) async fn awaited<T>(&self, address: &str, message: impl Future<Output = T>) -> T {
        let mut message = pin!(message);
        loop {
            match timeout(self.settings.keep_alive_interval * 3 / 4, &mut message).await {
                Ok(message) => return message,
                Err(_) => self.send_keep_alive_call(address),
            }
        }
    }

    /// Sends a minimal call in the background. From the answer, the transport learns that the connection is alive.
    fn send_keep_alive_call(&self, address: &str) {
        let Ok(channel) = self.channel(address) else { return };
        tokio::spawn(async move {
            let called = channel.unary(broker_client::METADATA.path(), Arc::new(v1::MetadataRequest::default()));
            drop(timeout(KEEP_ALIVE_TIMEOUT, called).await);
        });
    }

    /// Sets the map from advertised addresses to broker ids, for error messages. The caller leaves out bootstrap
    /// addresses.
    pub(crate) fn set_advertised(&self, advertised: BTreeMap<Arc<str>, BrokerId>) {
        *self.advertised.lock() = advertised;
    }

    /// Converts the `status` of a failed call to an error. If an advertised address is unreachable, the error names the
    /// broker that advertised it.
    pub(crate) fn error(&self, address: &str, status: &Status) -> CallError {
        let error = CallError::from_status(address, status);
        let advertised = self.advertised.lock();
        match (error, advertised.get(address)) {
            (CallError::Unreachable { address, reason }, Some(broker)) => {
                let reason = format!(
                    "{reason}; broker {broker} advertises this address: it is down, or its config advertise must name \
                     an address that clients can reach"
                );
                CallError::Unreachable { address, reason }
            }
            (error, _) => error,
        }
    }

    fn endpoint(&self, address: &str) -> Result<Endpoint, CallError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| CallError::Address { address: address.to_owned() })?;
        Ok(endpoint
            .connect_timeout(self.settings.connect_timeout)
            .tcp_nodelay(true)
            // Keeps the connection open through NAT and firewalls while no stream is open. The kernel sends these
            // probes.
            .tcp_keepalive(Some(self.settings.keep_alive_interval))
            .http2_adaptive_window(false)
            .initial_stream_window_size(self.settings.stream_window_bytes)
            .initial_connection_window_size(self.settings.connection_window_bytes)
            .max_frame_size(FRAME_BYTES_MAX))
    }
}

/// Returns a gRPC stub for the service `Broker`, with the size limits for sent and received messages set.
fn broker_stub<S>(channel: S) -> BrokerClient<S>
where
    S: GrpcService<Body, ResponseBody = Body>,
{
    BrokerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_unused_connections_are_closed() {
        let (connect_timeout, keep_alive_interval) = (KEEP_ALIVE_TIMEOUT, KEEP_ALIVE_INTERVAL);
        let settings = ConnectionSettings {
            connect_timeout,
            stream_window_bytes: 65_535,
            connection_window_bytes: 65_535,
            keep_alive_interval,
        };
        let connections = Connections::new(settings, Connector::default());
        let _held = connections.channel("held:1").unwrap();
        drop((connections.channel("idle:1"), connections.channel("recent:1")));
        tokio::time::advance(keep_alive_interval).await;
        drop(connections.channel("recent:1"));
        connections.close_unused();
        assert_eq!(connections.by_address.lock().keys().collect::<Vec<_>>(), ["held:1", "recent:1"]);
    }
}
