//! Finds and changes exchanges and bindings.

use std::sync::Arc;

use super::Hub;
use crate::topology::entry::{Change, Declared, Entry, Id, Kind, Limit, new_id};
use crate::topology::names;
use crate::wire::fault::{Result, ensure, fault};

/// The ID of a built-in exchange until its first binding.
const UNWRITTEN: Id = Id::MAX;

impl Hub {
    /// Returns the exchange or the queue with the name of `wanted`, as far as this broker has read.
    pub(crate) fn known(&self, wanted: &Entry) -> Option<Arc<Declared>> {
        self.topology.read().named(wanted.kind(), &wanted.virtual_host, &wanted.name).cloned()
    }

    pub(super) fn holder(&self, kind: Kind, native: &str) -> Option<Arc<Declared>> {
        self.topology.read().holder(kind, native).cloned()
    }

    /// Returns the exchange with the name of `wanted`.
    pub(crate) async fn find_exchange(&self, wanted: &Entry) -> Result<Option<Arc<Declared>>> {
        if self.known(wanted).is_none() {
            self.catch_up().await?;
        }
        let built_in = || {
            let (exchange_type, name) = (names::built_in(&wanted.name)?.into(), wanted.name.clone());
            let virtual_host = wanted.virtual_host.clone();
            let entry = Entry { virtual_host, name, exchange_type, durable: true, ..Kind::Exchange.entry() };
            let exchange = Declared::new(UNWRITTEN, entry);
            self.topology.read().configure(&exchange);
            Some(Arc::new(exchange))
        };
        Ok(self.known(wanted).or_else(built_in))
    }

    /// Writes a new exchange or queue, perhaps with a mark. Removes it again if another has taken its name first.
    pub(super) async fn claim(&self, id: Id, entry: Entry, mark: Option<Change>) -> Result<()> {
        if entry.kind() == Kind::Exchange
            && self.holder(Kind::Exchange, entry.native().as_str()).is_some_and(|it| !it.is_named_like(&entry))
        {
            self.check_separation(&entry)?;
        }
        self.add(id, entry, mark).await?;
        if self.has_lost(id) {
            self.remove(vec![id]).await?;
        }
        Ok(())
    }

    /// Checks whether another exchange or queue has taken the name of an entry first.
    pub(super) fn has_lost(&self, id: Id) -> bool {
        let topology = self.topology.read();
        let is_first =
            |it: &Declared| topology.named(it.kind(), &it.virtual_host, &it.name).is_some_and(|it| it.id == id);
        topology.get(id).is_none_or(|entry| !entry.has_ended() && !is_first(entry))
    }

    pub(super) async fn write_binding(
        &self,
        source: Arc<Declared>,
        target: Arc<Declared>,
        binding: Entry,
    ) -> Result<()> {
        let mut ends = [source, target];
        for end in ends.iter_mut().filter(|end| end.id == UNWRITTEN) {
            self.claim(new_id(), Entry::clone(end), None).await?;
            *end = self.known(end).ok_or_else(|| fault!(NotFound, "no {end}"))?;
        }
        let binding = Entry { source: ends[0].id, target: ends[1].id, ..binding };
        self.add(binding.binding_id(), binding, self.first_use(&ends[0])).await?;
        let deleted = ends.iter().find(|end| end.has_ended() || self.topology.read().get(end.id).is_none());
        deleted.map_or(Ok(()), |end| Err(fault!(NotFound, "no {end}")))
    }

    /// Removes entries, and the `auto-delete` exchanges that lose their last binding with them.
    pub(super) async fn remove(&self, ids: Vec<Id>) -> Result<()> {
        ids.iter().for_each(|id| self.close_exclusive(*id));
        let (mut tombstones, mut sources) = (Vec::new(), Vec::new());
        for id in ids {
            let topology = self.topology.read();
            tombstones.extend(topology.get(id).map(|_| (id, None)));
            sources.extend(topology.sources(id));
        }
        self.write(tombstones).await?;
        self.remove_abandoned(sources).await
    }

    /// Removes those of the exchanges whose `auto-delete` has come true, unless a new binding comes first.
    pub(super) async fn remove_abandoned(&self, mut exchanges: Vec<Id>) -> Result<()> {
        while let Some(id) = exchanges.pop() {
            let sources = self.topology.read().sources(id);
            if self.write_if(&|topology| topology.is_abandoned(id), (id, None)).await? {
                exchanges.extend(sources);
            }
        }
        Ok(())
    }

    /// Returns the mark that arms `auto-delete`, unless it is set.
    pub(super) fn first_use(&self, of: &Declared) -> Option<Change> {
        (of.auto_delete && self.topology.read().mark(of.id, Kind::Attached).is_none()).then(|| Kind::Attached.on(of.id))
    }

    pub(super) async fn add(&self, id: Id, entry: Entry, mark: Option<Change>) -> Result<()> {
        let Limit { count, plural } = entry.kind().limit();
        let is_replaced = self.topology.read().get(id).is_some();
        let has_room = is_replaced || self.topology.read().count(entry.kind()) < count;
        ensure!(has_room, PreconditionFailed, "the cluster has reached its limit of {count} {plural}");
        self.write([(id, Some(entry))].into_iter().chain(mark).collect()).await
    }
}
