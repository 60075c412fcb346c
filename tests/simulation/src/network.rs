//! Connects brokers and clients through the simulated network.

use std::fmt;
use std::io;
use std::net::SocketAddr;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tidelog_prove::Socket;
use tidelog_raft::peers::Connector;
use tidelog_server::{ByteStream, Port};
use tonic::transport::{Endpoint, Uri};
use tower::service_fn;
use turmoil::net::{TcpListener, TcpStream};

/// The host of all clients.
pub(crate) const CLIENTS: &str = "clients";

/// The port of every broker.
pub(crate) const PORT: u16 = 7420;

/// Connects to `host:port`.
pub(crate) async fn connect(address: String) -> io::Result<TcpStream> {
    TcpStream::connect(address).await
}

/// Connects a member of a queue to `host:port`.
pub(crate) fn dial(address: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
    async { Ok(Box::new(connect(address).await?) as _) }.boxed()
}

/// Connects a mirror to `host:port`.
pub(crate) fn dial_source(address: String) -> BoxFuture<'static, io::Result<Box<dyn tidelog_mirror::Stream>>> {
    async { Ok(Box::new(connect(address).await?) as _) }.boxed()
}

/// Returns the connector with which brokers reach each other over the simulated network.
pub(crate) fn connector() -> Connector {
    let connect = |uri: Uri| async move {
        let address = uri.authority().map_or_default(ToString::to_string);
        io::Result::Ok(TokioIo::new(connect(address).await?))
    };
    Connector::new(move |endpoint: Endpoint| {
        async move { endpoint.connect_with_connector(service_fn(connect)).await }.boxed()
    })
}

/// Listens on the current host.
pub(crate) fn listen(address: SocketAddr) -> io::Result<Box<dyn Port>> {
    let listener = TcpListener::bind(address).now_or_never().expect("binding does not wait")?;
    Ok(Box::new(SimulatedPort(listener)))
}

struct SimulatedPort(TcpListener);

impl Port for SimulatedPort {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn ByteStream>, SocketAddr)>> {
        async {
            let (stream, peer) = self.0.accept().await?;
            Ok((Box::new(stream) as _, peer))
        }
        .boxed()
    }

    fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl fmt::Debug for SimulatedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimulatedPort").field(&self.0.local_addr()).finish()
    }
}
