//! The credentials and TLS settings of a command.

use tidelog_client::{Client, ClientBuilder, Credentials, Tls};

use crate::session::sessions::Destination;

/// How a command authenticates at its cluster, and verifies it.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    pub credentials: Credentials,
    pub tls: Option<Tls>,
    /// Whether a token is set, which takes precedence over a session of `tidelog login`.
    pub has_token: bool,
}

impl Trust {
    /// Returns a builder for a client that connects to `addresses` of the cluster.
    pub fn client(&self, addresses: impl Into<String>) -> ClientBuilder {
        let builder = Client::builder(addresses).credentials(self.credentials.clone());
        self.tls.clone().into_iter().fold(builder, ClientBuilder::tls)
    }

    pub fn destination<'a>(&self, addresses: &'a str) -> Destination<'a> {
        Destination { addresses, is_encrypted: self.tls.is_some() }
    }
}
