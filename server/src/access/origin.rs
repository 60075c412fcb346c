//! What a broker knows about the other end of a connection.

use std::net::IpAddr;
use std::sync::OnceLock;

use http::{HeaderMap, HeaderValue, header};
use parking_lot::Mutex;
use tidelog_proto::security::crypto::is_equal;

/// The other end of a connection. All requests on the connection share it.
#[derive(Debug)]
pub(crate) struct Origin {
    pub(crate) address: IpAddr,
    pub(crate) is_encrypted: bool,
    /// The verified certificate of the client, if it has sent one.
    pub(crate) certificate: Option<ClientCertificate>,
    /// The transcript of a broker's authentication, between its two calls.
    pub(crate) transcript: Mutex<Option<[u8; 32]>>,
    /// The `user-agent` of the broker that has authenticated. It is random for each connection. A proxy may send the
    /// calls of several clients over one connection, and only those with this header come from the broker.
    broker_agent: OnceLock<HeaderValue>,
}

/// What identifies a client by its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientCertificate {
    /// The subject alternative names: `dns:NAME` and `uri:URI`.
    pub(crate) names: Vec<String>,
    pub(crate) expires_ms: i64,
}

impl Origin {
    pub(crate) fn new(address: IpAddr, is_encrypted: bool, certificate: Option<ClientCertificate>) -> Self {
        let address = address.to_canonical();
        Self { address, is_encrypted, certificate, transcript: Mutex::new(None), broker_agent: OnceLock::new() }
    }

    /// Records that the sender of a request has proven that it knows the cluster secret.
    pub(crate) fn trust(&self, headers: &HeaderMap) {
        if let Some(agent) = headers.get(header::USER_AGENT) {
            // A connection belongs to at most one broker.
            drop(self.broker_agent.set(agent.clone()));
        }
    }

    /// Checks whether a request comes from a broker that has authenticated.
    pub(crate) fn is_broker(&self, headers: &HeaderMap) -> bool {
        let agents = self.broker_agent.get().and_then(|trusted| Some((trusted, headers.get(header::USER_AGENT)?)));
        agents.is_some_and(|(trusted, agent)| is_equal(trusted.as_bytes(), agent.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_shares_a_connection_with_a_broker_is_not_a_broker() {
        let agent = |text| HeaderMap::from_iter([(header::USER_AGENT, HeaderValue::from_static(text))]);
        let origin = Origin::new(IpAddr::from([127, 0, 0, 1]), false, None);
        assert!(!origin.is_broker(&agent("broker/1")));
        origin.trust(&agent("broker/1"));
        assert!(origin.is_broker(&agent("broker/1")));
        assert!(!origin.is_broker(&agent("tonic")) && !origin.is_broker(&HeaderMap::new()));
    }
}
