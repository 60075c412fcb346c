//! What a broker knows about the other end of a connection.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tidelog_proto::security::crypto::is_equal;

use super::extra_listener::ExtraListener;
use super::socket::Socket;

/// The other end of a connection. All requests on the connection share it.
#[derive(Debug)]
pub struct Origin {
    pub address: IpAddr,
    pub is_encrypted: bool,
    /// The verified certificate of the client, if it has sent one.
    pub certificate: Option<ClientCertificate>,
    /// Why the certificate of the client is not trusted, if it has sent such a one.
    pub certificate_fault: Option<String>,
    /// `None` for a connection that no port has accepted.
    pub socket: Option<Arc<Socket>>,
    /// The listener that has accepted the connection; `None` for the main port.
    pub listener: Option<Arc<ExtraListener>>,
    /// Whether the connection has arrived at `web_listen`.
    pub is_of_page_port: bool,
    /// The first user that has authenticated. It is only displayed: each call has its own identity.
    pub(crate) user: OnceLock<String>,
    /// The transcript of a broker's authentication, between its two calls.
    pub transcript: Mutex<Option<[u8; 32]>>,
    /// The `user-agent` of the broker that has authenticated. It is random for each connection. A proxy may send the
    /// calls of several clients over one connection, and only those with this header come from the broker.
    broker_agent: OnceLock<Vec<u8>>,
}

/// What identifies a client by its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The subject alternative names, `uri:URI` and `dns:NAME`, then `subject:DN`. The first that a user has counts.
    pub names: Vec<String>,
    pub expires_ms: i64,
}

impl Origin {
    pub fn new(address: IpAddr, is_encrypted: bool, certificate: Option<ClientCertificate>) -> Self {
        let address = address.to_canonical();
        let (certificate_fault, socket, listener, transcript, broker_agent) = Default::default();
        let user = OnceLock::new();
        Self {
            address,
            is_encrypted,
            certificate,
            certificate_fault,
            socket,
            listener,
            is_of_page_port: false,
            user,
            transcript,
            broker_agent,
        }
    }

    /// Returns the origin of a connection that a port has accepted, before any TLS handshake.
    pub fn of(socket: &Arc<Socket>) -> Self {
        Self { socket: Some(Arc::clone(socket)), ..Self::new(socket.address, false, None) }
    }

    /// Returns the origin of one request that a proxy has sent on this connection, for a client at `address`.
    #[must_use]
    pub fn forwarded_for(&self, address: IpAddr) -> Self {
        Self {
            certificate_fault: self.certificate_fault.clone(),
            socket: self.socket.clone(),
            listener: self.listener.clone(),
            is_of_page_port: self.is_of_page_port,
            ..Self::new(address, self.is_encrypted, self.certificate.clone())
        }
    }

    /// Records that a caller on this connection has authenticated, so that it does not give way to new connections.
    pub(crate) fn admit(&self) {
        self.socket.iter().for_each(|socket| socket.admit());
    }

    /// Records that the sender of a request has proven that it knows the cluster secret.
    pub fn trust(&self, agent: Option<&[u8]>) {
        self.admit();
        if let Some(agent) = agent {
            // A connection belongs to at most one broker.
            drop(self.broker_agent.set(agent.to_vec()));
        }
    }

    /// Checks whether a request comes from a broker that has authenticated.
    pub fn is_broker(&self, agent: Option<&[u8]>) -> bool {
        self.broker_agent.get().zip(agent).is_some_and(|(trusted, agent)| is_equal(trusted, agent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_shares_a_connection_with_a_broker_is_not_a_broker() {
        let origin = Origin::new(IpAddr::from([127, 0, 0, 1]), false, None);
        assert!(!origin.is_broker(Some(b"broker/1")));
        origin.trust(Some(b"broker/1"));
        assert!(origin.is_broker(Some(b"broker/1")));
        assert!(!origin.is_broker(Some(b"tonic")) && !origin.is_broker(None));
    }
}
