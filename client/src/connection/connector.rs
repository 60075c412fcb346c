//! Opens connections: over TCP or through a function that the application supplies, and with TLS if it is set.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tonic::ConnectError;
use tonic::codegen::StdError;
use tonic::transport::{Endpoint, Uri};
use tower::{ServiceExt, service_fn};

use crate::connection::channel::{Channel, Link, Transport};
use crate::connection::stream_limit::StreamLimit;
use crate::security::credentials::Credentials;

trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// Opens a connection to `host:port`.
type Open = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> + Send + Sync>;

/// Runs the TLS handshake on a connection to `host:port`.
type Encrypt =
    Arc<dyn Fn(String, Box<dyn ByteStream>) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> + Send + Sync>;

/// Returns the link of a broker's own client to an endpoint.
pub type Links = Arc<dyn Fn(&Endpoint) -> Arc<dyn Link> + Send + Sync>;

/// Creates channels that connect on first use. The default uses plain TCP, and sends no credentials.
#[derive(Clone, Default)]
pub(crate) struct Connector {
    open: Option<Open>,
    encrypt: Option<Encrypt>,
    pub(crate) links: Option<Links>,
    pub(crate) credentials: Credentials,
    limit: StreamLimit,
}

impl Connector {
    /// Opens each connection by calling `connect` with `host:port`.
    pub(crate) fn open_by<F, S>(&mut self, connect: impl Fn(String) -> F + Send + Sync + 'static)
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        self.open = Some(Arc::new(move |address| connect(address).map_ok(|stream| Box::new(stream) as _).boxed()));
    }

    /// Checks whether connections are plain TCP, which works on any runtime.
    pub(crate) const fn is_tcp(&self) -> bool {
        self.open.is_none() && self.encrypt.is_none() && self.links.is_none()
    }

    /// Returns how many long calls may share a connection. The link of a broker's own client finds room by itself.
    pub(crate) fn long_calls_max(&self) -> usize {
        if self.links.is_some() { usize::MAX } else { self.limit.long_calls_max() }
    }

    /// Adds TLS to the connections.
    #[cfg(feature = "tls")]
    pub(crate) fn encrypt(&mut self, tls: crate::security::tls::Tls) {
        self.encrypt = Some(Arc::new(move |address, stream| {
            let tls = tls.clone();
            async move { Ok(Box::new(tls.encrypt(&address, stream, "h2").await?) as _) }.boxed()
        }));
    }

    pub(crate) fn channel(&self, endpoint: &Endpoint) -> Channel {
        if let Some(links) = &self.links {
            return Channel::new(Transport::Embedded(links(endpoint)), Credentials::default());
        }
        let connect_timeout = endpoint.get_connect_timeout().unwrap_or(Duration::MAX);
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_keepalive(endpoint.get_tcp_keepalive());
        tcp.set_connect_timeout(endpoint.get_connect_timeout());
        let open = self.open.clone();
        let encrypt = self.encrypt.clone();
        let limit = self.limit.clone();
        let connect = service_fn(move |uri| {
            let limit = limit.clone();
            connect(open.clone(), encrypt.clone(), tcp.clone(), uri, connect_timeout)
                .map_ok(move |stream| TokioIo::new(limit.watch(stream)))
                .map_err(ConnectError)
        });
        // `connect_with_connector_lazy` would compile HTTP/2 twice: with and without a timeout.
        let transport = tonic::transport::Channel::new(connect, endpoint.clone());
        Channel::new(Transport::Http2(transport), self.credentials.clone())
    }
}

/// Opens a connection by `open` if there is one, and otherwise over TCP. The lookup of a name does not count towards
/// the timeout, because it takes 5 s for each name server that is down.
async fn connect(
    open: Option<Open>,
    encrypt: Option<Encrypt>,
    tcp: HttpConnector,
    uri: Uri,
    connect_timeout: Duration,
) -> Result<Box<dyn ByteStream>, StdError> {
    let address = uri.authority().map_or_default(ToString::to_string);
    let stream = match open {
        Some(open) => timeout(connect_timeout, open(address.clone())).await.map_err(io::Error::from)??,
        None => Box::new(tcp.oneshot(uri).await?.into_inner()),
    };
    let Some(encrypt) = encrypt else { return Ok(stream) };
    Ok(timeout(connect_timeout, encrypt(address, stream)).await.map_err(io::Error::from)??)
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}
