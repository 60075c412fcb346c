//! Accepts connections to the gRPC port, and enforces their limits.
//!
//! Clients at a limit must not lock out other brokers or an operator. So a connection beyond a limit first gets a
//! reserved place, and is closed unless its first bytes show that it is one of theirs.

pub mod peer_connection;
pub mod rewound;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use prometheus_client::metrics::gauge::Gauge;
use tidelog_broker::access::gate::Requirement;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::connections::places::{Limit, Places};
use tidelog_broker::connections::receive_budget::ReceiveBudget;
use tidelog_broker::connections::socket::Socket;
use tidelog_broker::connections::{Attempts, ByteStream, Caller, Head};
use tidelog_broker::data_plane::DataPlane;
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};
use tonic::transport::server::Connected;

use crate::listener::peer_connection::{claim, read_settings};
use crate::listener::rewound::Rewound;
use crate::platform::{Entrance, Port};
use crate::tls::acceptor::{Acceptor, Service};

/// The bytes that every HTTP/2 client sends first.
const HTTP2_PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The start of a TLS record of type handshake, version 3.x.
const TLS_HANDSHAKE: [u8; 2] = [0x16, 3];

/// How long to pause after `accept` fails, for example because no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Stands for the limit of file descriptors among the configs that limit connections.
const OPEN_FILES: &str = "open_files";

/// The number of reserved places. Each broker needs three. The reserve of file descriptors covers them.
const RESERVED_PLACES: usize = 64;

/// How long a connection in a reserved place may take for its first bytes.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection of a client. Its first bytes are read again.
pub type Connection = Rewound<Caller>;

/// An accepted connection, which counts towards the limits until its stream is dropped.
struct Accepted {
    stream: Box<dyn ByteStream>,
    socket: Arc<Socket>,
    client: SocketAddr,
    entrance: Entrance,
    /// The limit that has left only a reserved place for the connection, if any.
    exceeded: Option<&'static str>,
}

/// Counts the connections that the port closes, so that each cause is logged at most once a minute.
#[derive(Debug, Default)]
struct Closed {
    /// Those beyond a limit.
    refused: Attempts,
    /// Those that have given way to new ones.
    displaced: Attempts,
    tls_failures: Attempts,
}

/// Returns the stream of accepted HTTP/2 connections, each with its own memory limits. Other protocols go to their
/// listeners.
///
/// Handshakes run concurrently, so a client that connects and sends nothing does not block others.
pub fn connections(
    port: Box<dyn Port>,
    plane: Arc<DataPlane>,
    places: Arc<Places>,
    tls: Option<Arc<Acceptor>>,
) -> impl Stream<Item = io::Result<Connection>> + Send {
    // One more than the limit, so that the port accepts a connection even if all others are in their handshakes.
    let connections_max = plane.config.connections_max.max(1) + RESERVED_PLACES + 1;
    let closed = Arc::<Closed>::default();
    accepted(port, Arc::clone(&plane), places, Arc::clone(&closed))
        .map(move |accepted| recognise(accepted, Arc::clone(&plane), tls.clone(), Arc::clone(&closed)))
        .buffer_unordered(connections_max)
        .filter_map(|connection| async { connection.map(Ok) })
}

