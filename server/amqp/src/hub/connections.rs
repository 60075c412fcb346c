//! Lists the connections of this broker in `__amqp`, and closes those that get the mark `Closing` there.
//!
//! A task does both in the background. So no connection waits for that, and a short one writes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Hub;
use super::storage::backlog::pause;
use super::virtual_hosts::MayManage;
use crate::errors::PATIENCE;
use crate::session::Session;
use crate::topology::entry::{Change, Entry, Id, Kind, new_id};
use crate::wire::fault::{Result, ensure, fault};

const INTERVAL: Duration = Duration::from_millis(500);

/// The age from which a connection is listed.
const LISTED_AFTER: Duration = Duration::from_secs(1);

/// The open connections. The limits of the port bound them.
#[derive(Default)]
pub(super) struct Connections(Mutex<BTreeMap<Id, Open>>);

struct Open {
    session: Arc<Session>,
    since: Instant,
    connected_ms: i64,
}

/// Keeps a connection listed.
pub(crate) struct Registered<'a> {
    connections: &'a Connections,
    id: Id,
}

impl Hub {
    pub(crate) fn register(&self, session: &Arc<Session>) -> Registered<'_> {
        let id = new_id();
        let open = Open { session: Arc::clone(session), since: Instant::now(), connected_ms: self.now_ms() };
        self.connections.0.lock().insert(id, open);
        Registered { connections: &self.connections, id }
    }

    /// Closes connections of any broker, and waits until they have ended.
    pub(crate) async fn close_connections(&self, _: &MayManage, ids: &[Id], reason: &str) -> Result<()> {
        let mark = |target| Entry { target, name: format!("{reason:.200}"), ..Kind::Closing.entry() };
        let marks = ids.iter().map(|id| (Kind::Closing.mark_of(*id), Some(mark(*id)))).collect();
        let brokers: Vec<_> = ids.iter().filter_map(|id| self.topology.read().get(*id).map(|it| it.broker())).collect();
        self.write(marks).await?;
        let began = Instant::now();
        while ids.iter().any(|id| self.topology.read().get(*id).is_some()) {
            ensure!(began.elapsed() < PATIENCE, Unavailable, "a connection was told to close, but has not ended yet");
            pause(began).await;
        }
        // The sweep also removes the entries of a broker that only hangs.
        for broker in brokers {
            ensure!(
                self.node().is_up(broker),
                Unavailable,
                "broker {broker} is offline, and may still have a connection"
            );
        }
        Ok(())
    }

    /// Closes all connections of a virtual host, including those that are not listed yet.
    pub(crate) async fn close_virtual_host(&self, permit: &MayManage, virtual_host: &str) -> Result<()> {
        self.check_upgraded("deleting a virtual host")?;
        let reason = "the virtual host is deleted";
        let id = new_id();
        // A broker acts when it reads the mark, so later connections stay. The sweep removes it.
        self.write(vec![(id, Some(Kind::Closing.named(virtual_host, reason)))]).await?;
        let listed: Vec<_> = self.entries_in(virtual_host, Kind::Connection).iter().map(|it| it.id).collect();
        self.close_connections(permit, &listed, reason).await
    }

    /// Closes this broker's connections in the virtual host of a mark.
    pub(super) fn close_in_host(&self, mark: &Entry) {
        for open in self.connections.0.lock().values().filter(|open| mark.is_in(&open.session.virtual_host)) {
            open.session.fail(fault!(ConnectionForced, "{}", mark.name));
        }
    }

    pub(super) async fn supervise_connections(self: Arc<Self>) {
        loop {
            sleep(INTERVAL).await;
            if !self.has_read_topology() || self.check_upgraded("listing connections").is_err() {
                continue;
            }
            self.close_marked();
            if let Err(fault) = self.write(self.connection_changes()).await {
                tracing::debug!(error = fault.text, "failed to list AMQP connections, will retry");
            }
        }
    }

    fn close_marked(&self) {
        if let Err(fault) = self.check_not_standby() {
            self.connections.0.lock().values().for_each(|open| open.session.fail(fault.clone()));
        }
        for mark in self.lasting(Kind::Closing) {
            if let Some(open) = self.connections.0.lock().get(&mark.target) {
                open.session.fail(fault!(ConnectionForced, "{}", mark.name));
            }
        }
    }

    fn connection_changes(&self) -> Vec<Change> {
        let topology = self.topology.read();
        let open = self.connections.0.lock();
        let ended = topology.all(Kind::Connection).filter(|it| it.broker() == self.me() && !open.contains_key(&it.id));
        let new = open.iter().filter(|(id, it)| topology.get(**id).is_none() && it.since.elapsed() >= LISTED_AFTER);
        let room = Kind::Connection.limit().count.saturating_sub(topology.count(Kind::Connection));
        ended.map(|it| (it.id, None)).chain(new.take(room).map(|(id, it)| (*id, Some(it.entry())))).collect()
    }
}

impl Open {
    fn entry(&self) -> Entry {
        let rights = &self.session.rights;
        Entry {
            user: rights.user.as_ref().map_or_default(ToString::to_string),
            address: rights.origin.address.to_string(),
            is_encrypted: rights.origin.is_encrypted,
            connected_ms: self.connected_ms,
            ..self.session.named(Kind::Connection, self.session.client_name())
        }
    }
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.connections.0.lock().remove(&self.id);
    }
}
