//! The exchanges, queues, bindings and consumers of a cluster, as the compacted topic `__amqp` holds them. Pure.
//!
//! Brokers append without a lock. The state depends only on the entries that exist and on their order, so compaction
//! does not change it:
//! - An exchange or a queue has a random ID, and is never rewritten. Of several with one name, the first counts.
//! - Every other entry names the IDs that it depends on. Without them it is an *orphan*, and has no effect.
//!
//! `entry` is the stored form, `arguments` and `names` read declarations, and `routing` finds the queues of a message.

pub(crate) mod arguments;
pub(crate) mod entry;
pub(crate) mod names;
pub(crate) mod routing;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use entry::{Declared, Id, Kind};
use tidelog_proto::ids::TopicName;

/// Stands for the parent of all entries.
const ROOT: Id = 0;

/// The lists of an ID in the index, beside one for each [`Kind`]: the bindings from an exchange, by their key.
const ROUTES: u64 = 100;

/// The list of the root that holds the orphans.
const ORPHANS: u64 = 101;

#[derive(Debug, Default)]
pub(crate) struct Topology {
    entries: HashMap<Id, Arc<Declared>>,
    /// The exchanges and the queues with each native name, in the order of the log.
    names: [HashMap<TopicName, Vec<Id>>; 2],
    /// `[parent, list, position, ID]`.
    index: BTreeSet<[u64; 4]>,
    counts: [usize; Kind::COUNT],
    /// The newest metadata that the writer of an entry has known.
    pub(crate) metadata_version: u64,
}

impl Topology {
    /// Applies a record. Returns the entries that it has removed, and the consumers that may have become active.
    pub(crate) fn apply(&mut self, offset: u64, key: Option<&[u8]>, value: Option<&[u8]>) -> Vec<Id> {
        let mut touched = Vec::new();
        let Some(id) = key.and_then(entry::id_of_key).filter(|id| *id != ROOT) else { return touched };
        self.index.remove(&[ROOT, ORPHANS, 0, id]);
        if let Some(queue) = self.get(Kind::Closing.mark_of(id)) {
            queue.is_closing.store(value.is_some(), Ordering::Relaxed);
        }
        self.remove(id, &mut touched);
        let Some(new) = value.and_then(|value| Declared::read(id, offset, value)) else { return touched };
        self.metadata_version = self.metadata_version.max(new.metadata_version);
        if [new.source, new.target].iter().any(|parent| *parent != ROOT && self.get(*parent).is_none()) {
            self.index.insert([ROOT, ORPHANS, 0, id]);
            return touched;
        }
        if let Some(names) = self.names_of(new.kind()) {
            names.entry(new.native.clone()).or_default().push(id);
        }
        self.index.extend(self.places(&new));
        self.counts[new.kind() as usize] += 1;
        self.entries.insert(id, Arc::new(new));
        touched
    }

    pub(crate) fn get(&self, id: Id) -> Option<&Arc<Declared>> {
        self.entries.get(&id)
    }

    /// Returns the exchange or the queue with a native name.
    pub(crate) fn named(&self, kind: Kind, native: &str) -> Option<&Arc<Declared>> {
        self.get(*self.names[usize::from(kind == Kind::Queue)].get(native)?.first()?)
    }

    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.counts[kind as usize]
    }

    /// Lists the entries of a kind, in the order of the log.
    pub(crate) fn all(&self, kind: Kind) -> impl Iterator<Item = &Arc<Declared>> {
        self.of(ROOT, kind)
    }

    /// Lists the entries of a kind whose target is `id`, in the order of the log.
    pub(crate) fn of(&self, id: Id, kind: Kind) -> impl Iterator<Item = &Arc<Declared>> {
        self.listed(id, kind as u64, None)
    }

    /// Returns a fact about an exchange or a queue.
    pub(crate) fn mark(&self, id: Id, kind: Kind) -> Option<&Arc<Declared>> {
        self.get(kind.mark_of(id))
    }

    /// Checks whether an exchange has a binding, or a queue a consumer.
    pub(crate) fn is_in_use(&self, id: Id) -> bool {
        self.listed(id, ROUTES, None).next().or(self.of(id, Kind::Consumer).next()).is_some()
    }

    /// Checks whether `auto-delete` has come true.
    pub(crate) fn is_abandoned(&self, id: Id) -> bool {
        self.mark(id, Kind::Attached).is_some() && !self.is_in_use(id)
    }

    /// Returns the `auto-delete` exchanges that lose a binding when an entry is removed.
    pub(crate) fn sources(&self, id: Id) -> Vec<Id> {
        let sources = self.of(id, Kind::Binding).chain(self.get(id)).filter_map(|binding| self.get(binding.source));
        sources.filter(|source| source.auto_delete).map(|source| source.id).collect()
    }

    /// Checks whether a queue has neither a declaration, nor a binding, nor a consumer.
    pub(crate) fn is_replaceable(&self, queue: &Declared) -> bool {
        queue.is_adopted && !self.is_in_use(queue.id) && self.of(queue.id, Kind::Binding).next().is_none()
    }

    /// Returns when a queue was last known to be used.
    pub(crate) fn used_ms(&self, queue: &Declared) -> i64 {
        let mark = self.mark(queue.id, Kind::Used).or(self.mark(queue.id, Kind::Created));
        mark.map_or(queue.time_ms, |mark| mark.time_ms)
    }

    pub(crate) fn orphans(&self) -> impl Iterator<Item = Id> {
        self.ids(ROOT, ORPHANS, None)
    }

    fn listed(&self, parent: Id, list: u64, position: Option<u64>) -> impl Iterator<Item = &Arc<Declared>> {
        self.ids(parent, list, position).filter_map(|id| self.get(id))
    }

    fn ids(&self, parent: Id, list: u64, position: Option<u64>) -> impl Iterator<Item = Id> {
        let bound = |end| [parent, list, position.unwrap_or(end), end];
        self.index.range(bound(0)..=bound(u64::MAX)).map(|place| place[3])
    }

    fn remove(&mut self, id: Id, touched: &mut Vec<Id>) {
        let Some(old) = self.get(id).cloned() else { return };
        while let Some(&[.., dependent]) = self.index.range([id, 0, 0, 0]..=[id, u64::MAX, 0, 0]).next() {
            self.remove(dependent, touched);
            self.index.insert([ROOT, ORPHANS, 0, dependent]);
        }
        for place in self.places(&old) {
            self.index.remove(&place);
        }
        if let Some(names) = self.names_of(old.kind())
            && let Some(mut ids) = names.remove(&old.native).filter(|ids| ids.len() > 1)
        {
            ids.retain(|other| *other != id);
            names.insert(old.native.clone(), ids);
        }
        self.entries.remove(&id);
        self.counts[old.kind() as usize] -= 1;
        touched.push(id);
        if old.kind() == Kind::Consumer {
            touched.extend(self.of(old.target, Kind::Consumer).next().map(|next| next.id));
        }
    }

    /// Returns where the index lists an entry. A place may repeat.
    fn places(&self, entry: &Declared) -> [[u64; 4]; 3] {
        let below = |parent| [parent, entry.kind() as u64, entry.offset, entry.id];
        let route = |source: &Arc<Declared>| [source.id, ROUTES, routing::position(source, &entry.key), entry.id];
        [below(ROOT), below(entry.target), self.get(entry.source).map_or(below(ROOT), route)]
    }

    fn names_of(&mut self, kind: Kind) -> Option<&mut HashMap<TopicName, Vec<Id>>> {
        matches!(kind, Kind::Exchange | Kind::Queue).then(|| &mut self.names[usize::from(kind == Kind::Queue)])
    }
}
