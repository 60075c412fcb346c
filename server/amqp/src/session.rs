//! What the channels of one connection share.
//!
//! - `outbox`: the frames to send
//! - `meter`: the memory of received messages
//! - `rights`: what the user may do

pub(crate) mod meter;
pub(crate) mod outbox;
pub(crate) mod rights;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meter::Meter;
use outbox::Outbox;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use rights::Rights;
use tokio::sync::SetOnce;

use crate::topology::entry::{Entry, Id, Kind};
use crate::wire::fault::Fault;
use crate::wire::method::Method;
use crate::wire::table::{Table, Value};

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) rights: Arc<Rights>,
    pub(crate) virtual_host: String,
    /// The client's properties, from `connection.start-ok`.
    pub(crate) client: Table,
    pub(crate) outbox: Outbox,
    /// Methods and messages that the broker works on. They end without the client, so reading can wait for them.
    pub(crate) pending: Arc<Meter>,
    /// Incomplete messages and open transactions. Only further frames end them.
    pub(crate) held: Arc<Meter>,
    pub(crate) exclusive_queues: Mutex<HashSet<Id>>,
    pub(crate) consumers: Gauge,
    /// The number of [`Blocked`] guards. A guard notifies the client under this lock, which orders the notices.
    pub(crate) blocks: Mutex<usize>,
    /// Why the broker closes the connection.
    pub(crate) failure: SetOnce<Fault>,
    /// Set once frames are no longer read, or no longer sent. Channels then finish their methods, and deliver nothing.
    pub(crate) is_closing: AtomicBool,
}

impl Session {
    /// `memory` counts the received messages of the broker.
    pub(crate) fn new(
        rights: Arc<Rights>,
        virtual_host: String,
        client: Table,
        frame_max: usize,
        memory: &Gauge,
    ) -> Self {
        Self {
            rights,
            virtual_host,
            client,
            outbox: Outbox::new(frame_max),
            pending: Meter::new(memory),
            held: Meter::new(memory),
            exclusive_queues: Mutex::default(),
            consumers: Gauge::default(),
            blocks: Mutex::default(),
            failure: SetOnce::new(),
            is_closing: AtomicBool::new(false),
        }
    }

    /// Returns the name that the client has given its connection, or else that of its library.
    pub(crate) fn client_name(&self) -> String {
        let name = self.client_property("connection_name").or(self.client_property("product"));
        format!("{:.100}", name.unwrap_or("client"))
    }

    /// Closes the connection. The first cause counts.
    pub(crate) fn fail(&self, fault: Fault) {
        drop(self.failure.set(fault));
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    pub(crate) fn has_capability(&self, name: &str) -> bool {
        self.client.entries().get("capabilities").and_then(|all| all.entries().get(name)?.flag()) == Some(true)
    }

    pub(crate) fn client_property(&self, name: &str) -> Option<&str> {
        self.client.entries().get(name).and_then(Value::text)
    }

    /// Returns an entry with a name in the connection's virtual host.
    pub(crate) fn named(&self, kind: Kind, name: String) -> Entry {
        Entry { virtual_host: self.virtual_host.clone(), name, ..kind.entry() }
    }
}

/// A reason for which the publishes of a connection wait. The client gets `connection.blocked` with the first one, and
/// `connection.unblocked` once all are dropped.
pub(crate) struct Blocked {
    session: Arc<Session>,
    connections: Gauge,
}

impl Blocked {
    /// `connections` counts the blocked connections of the broker.
    pub(crate) fn new(session: &Arc<Session>, connections: &Gauge, reason: &str) -> Self {
        let blocked = Self { session: Arc::clone(session), connections: connections.clone() };
        let mut blocks = session.blocks.lock();
        *blocks += 1;
        if *blocks == 1 {
            connections.inc();
            blocked.tell(&Method::Blocked { reason: reason.to_owned() });
        }
        blocked
    }

    fn tell(&self, method: &Method) {
        if self.session.has_capability("connection.blocked") {
            self.session.outbox.send(0, method, None);
        }
    }
}

impl Drop for Blocked {
    fn drop(&mut self) {
        let mut blocks = self.session.blocks.lock();
        *blocks -= 1;
        if *blocks == 0 {
            self.connections.dec();
            self.tell(&Method::Unblocked);
        }
    }
}
