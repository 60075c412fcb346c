//! Removes what has ended without a method. Each broker removes its own entries that no connection holds, such as
//! those from before a restart. The leader of `__amqp` does the rest.
//!
//! A time has passed only if the cluster confirms that, and the leader has watched it pass.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tidelog_broker::removal::Removal;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::Queue;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::log::agenda::Agenda;
use super::queues::Phase;
use super::storage::unsettled;
use super::{Hub, Live};
use crate::topology::Topology;
use crate::topology::entry::{Declared, Entry, Id, Kind};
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

/// A deletion that takes longer raises an alert.
const SLOW_DELETION: Duration = Duration::from_secs(300);

/// The time for which this broker has led `__amqp` without a gap, and so would have seen every use of a queue.
#[derive(Clone, Copy)]
struct Watched {
    since: Instant,
    until: Instant,
}

impl Hub {
    pub(super) async fn sweep(self: Arc<Self>) {
        let (sender, watched) = watch::channel(None);
        tokio::join!(self.sweep_entries(&sender), self.supervise_endings(watched));
    }

    async fn sweep_entries(&self, watched: &watch::Sender<Option<Watched>>) {
        let mut last_up = BTreeMap::<BrokerId, Instant>::new();
        let mut since = Instant::now();
        let mut until = since;
        let mut agendas = None;
        loop {
            sleep(INTERVAL).await;
            let is_leader = self.leads_topology() && self.catch_up().await.is_ok();
            // After a pause or an outage, this broker does not know who was away, and clients could use no queue.
            let has_watched = is_leader && until.elapsed() < OFFLINE / 2;
            until = Instant::now();
            // A frozen queue cannot be used, and cannot forward its messages before its end.
            let is_frozen = self.metadata().cluster_configs().queues_frozen;
            if !has_watched || is_frozen {
                since = until;
            }
            watched.send_replace((is_leader && !is_frozen).then_some(Watched { since, until }));
            let down_since = |id| last_up.get(&id).copied().filter(|_| has_watched && !self.node().is_up(id));
            last_up = self.metadata().brokers().map(|(id, _)| (id, down_since(id).unwrap_or(until))).collect();
            let is_lost =
                |id| is_leader && last_up.get(&id).map_or(!self.node().is_up(id), |up| until - *up >= OFFLINE);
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
        let has_ended = |entry: &Declared| match self.live.lock().get(&entry.id) {
            Some(Live::Consumer(_)) => false,
            Some(Live::Queue(queue)) => queue.has_expired(),
            None => entry.broker() == self.me() || is_lost(entry.broker()),
        };
        let queues: Vec<_> =
            self.topology.read().exclusive_queues().filter(|it| has_ended(it)).map(|it| it.id).collect();
        let expired = queues.iter().filter(|id| self.exclusive(**id).is_some()).count();
        // A connection of this process may be removing its queue just now.
        let is_foreign = |it: &Arc<Declared>| it.broker() != self.me() || it.time_ms < self.started_ms;
        let lost = queues.iter().filter(|id| self.topology.read().get(**id).is_some_and(is_foreign)).count();
        self.count(Removal::AmqpQueueExpired, expired as u64);
        self.remove(queues).await?;
        self.count(Removal::AmqpQueueLost, lost as u64);
        let consumers = self.topology.read().all(Kind::Consumer).filter(|it| has_ended(it)).map(|it| it.id).collect();
        self.detach(consumers).await?;
        let cut =
            self.topology.read().all(Kind::Connection).filter(|it| is_lost(it.broker())).map(|it| it.id).collect();
        self.remove(cut).await
    }

    async fn sweep_unused(&self, agendas: &mut [Agenda; 2]) -> Result<()> {
        let orphans = self.topology.read().orphans().map(|id| (id, None)).collect();
        self.write(orphans).await?;
        let mut entries: Vec<_> = agendas.iter_mut().flat_map(|agenda| self.next_round(agenda)).collect();
        entries.extend(self.lasting(Kind::Closing));
        for entry in entries {
            let is_ended = match (entry.kind() == Kind::Queue).then(|| self.phase(&entry)) {
                None if entry.kind() == Kind::Closing => self.is_older(&entry, CLOSING_MS, Instant::now()),
                // The writer of an entry that has lost its name may have failed before it removed that.
                _ if self.has_lost(entry.id) => true,
                Some(Phase::Stale) => self.end_stale(&entry).await.map(|()| false)?,
                Some(Phase::Ready(native)) => {
                    self.show_bindings_to_mirrors(&entry, &native).await;
                    false
                }
                Some(Phase::Creating) if self.is_older(&entry, CREATION_MS, Instant::now()) => {
                    self.count(Removal::AmqpQueueUnfinished, 1);
                    true
                }
                None if self.topology.read().is_abandoned(entry.id) => {
                    self.remove_abandoned(vec![entry.id]).await.map(|()| false)?
                }
                _ => false,
            };
            if is_ended {
                self.remove(vec![entry.id]).await?;
            }
        }
        Ok(())
    }

    /// Ends unused queues and deletes ended ones, each on its own, so that a slow one delays no other.
    async fn supervise_endings(&self, mut changes: watch::Receiver<Option<Watched>>) {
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
                () = self.ended.notified() => {}
            }
            let Some(watched) = changes.borrow().filter(|_| self.leads_topology()) else {
                running.clear();
                endings.clear();
                agenda = Agenda::new(Kind::Queue);
                continue;
            };
            for queue in self.next_round(&mut agenda) {
                let topology = self.topology.read();
                if let Some(wait) = time_to_end(&topology, &queue, watched) {
                    agenda.revisit(queue.id, wait);
                }
                if topology.mark(queue.id, Kind::Deleting).is_some_and(|mark| mark.read_at.elapsed() > SLOW_DELETION) {
                    self.report(&queue, "the queue is deleted, and keeps its topics until they are forwarded");
                }
                let may_end = queue.has_ended()
                    || topology.is_abandoned(queue.id)
                    || self.has_expired(&topology, &queue, watched);
                if may_end && running.insert(queue.id) {
                    endings.push(Box::pin(async move {
                        if let Err(fault) = self.end_unused(&queue, watched).await {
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
        if let Phase::Ready(native) = self.phase(queue) {
            // A dormant queue may have missed messages, so only a client revives it.
            let is_dormant = self.topology.read().is_dormant(queue);
            if self.topology.read().is_abandoned(queue.id) {
                self.delete_if(queue, Removal::AmqpQueueAbandoned, &|topology| topology.is_abandoned(queue.id)).await?;
            } else if !is_dormant && self.has_delayed(&native).await? {
                let mark = Entry { target: queue.id, has_delayed: true, ..Kind::Used.entry() };
                self.write(vec![(Kind::Used.mark_of(queue.id), Some(mark))]).await?;
            } else if self.topology.read().last_use(queue).has_delayed {
                // The last delayed message may have become due just now.
                self.write(vec![Kind::Used.on(queue.id)]).await?;
            } else if !is_dormant && self.has_native_use(queue).await? {
                tracing::debug!(%queue, "a native member postpones the expiry");
                self.write(vec![Kind::Used.on(queue.id)]).await?;
            } else if !self.postpone_end(queue, &native, watched).await? {
                self.delete_if(queue, Removal::AmqpQueueExpired, &|topology| {
                    self.has_expired(topology, queue, watched)
                })
                .await?;
            }
        }
        self.finish_deletion(queue).await
    }

    /// Checks whether a queue that expires by a policy has a member. Its programs have not asked for that end.
    async fn has_native_use(&self, queue: &Declared) -> Result<bool> {
        let is_by_policy = queue.options().expires_ms != queue.own_options.expires_ms;
        Ok(is_by_policy && self.all_counts(queue).await?.consumers > 0)
    }

    /// Keeps an expired delay queue dormant until its messages are settled, because an ended one would block its native
    /// name for that long. Returns `false` if the queue can end.
    async fn postpone_end(&self, queue: &Declared, native: &Queue, watched: Watched) -> Result<bool> {
        let options = queue.options();
        if options.next_exchange.is_none() || options.ttl_ms.is_none_or(|ms| Some(ms) > options.expires_ms) {
            return Ok(false);
        }
        if self.topology.read().mark(queue.id, Kind::Used).is_some_and(|mark| mark.is_dormant) {
            return Ok(self.describe(native).await?.partitions.iter().any(|it| unsettled(it) > 0));
        }
        let mark = Entry { target: queue.id, is_dormant: true, ..Kind::Used.entry() };
        let has_expired = |topology: &Topology| self.has_expired(topology, queue, watched);
        self.write_if(&has_expired, (Kind::Used.mark_of(queue.id), Some(mark))).await.map(|_| true)
    }

    fn has_expired(&self, topology: &Topology, queue: &Declared, watched: Watched) -> bool {
        // A use in the first quarter of `x-expires` is not recorded.
        let Some(ms) = queue.options().expires_ms.map(|ms| ms + ms / 4) else { return false };
        if topology.is_dormant(queue) {
            return true;
        }
        !topology.is_in_use(queue.id)
            && watched.until - watched.since > Duration::from_millis(ms.unsigned_abs())
            && watched.until - *queue.expires_since.lock() > Duration::from_millis(ms.unsigned_abs())
            && self.is_older(topology.last_use(queue), ms, watched.until)
    }

    fn is_older(&self, entry: &Declared, ms: i64, at: Instant) -> bool {
        let age = Duration::from_millis(ms.unsigned_abs());
        at.saturating_duration_since(entry.read_at) > age
            && self.node().clock().running().is_some_and(|now| entry.time_ms < now.before(age))
    }

    /// Returns the entries that a background task must look at now.
    pub(super) fn next_round(&self, agenda: &mut Agenda) -> Vec<Arc<Declared>> {
        let metadata = self.metadata();
        agenda.round(&self.topology.read(), metadata)
    }

    /// Lists the entries of a kind that belong to no connection.
    pub(super) fn lasting(&self, kind: Kind) -> Vec<Arc<Declared>> {
        self.topology.read().all(kind).filter(|entry| !entry.exclusive).cloned().collect()
    }
}

/// Returns how long a queue lasts at least; `None` if it ends only after a new mark or policy.
fn time_to_end(topology: &Topology, queue: &Declared, watched: Watched) -> Option<Duration> {
    if queue.has_ended() || topology.is_dormant(queue) || topology.mark(queue.id, Kind::Attached).is_some() {
        return Some(Duration::ZERO);
    }
    let ms = queue.options().expires_ms?.unsigned_abs();
    let unused_since = topology.last_use(queue).read_at.max(watched.since).max(*queue.expires_since.lock());
    Some(Duration::from_millis(ms + ms / 4).saturating_sub(unused_since.elapsed()))
}
