//! The connections, consumers and exclusive queues of this broker.
//!
//! They exist in memory, and the topology only describes them. The sweep removes this broker's entries that are not here,
//! such as those from before a restart.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tidelog_broker::removal::Removal;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::cluster::Cluster;
use crate::exclusive::{Dead, ExclusiveQueue};
use crate::message::Message;
use crate::metrics::Metrics;
use crate::session::Session;
use crate::session::meter::Meter;
use crate::topology::Topology;
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Change, Declared, Entry, Id, Kind, new_id};
use crate::wire::fault::{Fault, fault};

/// The age from which a connection is listed.
const LISTED_AFTER: Duration = Duration::from_secs(1);

/// Holds what ends with a connection of this broker, by the ID of its entry.
pub(crate) struct LiveEntries {
    cluster: Arc<Cluster>,
    metrics: Arc<Metrics>,
    entries: Mutex<HashMap<Id, LiveEntry>>,
    /// The limits of the port bound them.
    connections: Mutex<BTreeMap<Id, OpenConnection>>,
    /// Takes the dead letters of exclusive queues. Their memory counts for their queue, which bounds the channel.
    dead: mpsc::UnboundedSender<Dead>,
}

#[derive(Clone)]
enum LiveEntry {
    Consumer(Arc<Signal>),
    Queue(Arc<ExclusiveQueue>),
}

/// Tells a channel that the topology has news about its consumers.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    is_raised: AtomicBool,
    waker: AtomicWaker,
}

/// Keeps the entry of a consumer from being swept.
pub(crate) struct Lease {
    pub(crate) id: Id,
    live: Arc<LiveEntries>,
}

struct OpenConnection {
    session: Arc<Session>,
    since: Instant,
    connected_ms: i64,
}

/// Keeps a connection listed.
pub(crate) struct Registered<'a> {
    connections: &'a Mutex<BTreeMap<Id, OpenConnection>>,
    id: Id,
}

