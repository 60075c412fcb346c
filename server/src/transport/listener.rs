//! Accepts connections to the gRPC port, and enforces their limits.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::io::AsyncReadExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tonic::transport::server::Connected;

use crate::access::origin::Origin;
use crate::broker::platform::{ByteStream, Port};
use crate::data_plane::DataPlane;
use crate::produce::in_flight::InFlightBudget;
use crate::tls::acceptor::Service;
use crate::transport::greeting::{HEAD_BYTES, Protocol, point_to_http_port};
use crate::transport::peer_connection::read_settings;
use crate::transport::request_limits::receive_budget::ReceiveBudget;
use crate::transport::rewound::Rewound;

/// The bytes that every HTTP/2 client sends first.
const HTTP2_PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// How long to pause after `accept` fails, for example because no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A connection of a gRPC or Kafka client. Its first bytes are read again.
pub(crate) type Connection = Rewound<Established>;

/// What belongs to a [`Connection`].
#[derive(Debug)]
pub(crate) struct Established {
    caller: Caller,
    _place: Place,
}

/// An accepted connection, its address, and its place within the limits.
type Accepted = (Box<dyn ByteStream>, SocketAddr, Place);

/// The number of open connections, in total and by IP address.
#[derive(Debug)]
struct Places {
    all: Arc<Semaphore>,
    per_ip_max: usize,
    by_ip: Mutex<HashMap<IpAddr, usize>>,
    /// The metric of all open connections.
    open: Gauge,
}

/// Describes the connection that a request arrived on: its other end and its memory limits. Stored in the
/// request's extensions.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) origin: Arc<Origin>,
    /// Limits the unacknowledged batches that the client may have in flight.
    pub(crate) budget: InFlightBudget,
    /// Limits the memory of messages that are received and not processed yet.
    pub(crate) receive_budget: ReceiveBudget,
}

/// A guard that counts one connection towards the connection limits until it is dropped.
#[derive(Debug)]
struct Place {
    places: Arc<Places>,
    ip: IpAddr,
    _of_all: OwnedSemaphorePermit,
}

