//! The clients through which the console calls the cluster: one for each token.

use std::collections::HashMap;

use tidelog_client::{CallError, Client, Credentials, Secret};
use tidelog_proto::security::crypto::sha256;
use tidelog_server::LocalLink;
use tokio::sync::Mutex;

use super::view::ANSWER_TIMEOUT;

/// The maximum number of clients that are kept. Beyond it, all are dropped, and connect again on their next use.
const CLIENTS_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Clients {
    /// The advertised address of this broker, which each client connects to first.
    address: String,
    pub(super) link: LocalLink,
    /// The clients, by the hash of their token.
    connected: Mutex<HashMap<Option<[u8; 32]>, Client>>,
}

impl Clients {
    pub(super) fn new(address: String, link: LocalLink) -> Self {
        Self { address, link, connected: Mutex::default() }
    }

    /// Returns a client that sends this token, so that a page shows nothing that the cluster would refuse to its user.
    pub(super) async fn with_token(&self, token: Option<&Secret>) -> Result<Client, CallError> {
        let key = token.map(|token| sha256(token.expose().as_bytes()));
        if let Some(client) = self.connected.lock().await.get(&key) {
            return Ok(client.clone());
        }
        let (link, credentials) = (self.link.clone(), token.map(|token| Credentials::token(token.expose())));
        let builder = Client::builder(self.address.clone()).request_timeout(ANSWER_TIMEOUT).retries_max(1);
        let builder =
            builder.connect_by(move |address| link.connect(address)).credentials(credentials.unwrap_or_default());
        let client = builder.connect().await?;
        let mut connected = self.connected.lock().await;
        if connected.len() >= CLIENTS_MAX {
            connected.clear();
        }
        Ok(connected.entry(key).or_insert(client).clone())
    }
}