/// Reads the preface of a connection, after the TLS handshake if there is one. Returns the connection if its protocol
/// is HTTP/2, and otherwise hands it to its listener.
async fn recognise(
    accepted: Accepted,
    plane: Arc<DataPlane>,
    tls: Option<Arc<Acceptor>>,
    closed: Arc<Closed>,
) -> Option<Connection> {
    let Accepted { mut stream, socket, client, entrance, exceeded } = accepted;
    let tls_failure = || closed.tls_failures.count();
    let is_page_port = matches!(entrance, Entrance::Pages);
    let service = if is_page_port { Service::Pages } else { Service::Grpc };
    let greeting = async {
        let (mut head, mut origin) = (Head::default(), Origin::of(&socket));
        stream.read_exact(&mut head).await.ok()?;
        if head.starts_with(&TLS_HANDSHAKE) {
            let Some(tls) = &tls else {
                let attempts = tls_failure()?;
                tracing::warn!(%client, attempts, "TLS client disconnected: the config tls of this broker is off");
                return None;
            };
            match tls.accept(service, Rewound::boxed(&head, stream), &socket).await {
                Ok(accepted) => (stream, origin) = accepted,
                Err(error) => {
                    let attempts = tls_failure()?;
                    tracing::warn!(%client, attempts, %error, "TLS handshake failed");
                    return None;
                }
            }
            stream.read_exact(&mut head).await.ok()?;
        }
        let listener = plane.listeners.find(head).filter(|listener| !is_page_port || listener.serves_pages());
        let mut head = head.to_vec();
        if listener.is_none() {
            // If these bytes do not start the HTTP/2 preface, close the connection without waiting for more.
            if !HTTP2_PREFACE.starts_with(&head) {
                return None;
            }
            head.resize(HTTP2_PREFACE.len(), 0);
            stream.read_exact(&mut head[size_of::<Head>()..]).await.ok()?;
            read_settings(&mut stream, &mut head).await.ok()?;
        }
        Some((listener, head, stream, origin))
    };
    // The connection closes if the client disconnects or stays silent.
    let patience = plane.config.handshake_timeout.min(exceeded.map_or(Duration::MAX, |_| CLAIM_TIMEOUT));
    let greeted = timeout(patience, greeting).await.ok().flatten();
    if let Some(limit) = exceeded {
        let Some(claim) = greeted.as_ref().and_then(|(_, head, ..)| claim(head)) else {
            note_refusal(&plane, &closed, client, limit);
            return None;
        };
        socket.claim.get_or_init(|| claim);
    }
    let (listener, head, stream, mut origin) = greeted?;
    origin.is_of_page_port = is_page_port;
    if let Entrance::Extra(extra) = entrance {
        origin.listener = Some(extra);
    } else if listener.is_some() {
        // Calls of gRPC need no remembered address, because each names its own.
        origin.listener = plane.called_addresses.get().and_then(|called| called.listener_of(origin.address));
    }
    let caller =
        Caller { origin: Arc::new(origin), budget: plane.in_flight_budget(), receive_budget: ReceiveBudget::default() };
    plane.connections.add(&caller.origin, &head);
    let connection = Rewound { head: head.into(), stream, attached: caller.clone() };
    let Some(listener) = listener else { return Some(connection) };
    listener.accept(Box::new(connection), caller).await;
    None
}

/// Returns the places for the connections of the main port.
pub fn places(plane: &DataPlane) -> Arc<Places> {
    Places::new(plane.config.connections_max, plane.config.connections_per_ip_max, plane.metrics.connections.clone())
}

fn accepted(
    port: Box<dyn Port>,
    plane: Arc<DataPlane>,
    places: Arc<Places>,
    closed: Arc<Closed>,
) -> impl Stream<Item = Accepted> + Send {
    let reserve = Places::new(RESERVED_PLACES, RESERVED_PLACES, Gauge::default());
    stream::unfold((port, plane, places, reserve, closed), move |(port, plane, places, reserve, closed)| async move {
        let connection = accept(port.as_ref(), &plane, &places, &reserve, &closed).await;
        Some((connection, (port, plane, places, reserve, closed)))
    })
}