impl Places {
    /// Counts a new connection from `ip`. If that would exceed a limit, fails with the name of the config that sets it.
    fn take(self: &Arc<Self>, ip: IpAddr) -> Result<Place, &'static str> {
        let of_all = Arc::clone(&self.all).try_acquire_owned().map_err(|_| "connections_max")?;
        let mut by_ip = self.by_ip.lock();
        let count = by_ip.entry(ip).or_default();
        if *count >= self.per_ip_max {
            return Err("connections_per_ip_max");
        }
        *count += 1;
        drop(by_ip);
        self.open.inc();
        Ok(Place { places: Arc::clone(self), ip, _of_all: of_all })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.open.dec();
        if let Entry::Occupied(mut count) = self.places.by_ip.lock().entry(self.ip) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// Returns the stream of accepted HTTP/2 connections, each with its own memory limits. HTTP/1 clients are referred to
/// `http_address`.
///
/// Handshakes run concurrently, so a client that connects and sends nothing does not block others.
pub(crate) fn connections(
    port: Box<dyn Port>,
    path: Arc<DataPlane>,
    http_address: Option<SocketAddr>,
) -> impl Stream<Item = io::Result<Connection>> + Send {
    let connections_max = path.config.connections_max.max(1);
    accepted(port, Arc::clone(&path))
        .map(move |accepted| recognise(accepted, Arc::clone(&path), http_address))
        .buffer_unordered(connections_max)
        .filter_map(|connection| async { connection.map(Ok) })
}

/// Reads the preface of a connection, after the TLS handshake if there is one. Returns the connection if its protocol
/// is HTTP/2, and hands it to the server of Kafka's protocol if it is that.
async fn recognise(
    (mut stream, peer, place): Accepted,
    path: Arc<DataPlane>,
    http_address: Option<SocketAddr>,
) -> Option<Connection> {
    let greeting = async {
        let (mut head, mut origin) = ([0; HEAD_BYTES], Origin::new(peer.ip(), false, None));
        stream.read_exact(&mut head).await.ok()?;
        if let (Protocol::Tls, Some(tls)) = (Protocol::of(head), path.tls.get()) {
            let accepted = tls.accept(Service::Grpc, Rewound::boxed(&head, stream), peer.ip()).await;
            (stream, origin) = accepted.inspect_err(|error| path.strangers.note_failed_handshake(error, peer)).ok()?;
            stream.read_exact(&mut head).await.ok()?;
        }
        let (protocol, mut head) = (Protocol::of(head), head.to_vec());
        if protocol == Protocol::Http2 {
            // If these bytes do not start the HTTP/2 preface, close the connection without waiting for more.
            if !HTTP2_PREFACE.starts_with(&head) {
                return None;
            }
            head.resize(HTTP2_PREFACE.len(), 0);
            stream.read_exact(&mut head[HEAD_BYTES..]).await.ok()?;
            read_settings(&mut stream, &mut head).await.ok()?;
        }
        Some((protocol, head, stream, origin))
    };
    // The connection closes if the client disconnects or stays silent.
    let (protocol, head, stream, origin) = timeout(path.config.handshake_timeout, greeting).await.ok()??;
    let connection = |stream| {
        let (origin, budget) = (Arc::new(origin), path.in_flight_budget());
        let caller = Caller { origin, budget, receive_budget: ReceiveBudget::new() };
        Rewound { head: head.clone().into(), stream, attached: Established { caller, _place: place } }
    };
    match (protocol, path.kafka.get()) {
        (Protocol::Http2, _) => return Some(connection(stream)),
        // Sending fails only while the broker stops.
        (Protocol::Kafka, Some(kafka)) => drop(kafka.send(connection(stream))),
        (Protocol::Http1, _) => point_to_http_port(Rewound::boxed(&head, stream), http_address).await,
        (Protocol::Kafka | Protocol::Tls, _) => path.strangers.refuse(protocol, peer),
    }
    None
}

fn accepted(port: Box<dyn Port>, path: Arc<DataPlane>) -> impl Stream<Item = Accepted> + Send {
    let places = Arc::new(Places {
        all: Arc::new(Semaphore::new(path.config.connections_max.clamp(1, Semaphore::MAX_PERMITS))),
        per_ip_max: path.config.connections_per_ip_max.max(1),
        by_ip: Mutex::default(),
        open: path.metrics.connections.clone(),
    });
    stream::unfold((port, path, places), move |(port, path, places)| async move {
        let connection = accept(port.as_ref(), &path, &places).await;
        Some((connection, (port, path, places)))
    })
}

async fn accept(port: &dyn Port, path: &Arc<DataPlane>, places: &Arc<Places>) -> Accepted {
    loop {
        match port.accept().await {
            Ok((_, peer)) if !path.has_descriptor_for_connection() => {
                path.metrics.connection_refused("open_files");
                tracing::warn!(%peer, "connection closed: partitions need the remaining open files; raise their limit");
            }
            Ok((stream, peer)) => match places.take(peer.ip()) {
                Ok(place) => return (stream, peer, place),
                Err(config) => {
                    path.metrics.connection_refused(config);
                    tracing::warn!(%peer, "connection closed: limit {config} reached");
                }
            },
            Err(error) if is_about_one_connection(&error) => {}
            Err(error) => {
                tracing::error!(%error, "failed to accept connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Returns whether an error from `accept` affects only one connection. Other errors, such as a lack of file
/// descriptors, affect all connections.
fn is_about_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.attached.caller.clone()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket, TcpStream};

    use super::*;
    use crate::config::BrokerConfig;
    use crate::testing::server::{config, data_plane};

    async fn listening(
        connections_max: usize,
        connections_per_ip_max: usize,
    ) -> (SocketAddr, impl Stream<Item = io::Result<Connection>>, Arc<DataPlane>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let path = data_plane(BrokerConfig { connections_max, connections_per_ip_max, ..config() });
        let http_address = "127.0.0.1:24999".parse().ok();
        (address, connections(Box::new(listener), Arc::clone(&path), http_address), path)
    }

    /// Connects as an HTTP/2 client.
    async fn connect(address: SocketAddr) -> TcpStream {
        greeted(TcpStream::connect(address).await.unwrap()).await
    }

    async fn greeted(mut client: TcpStream) -> TcpStream {
        let no_settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        client.write_all(&[&HTTP2_PREFACE[..], &no_settings].concat()).await.unwrap();
        client
    }

    #[tokio::test]
    async fn excess_connection_is_closed_until_another_one_ends() {
        let (address, incoming, path) = listening(1, 2).await;
        let mut incoming = Box::pin(incoming);
        let _first = connect(address).await;
        let connection = incoming.next().await.unwrap().unwrap();

        let mut second = TcpStream::connect(address).await.unwrap();
        let waiting = tokio::spawn(async move { incoming.next().await.unwrap().unwrap() });
        assert_eq!(second.read(&mut [0; 1]).await.unwrap(), 0, "closed");
        assert_eq!(path.metrics.refused_connections(), 1);

        drop(connection);
        let _third = connect(address).await;
        waiting.await.unwrap();
    }

    #[tokio::test]
    async fn one_ip_address_cannot_use_all_connections() {
        let (address, incoming, path) = listening(10, 2).await;
        let mut incoming = Box::pin(incoming);
        let _two = (connect(address).await, connect(address).await);
        let mut open = vec![incoming.next().await.unwrap().unwrap(), incoming.next().await.unwrap().unwrap()];
        let mut third = TcpStream::connect(address).await.unwrap();
        let other = TcpSocket::new_v4().unwrap();
        other.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        let _other = greeted(other.connect(address).await.unwrap()).await;
        open.push(incoming.next().await.unwrap().unwrap());
        assert_eq!(third.read(&mut [0; 1]).await.unwrap(), 0, "closed");
        assert_eq!(path.metrics.refused_connections(), 1);

        open.remove(0);
        let _fourth = connect(address).await;
        open.push(incoming.next().await.unwrap().unwrap());
    }

    #[test]
    fn counters_of_disconnected_addresses_are_removed() {
        let places = Arc::new(Places {
            all: Arc::new(Semaphore::new(3)),
            per_ip_max: 2,
            by_ip: Mutex::default(),
            open: Gauge::default(),
        });
        let (near, far) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([10, 0, 0, 1]));
        let taken = [places.take(near).unwrap(), places.take(near).unwrap()];
        assert_eq!(places.take(near).unwrap_err(), "connections_per_ip_max");
        let other = places.take(far).unwrap();
        assert_eq!(places.take(far).unwrap_err(), "connections_max");
        drop(taken);
        assert_eq!(places.by_ip.lock().keys().collect::<Vec<_>>(), [&far]);
        drop(other);
        assert!(places.by_ip.lock().is_empty());
        assert_eq!(places.all.available_permits(), 3);
    }

    #[tokio::test]
    async fn silent_client_is_disconnected_and_does_not_block_others() {
        let (address, incoming, path) = listening(2, 2).await;
        let mut incoming = Box::pin(incoming);
        let mut silent = TcpStream::connect(address).await.unwrap();
        let _polite = connect(address).await;
        let mut to_polite = incoming.next().await.unwrap().unwrap();
        let mut preface = [0; HTTP2_PREFACE.len() + 9];
        to_polite.read_exact(&mut preface).await.unwrap();
        assert!(preface.starts_with(b"PRI * HTTP/2.0"), "the first bytes are read again");

        tokio::time::pause();
        let nobody = tokio::time::timeout(Duration::from_secs(60), incoming.next());
        assert!(nobody.await.is_err());
        assert_eq!(silent.read(&mut [0; 1]).await.unwrap(), 0, "disconnected");
        assert_eq!(path.metrics.connections.get(), 1);
        let mut byte = [0; 1];
        let reading = tokio::time::timeout(Duration::from_secs(60), to_polite.read(&mut byte));
        assert!(reading.await.is_err(), "an established connection may be idle");
    }

    #[tokio::test]
    async fn clients_of_other_protocols_get_a_hint_or_are_disconnected() {
        let (address, incoming, _) = listening(9, 9).await;
        let serving = tokio::spawn(async move { Box::pin(incoming).next().await.is_some() });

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
        let closed = tokio::time::timeout(Duration::from_secs(1), unknown.read(&mut byte));
        assert_eq!(closed.await.expect("no more bytes are awaited").unwrap_or(0), 0, "disconnected");

        let _client = connect(address).await;
        assert!(serving.await.unwrap(), "only the HTTP/2 client is served");
    }
}
