//! Opens connections: over TCP or through a function that the application supplies, and with TLS if it is set.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tonic::ConnectError;
use tonic::transport::{Endpoint, Uri};
use tower::service_fn;

use crate::connection::channel::{Channel, Link, Transport};
use crate::security::credentials::Credentials;

trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// Opens a connection to `host:port`.
type Open = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> + Send + Sync>;

/// Returns the link of a broker's own client to an endpoint.
pub type Links = Arc<dyn Fn(&Endpoint) -> Arc<dyn Link> + Send + Sync>;

/// Creates channels that connect on first use. The default uses plain TCP, and sends no credentials.
#[derive(Clone, Default)]
pub(crate) struct Connector {
    open: Option<Open>,
    pub(crate) links: Option<Links>,
    pub(crate) credentials: Credentials,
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

    /// Adds TLS to the connections.
    #[cfg(feature = "tls")]
    pub(crate) fn encrypt(&mut self, tls: crate::security::tls::Tls) {
        let open = self.open.take();
        self.open_by(move |address| {
            let (open, tls) = (open.clone(), tls.clone());
            async move {
                let stream: Box<dyn ByteStream> = if let Some(open) = open {
                    open(address.clone()).await?
                } else {
                    let stream = tokio::net::TcpStream::connect(&address).await?;
                    stream.set_nodelay(true).map(|()| Box::new(stream))?
                };
                tls.encrypt(&address, stream, "h2").await
            }
        });
    }

    pub(crate) fn channel(&self, endpoint: &Endpoint) -> Channel {
        if let Some(links) = &self.links {
            return Channel::new(Transport::Embedded(links(endpoint)), Credentials::default());
        }
        let transport = match self.open.clone() {
            None => endpoint.connect_lazy(),
            Some(open) => {
                let limit = endpoint.get_connect_timeout().unwrap_or(Duration::MAX);
                let connect = service_fn(move |uri: Uri| {
                    let opened = timeout(limit, open(uri.authority().map(ToString::to_string).unwrap_or_default()));
                    async { opened.await? }.map_ok(TokioIo::new).map_err(|error| ConnectError(error.into()))
                });
                // `connect_with_connector_lazy` would compile HTTP/2 twice: with and without a timeout.
                tonic::transport::Channel::new(connect, endpoint.clone())
            }
        };
        Channel::new(Transport::Http2(transport), self.credentials.clone())
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}
