//! The connection pool.
//!
//! Short calls share one connection to each broker. A long call, such as a stream, takes a place on a connection, and
//! the pool opens another connection when all places are taken. So long calls never make other calls wait.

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

/// The connections of a client. Each opens on first use, and reopens after a failure.
#[derive(Debug)]
pub(crate) struct Connections {
    pub(crate) settings: ConnectionSettings,
    connector: Connector,
    /// All tasks of the client share the pool, and hold the lock only for a lookup.
    pool: Mutex<Pool>,
    /// Maps advertised addresses to broker ids, for error messages. Bootstrap addresses are left out.
    advertised: Mutex<BTreeMap<Arc<str>, BrokerId>>,
    /// The pool that this one was separated from, if any.
    origin: Weak<Connections>,
}

#[derive(Debug, Default)]
struct Pool {
    /// The first connection to each address, which carries the short calls, and when it was last handed out.
    first: BTreeMap<String, (Arc<Connection>, Instant)>,
    /// The other connections. The references are weak, so that a connection closes when its last call ends.
    further: BTreeMap<(String, Pings), Vec<Weak<Connection>>>,
}

/// Whether a silent connection sends HTTP/2 pings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pings {
    On,
    /// For queue consumers, which check the liveness of their streams themselves.
    Off,
}

#[derive(Debug)]
struct Connection {
    channel: Channel,
    /// When a stream may send the next keep-alive call. One call serves all streams of the connection.
    keep_alive_at: Mutex<Instant>,
}

/// The place of one long call on a connection. The caller keeps it until the call has ended.
#[derive(Debug)]
pub(crate) struct Place(Arc<Connection>);

impl Connections {
    pub(crate) fn new(settings: ConnectionSettings, connector: Connector) -> Self {
        Self { settings, connector, pool: Mutex::default(), advertised: Mutex::default(), origin: Weak::new() }
    }

    /// Returns an empty pool with the same settings, whose calls never wait for a task of this one.
    pub(crate) fn separate(self: &Arc<Self>) -> Self {
        let mut connector = self.connector.clone();
        connector.credentials = connector.credentials.separate();
        Self { origin: Arc::downgrade(self), ..Self::new(self.settings, connector) }
    }

    /// Checks whether this is a broker's own client.
    pub(crate) const fn is_embedded(&self) -> bool {
        self.connector.links.is_some()
    }

    pub(crate) fn is_login_due(&self) -> bool {
        self.connector.credentials.is_login_due()
    }

