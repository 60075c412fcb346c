//! Lets a console in the broker's process call the cluster.
//!
//! Unlike the client of `tidelog-link`, it has no rights of its own, so that programs can bring their own pages.

use std::io;
use std::sync::Arc;

use tidelog_broker::access::gate::Gate;
use tidelog_broker::access::tokens::{Holder, Session};
use tidelog_broker::clock::now_ms;
use tidelog_broker::connections::ByteStream;
use tidelog_broker::connections::directory::{Directory, OpenConnection};
use tidelog_port::tls::dialer::Dialer;
use tidelog_proto::security::Secret;

const HOUR_MS: i64 = 60 * 60 * 1000;

/// Connections and credentials for a client in the broker's process.
#[derive(Clone, Debug)]
pub struct LocalLink {
    pub(super) gate: Arc<Gate>,
    pub(super) dialer: Dialer,
    pub(super) connections: Arc<Directory>,
}

impl LocalLink {
    /// Connects to the broker at `host:port`, with TLS if this broker uses it. The connection grants no permission.
    pub fn connect(&self, address: String) -> impl Future<Output = io::Result<Box<dyn ByteStream>>> + Send + use<> {
        self.dialer.clone().connect(address)
    }

    /// Lists the connections of clients and other brokers to this broker. The caller checks its visitor's permissions.
    #[must_use]
    pub fn connections(&self) -> Vec<OpenConnection> {
        self.connections.list()
    }

    /// Returns a token with the role `monitor`, which changes once an hour. Returns `None` unless all brokers are known
    /// to have the same secret.
    #[must_use]
    pub fn monitor_token(&self) -> Option<Secret> {
        let secret = self.gate.secret.get().filter(|_| self.gate.settings().1.brokers_authenticate)?;
        let issued_ms = now_ms() / HOUR_MS * HOUR_MS;
        Some(Session { holder: Holder::Console, issued_ms, expires_ms: issued_ms + 2 * HOUR_MS }.token(secret))
    }
}