impl LiveEntries {
    pub(super) fn new(cluster: &Arc<Cluster>, metrics: &Arc<Metrics>, dead: mpsc::UnboundedSender<Dead>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            metrics: Arc::clone(metrics),
            entries: Mutex::default(),
            connections: Mutex::default(),
            dead,
        }
    }

    /// Returns an exclusive queue of this broker.
    pub(crate) fn exclusive(&self, id: Id) -> Option<Arc<ExclusiveQueue>> {
        if let LiveEntry::Queue(queue) = self.entries.lock().get(&id)? { Some(Arc::clone(queue)) } else { None }
    }

    /// Creates an exclusive queue. The caller's lock on the topology keeps it from missing a change of a policy.
    pub(super) fn add_exclusive(
        &self,
        topology: &Topology,
        session: &Arc<Session>,
        entry: Entry,
    ) -> Arc<ExclusiveQueue> {
        let id = new_id();
        let meter = Meter::new(&self.metrics.exclusive_bytes);
        let queue = ExclusiveQueue::new(
            Declared::new(id, entry),
            Arc::clone(session),
            meter,
            self.dead.clone(),
            self.cluster.node(),
        );
        topology.configure(&queue.declared);
        self.entries.lock().insert(id, LiveEntry::Queue(Arc::clone(&queue)));
        queue
    }

    pub(super) fn close_exclusive(&self, id: Id) {
        if let Some(queue) = self.exclusive(id) {
            self.entries.lock().remove(&id);
            queue.delete();
        }
    }

    /// Adds a message to an exclusive queue of this broker. Returns `false` if that refuses it.
    pub(super) fn push(&self, id: Id, message: &Message) -> bool {
        let queue = self.exclusive(id);
        self.cluster.count_removed(Removal::AmqpQueueDeleted, queue.is_none().into());
        queue.is_none_or(|queue| queue.push(message))
    }

    pub(super) fn lease(self: &Arc<Self>, signal: &Arc<Signal>) -> Lease {
        let id = new_id();
        self.entries.lock().insert(id, LiveEntry::Consumer(Arc::clone(signal)));
        Lease { id, live: Arc::clone(self) }
    }

    /// Checks whether a consumer or an exclusive queue has expired; `None` if no connection of this broker holds it.
    pub(super) fn has_expired(&self, id: Id) -> Option<bool> {
        match self.entries.lock().get(&id)? {
            LiveEntry::Consumer(_) => Some(false),
            LiveEntry::Queue(queue) => Some(queue.has_expired()),
        }
    }

    /// Applies changed policies to the exclusive queues, and lets the consumers look at their timeouts again.
    pub(super) fn follow_policies(&self, topology: &Topology) {
        let entries: Vec<LiveEntry> = self.entries.lock().values().cloned().collect();
        for entry in entries {
            match entry {
                LiveEntry::Queue(queue) if topology.configure(&queue.declared) => queue.follow_options(),
                LiveEntry::Queue(_) => {}
                LiveEntry::Consumer(signal) => signal.raise(),
            }
        }
    }

    /// Tells a consumer that the topology has news for it. For an exclusive queue, the only news is that the sweep of
    /// another broker has removed its entry.
    pub(super) fn notify(&self, id: Id) {
        match self.entries.lock().get(&id) {
            Some(LiveEntry::Consumer(signal)) => signal.raise(),
            Some(LiveEntry::Queue(it)) => {
                it.session.fail(fault!(ConnectionForced, "the broker was offline, and has lost {}", it.declared));
            }
            None => {}
        }
    }

    pub(crate) fn register(&self, session: &Arc<Session>) -> Registered<'_> {
        let id = new_id();
        let open =
            OpenConnection { session: Arc::clone(session), since: Instant::now(), connected_ms: self.cluster.now_ms() };
        self.connections.lock().insert(id, open);
        Registered { connections: &self.connections, id }
    }

    /// Closes this broker's connections in the virtual host of a mark.
    pub(super) fn close_in_host(&self, mark: &Entry) {
        let Decoded::Closing { reason } = Decoded::of(mark) else { return };
        for open in self.connections.lock().values().filter(|open| mark.is_in(&open.session.virtual_host)) {
            open.session.fail(fault!(ConnectionForced, "{reason}"));
        }
    }

    /// Closes a connection, if this broker has it.
    pub(super) fn fail_connection(&self, id: Id, fault: Fault) {
        if let Some(open) = self.connections.lock().get(&id) {
            open.session.fail(fault);
        }
    }

    pub(super) fn fail_connections(&self, fault: &Fault) {
        self.connections.lock().values().for_each(|open| open.session.fail(fault.clone()));
    }

    /// Returns the changes that make the topology list this broker's connections.
    pub(super) fn connection_changes(&self, topology: &Topology) -> Vec<Change> {
        let open = self.connections.lock();
        let ended =
            topology.all(Kind::Connection).filter(|it| it.broker() == self.cluster.me() && !open.contains_key(&it.id));
        let new = open.iter().filter(|(id, it)| topology.get(**id).is_none() && it.since.elapsed() >= LISTED_AFTER);
        let room = Kind::Connection.limit().count.saturating_sub(topology.count(Kind::Connection));
        ended.map(|it| (it.id, None)).chain(new.take(room).map(|(id, it)| (*id, Some(it.entry())))).collect()
    }
}

impl Signal {
    pub(crate) fn raise(&self) {
        self.is_raised.store(true, Ordering::Release);
        self.waker.wake();
    }

    pub(crate) fn take(&self, context: &std::task::Context<'_>) -> bool {
        self.waker.register(context.waker());
        self.is_raised.swap(false, Ordering::Acquire)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.live.entries.lock().remove(&self.id);
    }
}

impl OpenConnection {
    fn entry(&self) -> Entry {
        let rights = &self.session.rights;
        let user = rights.user.as_ref().map(ToString::to_string);
        let connection = Decoded::Connection {
            client: &self.session.client_name(),
            user: user.as_deref(),
            address: &rights.origin.address.to_string(),
            is_encrypted: rights.origin.is_encrypted,
            connected_ms: self.connected_ms,
        };
        connection.in_host(&self.session.virtual_host)
    }
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.connections.lock().remove(&self.id);
    }
}