    /// Returns the connection for short calls to the broker at `host:port`.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, CallError> {
        Ok(self.first(&mut self.pool.lock(), address)?.channel.clone())
    }

    /// Returns a place for a long call to the broker at `host:port`.
    pub(crate) fn place(&self, address: &str, pings: Pings) -> Result<Place, CallError> {
        let places = self.connector.long_calls_max();
        let mut pool = self.pool.lock();
        if pings == Pings::On {
            let first = self.first(&mut pool, address)?;
            let taken = Arc::strong_count(first) - 1;
            if taken < places {
                return Ok(Place(Arc::clone(first)));
            }
        }

        let further = pool.further.entry((address.to_owned(), pings)).or_default();
        further.retain(|connection| connection.strong_count() > 0);
        if let Some(connection) = further.iter().filter(|it| it.strong_count() < places).find_map(Weak::upgrade) {
            return Ok(Place(connection));
        }
        let connection = self.connection(address, pings)?;
        further.push(Arc::downgrade(&connection));
        Ok(Place(connection))
    }

    fn first<'a>(&self, pool: &'a mut Pool, address: &str) -> Result<&'a Arc<Connection>, CallError> {
        if !pool.first.contains_key(address) {
            pool.first.insert(address.to_owned(), (self.connection(address, Pings::On)?, Instant::now()));
        }
        let (connection, used_at) = pool.first.get_mut(address).expect("it was inserted above");
        *used_at = Instant::now();
        Ok(connection)
    }

    fn connection(&self, address: &str, pings: Pings) -> Result<Arc<Connection>, CallError> {
        let mut endpoint = self.endpoint(address)?;
        if pings == Pings::On {
            endpoint = endpoint
                .http2_keep_alive_interval(self.settings.keep_alive_interval)
                .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
        }
        let channel = self.connector.channel(&endpoint);
        Ok(Arc::new(Connection { channel, keep_alive_at: Mutex::new(Instant::now()) }))
    }

    /// Closes the connections that have no call in flight and were not used for a keep-alive interval. Idle queue
    /// consumers call this, because brokers ping every open connection. It includes the pool that this one came from.
    pub(crate) fn close_unused(&self) {
        let interval = self.settings.keep_alive_interval;
        self.pool.lock().first.retain(|_, (it, used_at)| it.channel.is_shared() || used_at.elapsed() < interval);
        if let Some(origin) = self.origin.upgrade() {
            origin.close_unused();
        }
    }

    /// Gives no more places on a connection without pings, because it does not answer.
    pub(crate) fn retire(&self, place: &Place) {
        for further in self.pool.lock().further.values_mut() {
            further.retain(|known| known.as_ptr() != Arc::as_ptr(&place.0));
        }
    }

    /// Opens a `Produce` stream to the broker at this address.
    pub(crate) async fn produce(
        &self,
        address: &str,
        requests: impl Stream<Item = v1::ProduceRequest> + Send + 'static,
    ) -> Result<(Place, Streaming<v1::ProduceResponse>), CallError> {
        let place = self.place(address, Pings::On)?;
        // The generated gRPC stub would copy every batch to encode it. To avoid the copy, the stub gets an empty
        // stream, and the request body is replaced with the one from `produce_body`.
        let mut body = Some(produce_body(requests));
        let channel = place.channel().map_request(move |mut request: http::Request<Body>| {
            request.headers_mut().insert(CLIENT_HEADER, http::HeaderValue::from_static(env!("CARGO_PKG_VERSION")));
            request.map(|empty| body.take().unwrap_or(empty))
        });
        let opened = broker_stub(channel).produce(stream::empty()).await;
        Ok((place, opened.map(Response::into_inner).map_err(|status| self.error(address, &status))?))
    }

    /// Opens a `Fetch` stream to the broker at this address.
    pub(crate) async fn fetch(
        &self,
        address: &str,
        requests: impl Stream<Item = v1::FetchRequest> + Send + 'static,
    ) -> Result<(Place, Messages<v1::FetchResponse>), CallError> {
        let place = self.place(address, Pings::On)?;
        // The generated gRPC stub would copy every batch to decode it, so the response body is taken out before the
        // stub reads it.
        let (body_sender, mut body_receiver) = mpsc::channel(1);
        let channel = place.channel().map_response(move |mut response: http::Response<Body>| {
            // Cannot fail: the channel is empty, and its receiver lives until the response has arrived.
            let _ = body_sender.try_send(std::mem::take(response.body_mut()));
            response
        });
        let opened = broker_stub(channel).fetch(requests).await;
        opened.map_err(|status| self.error(address, &status))?;
        Ok((place, Messages::responses(body_receiver.try_recv().unwrap_or_default(), MESSAGE_BYTES_MAX)))
    }

    /// Removes the connections for whose address `keep` returns `false`. Calls and streams in flight on them continue.
    pub(crate) fn retain(&self, keep: impl Fn(&str) -> bool) {
        let mut pool = self.pool.lock();
        pool.first.retain(|address, _| keep(address));
        pool.further.retain(|(address, _), _| keep(address));
    }

    /// Waits for the next message of a stream. Meanwhile, periodically sends a small keep-alive call to the broker.
    ///
    /// These calls replace HTTP/2 pings: the client pings only a silent connection, and the broker's answers break the
    /// silence. Pings are avoided because gRPC servers and proxies close connections that ping more than once in 5
    /// minutes without a call (gRFC A8).
    pub(crate) async fn awaited<T>(&self, place: &Place, message: impl Future<Output = T>) -> T {
        let mut message = pin!(message);
        loop {
            match timeout(self.settings.keep_alive_interval * 3 / 4, &mut message).await {
                Ok(message) => return message,
                Err(_) => self.send_keep_alive_call(&place.0),
            }
        }
    }

    /// Sends a minimal call in the background. From the answer, the transport learns that the connection is alive.
    fn send_keep_alive_call(&self, connection: &Connection) {
        let mut keep_alive_at = connection.keep_alive_at.lock();
        if Instant::now() < *keep_alive_at {
            return;
        }
        *keep_alive_at = Instant::now() + self.settings.keep_alive_interval / 8;
        let channel = connection.channel.clone();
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
            // Keeps the connection open through NAT and firewalls while no stream is open. The kernel sends these
            // probes.
            .tcp_keepalive(Some(self.settings.keep_alive_interval))
            .http2_adaptive_window(false)
            .initial_stream_window_size(self.settings.stream_window_bytes)
            .initial_connection_window_size(self.settings.connection_window_bytes)
            .max_frame_size(FRAME_BYTES_MAX))
    }
}

impl Place {
    pub(crate) fn channel(&self) -> Channel {
        self.0.channel.clone()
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
        assert_eq!(connections.pool.lock().first.keys().collect::<Vec<_>>(), ["held:1", "recent:1"]);
    }
}
