//! Opens connections, either over TCP or through a function that the application supplies.

use std::fmt;
use std::io;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// Creates channels that connect on first use.
#[derive(Clone)]
pub(crate) struct Connector(Arc<dyn Fn(&Endpoint) -> Channel + Send + Sync>);

impl Connector {
    /// Creates a connector that opens each connection by calling `connect` with `host:port`.
    pub(crate) fn new<F, S>(connect: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let connect = Arc::new(connect);
        Self(Arc::new(move |endpoint| {
            let connect = Arc::clone(&connect);
            endpoint.connect_with_connector_lazy(service_fn(move |uri: Uri| {
                let address = uri.authority().map(ToString::to_string).unwrap_or_default();
                let stream = connect(address);
                async { io::Result::Ok(TokioIo::new(stream.await?)) }
            }))
        }))
    }

    pub(crate) fn channel(&self, endpoint: &Endpoint) -> Channel {
        (self.0)(endpoint)
    }
}

impl Default for Connector {
    /// Returns a connector that uses plain TCP.
    fn default() -> Self {
        Self(Arc::new(Endpoint::connect_lazy))
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}
