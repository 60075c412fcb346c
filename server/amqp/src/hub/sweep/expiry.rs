//! Ends stored queues that are no longer used, and finishes the deletion of ended ones.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tidelog_broker::removal::Removal;
use tidelog_raft::metadata::Queue;
use tokio::sync::watch;
use tokio::time::Instant;

use super::plan::{self, Watched};
use crate::hub::alerts::LetterAlerts;
use crate::hub::cluster::Cluster;
use crate::hub::log::TopologyLog;
use crate::hub::log::agenda::Agenda;
use crate::hub::queues::endings::QueueDeleter;
use crate::hub::storage::native::{NativeQueues, unsettled};
use crate::hub::storage::{Phase, QueueStorage};
use crate::topology::Topology;
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Declared, Id, Kind};
use crate::wire::fault::Result;

/// A deletion that takes longer raises an alert.
const SLOW_DELETION: Duration = Duration::from_secs(300);

/// Runs on the leader of `__amqp`, which sees every use of a queue.
pub(in crate::hub) struct QueueExpiry {
    cluster: Arc<Cluster>,
    alerts: Arc<LetterAlerts>,
    log: Arc<TopologyLog>,
    native: Arc<NativeQueues>,
    storage: Arc<QueueStorage>,
    deleter: Arc<QueueDeleter>,
}

impl QueueExpiry {
    pub(in crate::hub) fn new(
        cluster: &Arc<Cluster>,
        alerts: &Arc<LetterAlerts>,
        log: &Arc<TopologyLog>,
        native: &Arc<NativeQueues>,
        storage: &Arc<QueueStorage>,
        deleter: &Arc<QueueDeleter>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            alerts: Arc::clone(alerts),
            log: Arc::clone(log),
            native: Arc::clone(native),
            storage: Arc::clone(storage),
            deleter: Arc::clone(deleter),
        }
    }

    /// Ends unused queues and deletes ended ones, each on its own, so that a slow one delays no other.
    pub(in crate::hub) async fn run(self, mut changes: watch::Receiver<Option<Watched>>) {
        let expiry = &self;
        let mut running = HashSet::new();
        let mut agenda = Agenda::new(Kind::Queue);
        let mut endings = FuturesUnordered::<BoxFuture<'_, Id>>::new();
        loop {
            tokio::select! {
                Some(id) = endings.next() => {
                    running.remove(&id);
                    continue;
                }
                _ = changes.changed() => {}
                () = self.log.queue_ended() => {}
            }

            let Some(watched) = changes.borrow().filter(|_| self.log.leads_topology()) else {
                running.clear();
                endings.clear();
                agenda = Agenda::new(Kind::Queue);
                continue;
            };

            for queue in self.log.next_round(&mut agenda) {
                let topology = self.log.topology();
                if let Some(wait) = plan::time_to_end(&topology, &queue, watched, Instant::now()) {
                    agenda.revisit(queue.id, wait);
                }
                if topology.mark(queue.id, Kind::Deleting).is_some_and(|mark| mark.read_at.elapsed() > SLOW_DELETION) {
                    self.alerts.report(&queue, "the queue is deleted, and keeps its topics until they are forwarded");
                }

                let may_end = queue.has_ended()
                    || topology.is_abandoned(queue.id)
                    || self.has_expired(&topology, &queue, watched);
                if may_end && running.insert(queue.id) {
                    endings.push(Box::pin(async move {
                        if let Err(fault) = expiry.end_unused(&queue, watched).await {
                            tracing::warn!(
                                queue = queue.name,
                                error = fault.text,
                                "failed to delete an AMQP queue, will retry"
                            );
                        }
                        queue.id
                    }));
                }
            }
        }
    }

    async fn end_unused(&self, queue: &Declared, watched: Watched) -> Result<()> {
        if let Phase::Ready(native) = self.storage.phase(queue) {
            // A dormant queue may have missed messages, so only a client revives it.
            let is_dormant = self.log.topology().is_dormant(queue);
            if self.log.topology().is_abandoned(queue.id) {
                self.deleter
                    .delete_if(queue, Removal::AmqpQueueAbandoned, &|topology| topology.is_abandoned(queue.id))
                    .await?;
            } else if !is_dormant && self.native.has_delayed(&native).await? {
                self.log.write(vec![Decoded::Used { has_delayed: true, is_dormant: false }.on(queue.id)]).await?;
            } else if matches!(
                self.log.topology().decoded_mark(queue.id, Kind::Used),
                Some(Decoded::Used { has_delayed: true, .. })
            ) {
                // The last delayed message may have become due just now.
                self.log.write(vec![Kind::Used.on(queue.id)]).await?;
            } else if !is_dormant && self.has_native_use(queue).await? {
                tracing::debug!(%queue, "a native member postpones the expiry");
                self.log.write(vec![Kind::Used.on(queue.id)]).await?;
            } else if !self.postpone_end(queue, &native, watched).await? {
                self.deleter
                    .delete_if(queue, Removal::AmqpQueueExpired, &|topology| self.has_expired(topology, queue, watched))
                    .await?;
            }
        }
        self.deleter.finish_deletion(queue).await
    }

    /// Checks whether a queue that expires by a policy has a member. Its programs have not asked for that end.
    async fn has_native_use(&self, queue: &Declared) -> Result<bool> {
        let is_by_policy = queue.options().expires_ms != queue.own_options.expires_ms;
        Ok(is_by_policy && self.storage.all_counts(queue).await?.consumers > 0)
    }

    /// Keeps an expired delay queue dormant until its messages are settled, because an ended one would block its native
    /// name for that long. Returns `false` if the queue can end.
    async fn postpone_end(&self, queue: &Declared, native: &Queue, watched: Watched) -> Result<bool> {
        if !plan::is_delay_queue(&queue.options()) {
            return Ok(false);
        }
        if self.log.topology().is_marked_dormant(queue.id) {
            return Ok(self.native.describe(native).await?.partitions.iter().any(|it| unsettled(it) > 0));
        }
        let mark = Decoded::Used { has_delayed: false, is_dormant: true }.on(queue.id);
        let has_expired = |topology: &Topology| self.has_expired(topology, queue, watched);
        self.log.write_if(&has_expired, mark).await.map(|_| true)
    }

    fn has_expired(&self, topology: &Topology, queue: &Declared, watched: Watched) -> bool {
        plan::has_expired(topology, queue, watched, &|age| self.cluster.ran_since(age))
    }
}