async fn accept(
    port: &dyn Port,
    plane: &Arc<DataPlane>,
    places: &Arc<Places>,
    reserve: &Arc<Places>,
    closed: &Closed,
) -> Accepted {
    loop {
        match port.accept_any().await {
            Ok((stream, client, entrance)) => {
                let exceeded = make_room(plane, closed, places, client.ip()).err();
                if let Some(limit) = exceeded
                    && !make_room_in_reserve(plane, reserve, client.ip())
                {
                    note_refusal(plane, closed, client, limit);
                    continue;
                }
                let (stream, socket) = exceeded.map_or(places, |_| reserve).take(stream, client.ip());
                return Accepted { stream, socket, client, entrance, exceeded };
            }
            Err(error) if is_about_one_connection(&error) => {}
            Err(error) => {
                tracing::error!(%error, "failed to accept connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Returns whether a reserved place is free, if necessary after a connection with a weaker claim was closed.
fn make_room_in_reserve(plane: &DataPlane, reserve: &Places, ip: IpAddr) -> bool {
    reserve.limit_for(ip).is_none() || reserve.close_weakest(plane.gate.requirement() == Requirement::Login).is_some()
}

fn note_refusal(plane: &DataPlane, closed: &Closed, peer: SocketAddr, limit: &'static str) {
    plane.metrics.connection_refused(limit);
    plane.last_refusal.note(limit);
    let Some(connections) = closed.refused.count() else { return };
    if limit == OPEN_FILES {
        tracing::warn!(%peer, connections, "connection closed: partitions need the remaining open files; raise their limit");
    } else {
        tracing::warn!(%peer, connections, "connection closed: limit {limit} reached");
    }
}

/// Checks that the limits allow a connection from `ip`, or fails with the name of the one that does not. While logins
/// are required, a connection without one gives way, so that such connections cannot lock out the users.
/// Otherwise one that waits for an operator does.
fn make_room(plane: &DataPlane, closed: &Closed, places: &Places, ip: IpAddr) -> Result<(), &'static str> {
    let (limit, of_ip) = match places.limit_for(ip) {
        Some(Limit::PerIp) => ("connections_per_ip_max", Some(ip)),
        Some(Limit::All) => ("connections_max", None),
        None if plane.has_descriptor_for_connection() => return Ok(()),
        None => (OPEN_FILES, None),
    };
    let gives_way = plane.gate.requirement() == Requirement::Login;
    if let Some(client) = gives_way.then(|| places.close_anonymous(of_ip)).flatten() {
        if let Some(connections) = closed.displaced.count() {
            tracing::warn!(%client, connections, "connection without a login closed: limit {limit} reached");
        }
    } else {
        let client = places.close_waiting(of_ip).ok_or(limit)?;
        tracing::warn!(%client, "connection that waits for an operator closed: limit {limit} reached");
    }
    plane.metrics.connection_refused(limit);
    Ok(())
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
        self.attached.clone()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tidelog_broker::config::BrokerConfig;
    use tidelog_raft::peers::{OPERATOR_WINDOW_BYTES, PEER_WINDOW_BYTES};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket, TcpStream};

    use super::*;
    use crate::testing::{config, data_plane};

    async fn listening(
        connections_max: usize,
        connections_per_ip_max: usize,
    ) -> (SocketAddr, impl Stream<Item = io::Result<Connection>>, Arc<DataPlane>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let plane = data_plane(BrokerConfig { connections_max, connections_per_ip_max, ..config() });
        (address, connections(Box::new(listener), Arc::clone(&plane), places(&plane), None), plane)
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
        let (address, incoming, plane) = listening(1, 2).await;
        let mut incoming = Box::pin(incoming);
        let _first = connect(address).await;
        let connection = incoming.next().await.unwrap().unwrap();

        let mut second = TcpStream::connect(address).await.unwrap();
        let waiting = tokio::spawn(async move { incoming.next().await.unwrap().unwrap() });
        // The clock may jump only while no client is about to send: `CLAIM_TIMEOUT` is then the only timeout.
        tokio::time::pause();
        assert_eq!(second.read(&mut [0; 1]).await.unwrap(), 0, "closed");
        tokio::time::resume();
        assert!(plane.metrics_text().contains("tidelog_connections_refused_total{config=\"connections_max\"} 1\n"));

        drop(connection);
        let _third = connect(address).await;
        waiting.await.unwrap();
    }

    /// Regression: idle clients held all connections, and a restarted broker could not rejoin.
    #[tokio::test]
    async fn brokers_and_operators_connect_while_clients_hold_all_places_and_keep_trying() {
        let (address, incoming, _plane) = listening(1, 1).await;
        let mut incoming = Box::pin(incoming);
        let _client = connect(address).await;
        let mut open = vec![incoming.next().await.unwrap().unwrap()];
        let mut others = Vec::new();
        for window_bytes in [OPERATOR_WINDOW_BYTES, PEER_WINDOW_BYTES, PEER_WINDOW_BYTES] {
            for _ in 0..=RESERVED_PLACES {
                others.push(TcpStream::connect(address).await.unwrap());
            }
            others.push(connect(address).await);
            let mut caller = TcpStream::connect(address).await.unwrap();
            let settings = [&[0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 4][..], &window_bytes.to_be_bytes()].concat();
            caller.write_all(&[&HTTP2_PREFACE[..], &settings].concat()).await.unwrap();
            open.push(incoming.next().await.unwrap().unwrap());
            assert!(claim(&open.last().unwrap().head).is_some());
            others.push(caller);
        }
        for connection in &mut open {
            connection.write_all(b"still open").await.unwrap();
        }
    }

    #[tokio::test]
    async fn one_ip_address_cannot_use_all_connections() {
        let (address, incoming, plane) = listening(10, 2).await;
        let mut incoming = Box::pin(incoming);
        let _two = (connect(address).await, connect(address).await);
        let mut open = vec![incoming.next().await.unwrap().unwrap(), incoming.next().await.unwrap().unwrap()];
        let mut third = TcpStream::connect(address).await.unwrap();
        let other = TcpSocket::new_v4().unwrap();
        other.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        let _other = greeted(other.connect(address).await.unwrap()).await;
        open.push(incoming.next().await.unwrap().unwrap());
        // Only the silent third client has a timeout now.
        tokio::time::pause();
        tokio::select! {
            read = third.read_u8() => assert!(read.is_err(), "closed"),
            _ = incoming.next() => panic!("accepted"),
        }
        tokio::time::resume();
        assert!(
            plane.metrics_text().contains("tidelog_connections_refused_total{config=\"connections_per_ip_max\"} 1\n")
        );

        open.remove(0);
        let _fourth = connect(address).await;
        open.push(incoming.next().await.unwrap().unwrap());
    }

    #[tokio::test]
    async fn silent_client_is_disconnected_and_does_not_block_others() {
        let (address, incoming, plane) = listening(2, 2).await;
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
        assert_eq!(plane.metrics.connections.get(), 1);
        let mut byte = [0; 1];
        let reading = tokio::time::timeout(Duration::from_secs(60), to_polite.read(&mut byte));
        assert!(reading.await.is_err(), "an established connection may be idle");
    }
}
