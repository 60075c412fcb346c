//! Lists the connections of this broker in `__amqp`, and closes those that get the mark `Closing` there.
//!
//! A task does both in the background. So no connection waits for that, and a short one writes nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, back_off};
use super::live::LiveEntries;
use super::log::TopologyLog;
use super::virtual_hosts::MayManage;
use crate::errors::PATIENCE;
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Id, Kind, new_id};
use crate::wire::fault::{Result, ensure, fault};

const INTERVAL: Duration = Duration::from_millis(500);

/// Lets an operator see and close the connections of any broker.
pub(crate) struct ConnectionList {
    cluster: Arc<Cluster>,
    live: Arc<LiveEntries>,
    log: Arc<TopologyLog>,
}

impl ConnectionList {
    pub(super) fn new(cluster: &Arc<Cluster>, live: &Arc<LiveEntries>, log: &Arc<TopologyLog>) -> Self {
        Self { cluster: Arc::clone(cluster), live: Arc::clone(live), log: Arc::clone(log) }
    }

    /// Closes connections of any broker, and waits until they have ended.
    pub(crate) async fn close_connections(&self, _: &MayManage, ids: &[Id], reason: &str) -> Result<()> {
        let reason = format!("{reason:.200}");
        let marks = ids.iter().map(|id| Decoded::Closing { reason: &reason }.on(*id)).collect();
        let brokers: Vec<_> = ids.iter().filter_map(|id| self.log.topology().get(*id).map(|it| it.broker())).collect();
        self.log.write(marks).await?;
        let began = Instant::now();
        while ids.iter().any(|id| self.log.topology().get(*id).is_some()) {
            ensure!(began.elapsed() < PATIENCE, Unavailable, "a connection was told to close, but has not ended yet");
            back_off(began).await;
        }
        // The sweep also removes the entries of a broker that only hangs.
        for broker in brokers {
            ensure!(
                self.cluster.node().is_up(broker),
                Unavailable,
                "broker {broker} is offline, and may still have a connection"
            );
        }
        Ok(())
    }

    /// Closes all connections of a virtual host, including those that are not listed yet.
    pub(crate) async fn close_virtual_host(&self, permit: &MayManage, virtual_host: &str) -> Result<()> {
        let reason = "the virtual host is deleted";
        let id = new_id();
        // A broker acts when it reads the mark, so later connections stay. The sweep removes it.
        self.log.write(vec![(id, Some(Decoded::Closing { reason }.in_host(virtual_host)))]).await?;
        let listed: Vec<_> = self.log.entries_in(virtual_host, Kind::Connection).iter().map(|it| it.id).collect();
        self.close_connections(permit, &listed, reason).await
    }

    /// Keeps the entries of this broker's connections up to date, and closes the marked ones.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            sleep(INTERVAL).await;
            if !self.log.has_read_topology() {
                continue;
            }
            self.close_marked();
            let changes = self.live.connection_changes(&self.log.topology());
            if let Err(fault) = self.log.write(changes).await {
                tracing::debug!(error = fault.text, "failed to list AMQP connections, will retry");
            }
        }
    }

    fn close_marked(&self) {
        if let Err(fault) = self.cluster.check_not_standby() {
            self.live.fail_connections(&fault);
        }
        for mark in self.log.non_exclusive(Kind::Closing) {
            if let Decoded::Closing { reason } = Decoded::of(&mark) {
                self.live.fail_connection(mark.target, fault!(ConnectionForced, "{reason}"));
            }
        }
    }
}
