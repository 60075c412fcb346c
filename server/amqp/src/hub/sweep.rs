//! Removes what has ended without a method. Each broker removes its own entries that no connection holds, such as
//! those from before a restart. The leader of `__amqp` does the rest.
//!
//! A time has passed only if the cluster confirms that, and the leader has watched it pass.

pub(super) mod expiry;
mod plan;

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

use self::plan::{Action, Observations, Round, Watched};
use super::cluster::{CALL_TIMEOUT, Cluster};
use super::declarations::Declarations;
use super::live::LiveEntries;
use super::log::TopologyLog;
use super::log::agenda::Agenda;
use super::queues::consumers::Consumers;
use super::queues::endings::QueueDeleter;
use super::storage::QueueStorage;
use super::storage::native::changes;
use crate::topology::entry::{Declared, Kind};
use crate::wire::fault::Result;

const INTERVAL: Duration = Duration::from_millis(500);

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

    /// Sweeps in rounds, and tells the expiry of queues through `watched` which time counts.
    pub(super) async fn run(self, watched: watch::Sender<Option<Watched>>) {
        let node = self.cluster.node();
        let mut observations = Observations::new(Instant::now());
        let mut agendas = None;
        loop {
            sleep(INTERVAL).await;
            let is_leader = self.log.leads_topology() && self.log.catch_up().await.is_ok();
            watched.send_replace(observations.add(self.round(is_leader)));

            let is_lost = |id| observations.is_lost(id, || node.is_up(id));
            let mut result = self.sweep_connections(&is_lost).await;
            if is_leader {
                let agendas = agendas.get_or_insert_with(|| [Kind::Exchange, Kind::Queue].map(Agenda::new));
                result = result.and(self.sweep_unused(agendas).await);
            }

            if !is_leader || result.is_err() {
                agendas = None;
            }
            if let Err(fault) = result {
                observations.note_failure(Instant::now());
                tracing::warn!(error = fault.text, "failed to remove unused AMQP entries, will retry");
            }
        }
    }

    fn round(&self, is_leader: bool) -> Round {
        let metadata = self.cluster.metadata();
        Round {
            now: Instant::now(),
            is_leader,
            are_queues_frozen: metadata.cluster_configs().queues_frozen,
            brokers: metadata.brokers().map(|(id, _)| (id, self.cluster.node().is_up(id))).collect(),
        }
    }

    /// Removes the exclusive queues, consumers and connections that no broker holds any more.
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
        self.cluster.count_removed(Removal::AmqpQueueExpired, expired as u64);
        self.declarations.remove(queues).await?;
        self.cluster.count_removed(Removal::AmqpQueueLost, lost as u64);

        let consumers = self.log.topology().all(Kind::Consumer).filter(|it| has_ended(it)).map(|it| it.id).collect();
        self.consumers.detach(consumers).await?;

        let cut = self.log.topology().all(Kind::Connection).filter(|it| is_lost(it.broker())).map(|it| it.id).collect();
        self.declarations.remove(cut).await
    }

    async fn sweep_unused(&self, agendas: &mut [Agenda; 2]) -> Result<()> {
        let orphans = self.log.topology().orphans().map(|id| (id, None)).collect();
        self.log.write(orphans).await?;

        let mut entries: Vec<_> = agendas.iter_mut().flat_map(|agenda| self.log.next_round(agenda)).collect();
        entries.extend(self.log.non_exclusive(Kind::Closing));
        for entry in entries {
            let phase = (entry.kind() == Kind::Queue).then(|| self.storage.phase(&entry));
            let action =
                plan::action(&self.log.topology(), &entry, phase, Instant::now(), &|age| self.cluster.ran_since(age));
            match action {
                Action::Keep => {}
                Action::Remove => self.declarations.remove(vec![entry.id]).await?,
                Action::RemoveUnfinished => {
                    self.cluster.count_removed(Removal::AmqpQueueUnfinished, 1);
                    self.declarations.remove(vec![entry.id]).await?;
                }
                Action::RemoveAbandoned => self.declarations.remove_abandoned(vec![entry.id]).await?,
                Action::EndStale => self.deleter.end_stale(&entry).await?,
                Action::ShowBindings(native) => self.show_bindings_to_mirrors(&entry, &native).await,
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
        if self.cluster.metadata().mirrors().topic(native.topic_id).is_some() {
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
