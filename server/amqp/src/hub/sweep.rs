//! Removes what has ended without a method. Each broker removes its own entries that no connection holds, such as
//! those from before a restart. The leader of `__amqp` does the rest.
//!
//! A time has passed only if the cluster confirms that, and the leader has watched it pass.

pub(super) mod expiry;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::amqp_topology::may_have_bindings;
use tidelog_broker::queues::calls::definition::put_queue;
use tidelog_broker::removal::Removal;
use tidelog_proto::api::v1;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::Queue;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::expiry::Watched;
use super::cluster::{CALL_TIMEOUT, Cluster};
use super::declarations::Declarations;
use super::live::LiveEntries;
use super::log::TopologyLog;
use super::log::agenda::Agenda;
use super::queues::consumers::Consumers;
use super::queues::endings::QueueDeleter;
use super::storage::native::changes;
use super::storage::{Phase, QueueStorage};
use crate::topology::entry::{Declared, Kind};
use crate::wire::fault::Result;

const INTERVAL: Duration = Duration::from_millis(500);

/// A broker that is offline for this long loses its consumers and exclusive queues. After a crash, their
/// unacknowledged messages are back by then, so the next single active consumer gets them first. A broker that hangs
/// keeps them longer.
const OFFLINE: Duration = Duration::from_secs(10);

/// An unfinished creation waits this long for the next declaration.
const CREATION_MS: i64 = 24 * 60 * 60 * 1000;

/// After this time, the broker that was counting a queue for its deletion has given up or is lost.
const CLOSING_MS: i64 = 60_000;

/// Removes the entries of ended connections, and those that a failed change has left.
pub(super) struct Sweeper {
    cluster: Arc<Cluster>,
    live: Arc<LiveEntries>,
    log: Arc<TopologyLog>,
    declarations: Arc<Declarations>,
    storage: Arc<QueueStorage>,
    deleter: Arc<QueueDeleter>,
    consumers: Arc<Consumers>,
    /// This broker's entries from before this time belong to an earlier process.
    started_ms: i64,
}

