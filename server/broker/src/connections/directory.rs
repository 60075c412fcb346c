//! Lists the open connections of a broker for its console.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::origin::Origin;

/// The connections whose protocol is known. Those that have closed are removed when the list is full.
#[derive(Debug, Default)]
pub struct Directory(Mutex<Vec<Entry>>);

#[derive(Clone, Debug)]
struct Entry {
    origin: Weak<Origin>,
    protocol: &'static str,
}

/// A connection that a broker has accepted.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct OpenConnection {
    /// The address of the client.
    pub address: IpAddr,
    /// The name of the protocol.
    pub protocol: &'static str,
    /// The first user that has authenticated on the connection.
    pub user: Option<String>,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The time since the connection was accepted.
    pub age: Duration,
}

impl Directory {
    /// Lists a connection until its origin is dropped. `head` holds its first bytes, which a listener has recognised.
    pub fn add(&self, origin: &Arc<Origin>, head: &[u8]) {
        let protocol = match head {
            [b'A', b'M', b'Q', b'P', ..] => "AMQP",
            [b'P', b'R', b'I', b' ', ..] => "gRPC or HTTP/2",
            [b'A'..=b'Z', ..] => "HTTP or WebSocket",
            _ => "Kafka",
        };
        let mut entries = self.0.lock();
        if entries.len() == entries.capacity() {
            entries.retain(|entry| entry.origin.strong_count() > 0);
            // Room for as many again keeps these passes rare.
            let open_count = entries.len();
            entries.reserve(open_count);
        }
        entries.push(Entry { origin: Arc::downgrade(origin), protocol });
    }

    /// Returns the open connections, oldest first.
    pub fn list(&self) -> Vec<OpenConnection> {
        let entries = self.0.lock().clone();
        entries.iter().filter_map(Entry::describe).collect()
    }
}

impl Entry {
    fn describe(&self) -> Option<OpenConnection> {
        let origin = self.origin.upgrade()?;
        let age = origin.socket.as_ref()?.accepted_at.elapsed();
        let user = origin.user.get().cloned();
        let is_encrypted = origin.is_encrypted;
        Some(OpenConnection { address: origin.address, protocol: self.protocol, user, is_encrypted, age })
    }
}
