//! How an operator with the cluster secret reaches a broker, without any settings of its own.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidelog_broker::access::ClusterSecret;
use tidelog_broker::config::TlsMode;
use tidelog_broker::connections::ByteStream;
use tidelog_log::environment::{Environment, RealEnvironment};

use crate::tls::authority::authorities;
use crate::tls::dialer::Dialer;

/// Returns the address that the broker of a data directory advertises, if the directory records it.
#[must_use]
pub fn advertised_address(data_dir: &Path) -> Option<String> {
    let environment: Arc<dyn Environment> = Arc::new(RealEnvironment::new());
    tidelog_raft::advertised_address(&environment, data_dir).map(|address| address.to_string())
}

/// Returns a function that connects to `host:port`, with TLS if that broker offers it for this cluster secret.
pub fn connector(
    secret: &ClusterSecret,
) -> impl Fn(String) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> + Send + Sync + use<> {
    // On a processor that does not support TLS, the broker runs without it too.
    let dialer =
        authorities(secret).and_then(|trusted| Dialer::new(TlsMode::Optional, trusted)).unwrap_or(Dialer::PLAIN);
    move |address| Box::pin(dialer.clone().connect(address))
}