impl Sweeper {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        live: &Arc<LiveEntries>,
        log: &Arc<TopologyLog>,
        declarations: &Arc<Declarations>,
        storage: &Arc<QueueStorage>,
        deleter: &Arc<QueueDeleter>,
        consumers: &Arc<Consumers>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            live: Arc::clone(live),
            log: Arc::clone(log),
            declarations: Arc::clone(declarations),
            storage: Arc::clone(storage),
            deleter: Arc::clone(deleter),
            consumers: Arc::clone(consumers),
            started_ms: cluster.now_ms(),
        }
    }

    pub(super) async fn run(self, watched: watch::Sender<Option<Watched>>) {
        let mut last_up = BTreeMap::<BrokerId, Instant>::new();
        let mut since = Instant::now();
        let mut until = since;
        let mut agendas = None;
        loop {
            sleep(INTERVAL).await;
            let is_leader = self.log.leads_topology() && self.log.catch_up().await.is_ok();
            // After a pause or an outage, this broker does not know who was away, and clients could use no queue.
            let has_watched = is_leader && until.elapsed() < OFFLINE / 2;
            until = Instant::now();
            // A frozen queue cannot be used, and cannot forward its messages before its end.
            let is_frozen = self.cluster.metadata().cluster_configs().queues_frozen;
            if !has_watched || is_frozen {
                since = until;
            }
            watched.send_replace((is_leader && !is_frozen).then_some(Watched { since, until }));
            let down_since = |id| last_up.get(&id).copied().filter(|_| has_watched && !self.cluster.node().is_up(id));
            last_up = self.cluster.metadata().brokers().map(|(id, _)| (id, down_since(id).unwrap_or(until))).collect();
            let is_lost =
                |id| is_leader && last_up.get(&id).map_or(!self.cluster.node().is_up(id), |up| until - *up >= OFFLINE);
            let mut result = self.sweep_connections(&is_lost).await;
            if is_leader {
                let agendas = agendas.get_or_insert_with(|| [Kind::Exchange, Kind::Queue].map(Agenda::new));
                result = result.and(self.sweep_unused(agendas).await);
            }
            if !is_leader || result.is_err() {
                agendas = None;
            }
            if let Err(fault) = result {
                since = Instant::now();
                tracing::warn!(error = fault.text, "failed to remove unused AMQP entries, will retry");
            }
        }
    }

    async fn sweep_connections(&self, is_lost: &(dyn Fn(BrokerId) -> bool + Sync)) -> Result<()> {
        let has_ended = |entry: &Declared| {
            self.live
                .has_expired(entry.id)
                .unwrap_or_else(|| entry.broker() == self.cluster.me() || is_lost(entry.broker()))
        };
        let queues: Vec<_> =
            self.log.topology().exclusive_queues().filter(|it| has_ended(it)).map(|it| it.id).collect();
        let expired = queues.iter().filter(|id| self.live.exclusive(**id).is_some()).count();
        // A connection of this process may be removing its queue just now.
        let is_foreign = |it: &Arc<Declared>| it.broker() != self.cluster.me() || it.time_ms < self.started_ms;
        let lost = queues.iter().filter(|id| self.log.topology().get(**id).is_some_and(is_foreign)).count();
        self.cluster.count(Removal::AmqpQueueExpired, expired as u64);
        self.declarations.remove(queues).await?;
        self.cluster.count(Removal::AmqpQueueLost, lost as u64);
        let consumers = self.log.topology().all(Kind::Consumer).filter(|it| has_ended(it)).map(|it| it.id).collect();
        self.consumers.detach(consumers).await?;
        let cut = self.log.topology().all(Kind::Connection).filter(|it| is_lost(it.broker())).map(|it| it.id).collect();
        self.declarations.remove(cut).await
    }

    async fn sweep_unused(&self, agendas: &mut [Agenda; 2]) -> Result<()> {
        let orphans = self.log.topology().orphans().map(|id| (id, None)).collect();
        self.log.write(orphans).await?;
        let mut entries: Vec<_> = agendas.iter_mut().flat_map(|agenda| self.log.next_round(agenda)).collect();
        entries.extend(self.log.lasting(Kind::Closing));
        for entry in entries {
            let is_ended = match (entry.kind() == Kind::Queue).then(|| self.storage.phase(&entry)) {
                None if entry.kind() == Kind::Closing => self.cluster.is_older(&entry, CLOSING_MS, Instant::now()),
                // The writer of an entry that has lost its name may have failed before it removed that.
                _ if self.declarations.has_lost(entry.id) => true,
                Some(Phase::Stale) => self.deleter.end_stale(&entry).await.map(|()| false)?,
                Some(Phase::Ready(native)) => {
                    self.show_bindings_to_mirrors(&entry, &native).await;
                    false
                }
                Some(Phase::Creating) if self.cluster.is_older(&entry, CREATION_MS, Instant::now()) => {
                    self.cluster.count(Removal::AmqpQueueUnfinished, 1);
                    true
                }
                None if self.log.topology().is_abandoned(entry.id) => {
                    self.declarations.remove_abandoned(vec![entry.id]).await.map(|()| false)?
                }
                _ => false,
            };
            if is_ended {
                self.declarations.remove(vec![entry.id]).await?;
            }
        }
        Ok(())
    }

    /// Sets `amqp_bound` on a queue with bindings, unless a mirror can tell from its other configs that it is AMQP's.
    async fn show_bindings_to_mirrors(&self, queue: &Declared, native: &Queue) {
        if may_have_bindings(native) || self.log.topology().of(queue.id, Kind::Binding).next().is_none() {
            return;
        }
        // On a promoted topic, a new queue would pass for a copied one.
        if !self.cluster.is_upgraded() || self.cluster.metadata().mirrors().topic(native.topic_id).is_some() {
            return;
        }
        let configs = changes(&[("amqp_bound", "true")]);
        let request = v1::PutQueueRequest { name: native.name.to_string(), configs, ..Default::default() };
        let result =
            timeout(CALL_TIMEOUT, Box::pin(put_queue(self.cluster.node(), self.cluster.own_access(), request))).await;
        if !matches!(result, Ok(Ok(_))) {
            tracing::debug!(queue = %native.name, "failed to set amqp_bound, will retry");
        }
    }
}
