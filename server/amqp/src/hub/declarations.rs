//! Adds and removes the entries of exchanges, queues and bindings.
//!
//! Brokers write without a lock, so two can add the same name. The first in the log counts, and the writer of the other
//! removes it again.

use std::sync::Arc;

use tidelog_broker::access::permission::{AlterGroup, CreateTopic, DeleteTopic};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::removal::Removal;

use super::cluster::Cluster;
use super::live::LiveEntries;
use super::log::TopologyLog;
use super::permitted::{MayAlter, MayBind, MayCreate};
use crate::exclusive::ExclusiveQueue;
use crate::session::Session;
use crate::topology::entry::{Change, Declared, Entry, Id, Kind, Limit, new_id};
use crate::topology::names;
use crate::wire::fault::{Result, ensure, fault};

/// The ID of a built-in exchange until its first binding.
const UNWRITTEN: Id = Id::MAX;

/// Keeps names unique and the topology within its limits, and carries out `auto-delete` for exchanges.
pub(crate) struct Declarations {
    cluster: Arc<Cluster>,
    live: Arc<LiveEntries>,
    log: Arc<TopologyLog>,
}

impl Declarations {
    pub(super) fn new(cluster: &Arc<Cluster>, live: &Arc<LiveEntries>, log: &Arc<TopologyLog>) -> Self {
        Self { cluster: Arc::clone(cluster), live: Arc::clone(live), log: Arc::clone(log) }
    }

    /// Returns the exchange with the name of `wanted`.
    pub(crate) async fn find_exchange(&self, wanted: &Entry) -> Result<Option<Arc<Declared>>> {
        if self.log.known(wanted).is_none() {
            self.log.catch_up().await?;
        }
        let built_in = || {
            let exchange_type = names::built_in(&wanted.name)?.into();
            let name = wanted.name.clone();
            let virtual_host = wanted.virtual_host.clone();
            let entry = Entry { virtual_host, name, exchange_type, durable: true, ..Kind::Exchange.entry() };
            let exchange = Declared::new(UNWRITTEN, entry);
            self.log.topology().configure(&exchange);
            Some(Arc::new(exchange))
        };
        Ok(self.log.known(wanted).or_else(built_in))
    }

    pub(crate) async fn declare_exchange(&self, _: &Permit<CreateTopic>, exchange: Entry) -> Result<()> {
        self.claim(new_id(), exchange, None).await
    }

    pub(crate) async fn delete_exchange(&self, _: &Permit<DeleteTopic>, exchange: &Declared) -> Result<()> {
        self.remove(vec![exchange.id]).await
    }

    pub(crate) async fn declare_queue(&self, _: &MayCreate, session: &Arc<Session>, queue: Entry) -> Result<()> {
        let in_memory = queue.exclusive.then(|| self.open_exclusive(session, queue.clone()));
        let id = in_memory.map_or_else(new_id, |queue| queue.declared.id);
        self.claim(id, queue, None).await.inspect_err(|_| self.live.close_exclusive(id))
    }

    /// Creates an exclusive queue in memory. Other connections find it only after it is [claimed](Self::claim).
    pub(crate) fn open_exclusive(&self, session: &Arc<Session>, entry: Entry) -> Arc<ExclusiveQueue> {
        let queue = self.live.add_exclusive(&self.log.topology(), session, entry);
        session.exclusive_queues.lock().insert(queue.declared.id);
        queue
    }

    /// Removes the entry whose place a new queue takes.
    pub(crate) async fn remove_predecessor(&self, _: &MayCreate, id: Id) -> Result<()> {
        self.remove(vec![id]).await
    }

    /// Removes an exclusive queue whose broker is down.
    pub(crate) async fn remove_lost_queue(&self, _: &Permit<AlterGroup>, queue: &Declared) -> Result<()> {
        self.remove(vec![queue.id]).await?;
        self.cluster.count_removed(Removal::AmqpQueueLost, 1);
        Ok(())
    }

    /// Removes what a connection has created for its own use. That needs no permit.
    pub(crate) async fn remove_own(&self, ids: Vec<Id>) -> Result<()> {
        self.remove(ids).await
    }

    pub(crate) async fn bind(
        &self,
        _: MayBind,
        source: Arc<Declared>,
        target: Arc<Declared>,
        binding: Entry,
    ) -> Result<()> {
        self.write_binding(source, target, binding).await
    }

    pub(crate) async fn unbind(&self, _: MayAlter, binding: &Entry) -> Result<()> {
        self.remove(vec![binding.binding_id()]).await
    }

    /// Writes a new exchange or queue, perhaps with a mark. Removes it again if another has taken its name first.
    pub(super) async fn claim(&self, id: Id, entry: Entry, mark: Option<Change>) -> Result<()> {
        self.add(id, entry, mark).await?;
        if self.log.topology().has_lost_name(id) {
            self.remove(vec![id]).await?;
        }
        Ok(())
    }

    /// Writes an entry, perhaps with a mark, unless its kind has reached its limit.
    pub(super) async fn add(&self, id: Id, entry: Entry, mark: Option<Change>) -> Result<()> {
        let Limit { count, plural } = entry.kind().limit();
        let is_replaced = self.log.topology().get(id).is_some();
        let has_room = is_replaced || self.log.topology().count(entry.kind()) < count;
        ensure!(has_room, PreconditionFailed, "the cluster has reached its limit of {count} {plural}");
        self.log.write([(id, Some(entry))].into_iter().chain(mark).collect()).await
    }

    /// Returns the mark that arms `auto-delete`, unless it is set.
    pub(super) fn first_use(&self, of: &Declared) -> Option<Change> {
        (of.auto_delete && self.log.topology().mark(of.id, Kind::Attached).is_none()).then(|| Kind::Attached.on(of.id))
    }

    /// Removes entries, and the `auto-delete` exchanges that lose their last binding with them.
    pub(super) async fn remove(&self, ids: Vec<Id>) -> Result<()> {
        ids.iter().for_each(|id| self.live.close_exclusive(*id));
        let mut tombstones = Vec::new();
        let mut sources = Vec::new();
        for id in ids {
            let topology = self.log.topology();
            tombstones.extend(topology.get(id).map(|_| (id, None)));
            sources.extend(topology.sources(id));
        }
        self.log.write(tombstones).await?;
        self.remove_abandoned(sources).await
    }

    /// Removes those of the exchanges whose `auto-delete` has come true, unless a new binding comes first.
    pub(super) async fn remove_abandoned(&self, mut exchanges: Vec<Id>) -> Result<()> {
        while let Some(id) = exchanges.pop() {
            let sources = self.log.topology().sources(id);
            if self.log.write_if(&|topology| topology.is_abandoned(id), (id, None)).await? {
                exchanges.extend(sources);
            }
        }
        Ok(())
    }

    async fn write_binding(&self, source: Arc<Declared>, target: Arc<Declared>, binding: Entry) -> Result<()> {
        let mut ends = [source, target];
        for end in ends.iter_mut().filter(|end| end.id == UNWRITTEN) {
            self.claim(new_id(), Entry::clone(end), None).await?;
            *end = self.log.known(end).ok_or_else(|| fault!(NotFound, "no {end}"))?;
        }
        let binding = Entry { source: ends[0].id, target: ends[1].id, ..binding };
        self.add(binding.binding_id(), binding, self.first_use(&ends[0])).await?;
        let deleted = ends.iter().find(|end| end.has_ended() || self.log.topology().get(end.id).is_none());
        deleted.map_or(Ok(()), |end| Err(fault!(NotFound, "no {end}")))
    }
}
