//! The exchanges, queues, bindings and consumers of a cluster, as the compacted topic `__amqp` holds them. Pure.
//!
//! Brokers append without a lock. The state depends only on the entries that exist and on their order, so compaction
//! does not change it:
//! - An exchange or a queue has a random ID, and is never rewritten. Of several with one name in one virtual host, the
//!   first counts that has not ended. A queue must also be the first with its native name.
//! - Every other entry names the IDs that it depends on. Without them it is an *orphan*, and has no effect.
//!
//! `entry` is the stored form and `decoded` its meaning, `arguments` and `names` read declarations, `directory` finds
//! entries by name, `policy` adds the options of operators, and `routing` finds the queues of a message.

pub(crate) mod arguments;
pub(crate) mod decoded;
mod directory;
pub(crate) mod entry;
pub(crate) mod names;
pub(crate) mod policy;
mod route;
pub(crate) mod routing;
pub(crate) mod writer;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use decoded::Decoded;
use directory::Directory;
use entry::{Declared, Entry, Id, Kind, Route};
use policy::{Policies, Policy};
use tidelog_proto::ids::TopicId;

use self::arguments::QUEUE_TYPE;
use crate::wire::table::Value;

/// Stands for the parent of all entries.
const ROOT: Id = 0;

/// The lists of an ID in the index, beside one for each [`Kind`]: the bindings from an exchange, by their key.
const ROUTES: u64 = 100;

/// The list of the root that holds the orphans.
const ORPHANS: u64 = 101;

/// The lists of the root that hold the exclusive queues, and the successors.
const EXCLUSIVE: u64 = 102;
const SUCCESSORS: u64 = 103;

#[derive(Debug, Default)]
pub(crate) struct Topology {
    entries: HashMap<Id, Arc<Declared>>,
    exchanges: Directory,
    queues: Directory,
    /// `[parent, list, position, ID]`.
    index: BTreeSet<[u64; 4]>,
    pub(crate) policies: Policies,
    /// The old and new policies of a batch that is not applied completely yet.
    changed_policies: Vec<Arc<Policy>>,
    /// Rises with each change of a policy.
    pub(crate) policies_version: u64,
    counts: [usize; Kind::COUNT],
    /// The newest metadata that the writer of an entry has known.
    pub(crate) metadata_version: u64,
}

/// The routes that belong to the present and to the former limits of a native queue.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RecordedRoutes {
    pub(crate) route: Option<Route>,
    pub(crate) former: Option<Route>,
    /// When the first has replaced the second.
    pub(crate) changed_ms: i64,
}

impl Topology {
    /// Applies a record. Returns the entries that it has removed, and the consumers that have news.
    pub(crate) fn apply(&mut self, offset: u64, key: Option<&[u8]>, value: Option<&[u8]>) -> Vec<Id> {
        let mut touched = Vec::new();
        let Some(id) = key.and_then(entry::id_of_key).filter(|id| *id != ROOT) else { return touched };
        self.index.remove(&[ROOT, ORPHANS, 0, id]);
        if let Some(queue) = self.get(Kind::Closing.mark_of(id)) {
            queue.is_closing.store(value.is_some(), Ordering::Relaxed);
        }
        let old = self.get(id).cloned();
        let new = value.and_then(|value| Declared::read(id, offset, value));
        self.remove(id, &mut touched);
        if let Some(policy) = new.as_ref().or(old.as_deref()).filter(|it| it.kind() == Kind::Policy) {
            self.replace_policy(policy, new.as_deref());
        }
        if !new.as_ref().is_some_and(|it| it.is_continued) {
            self.follow_policies();
        }
        let Some(new) = new else { return touched };
        self.metadata_version = self.metadata_version.max(new.metadata_version);
        if [new.source, new.target].iter().any(|parent| *parent != ROOT && self.get(*parent).is_none()) {
            self.index.insert([ROOT, ORPHANS, 0, id]);
            return touched;
        }
        if let Some(directory) = self.directory_mut(new.kind()) {
            directory.add(&new);
            self.configure(&new);
        }
        if let Some(queue) = self.get(new.target).filter(|_| new.kind() == Kind::Deleting) {
            queue.is_ended.store(true, Ordering::Relaxed);
            touched.extend(self.of(queue.id, Kind::Consumer).map(|consumer| consumer.id));
        }
        if new.kind() == Kind::Consumer && new.priority < 0 {
            touched.extend(self.of(new.target, Kind::Consumer).map(|consumer| consumer.id));
        }
        if let Some(queue) = self.get(new.target).filter(|_| new.kind() == Kind::Governed) {
            queue.is_governed.store(true, Ordering::Relaxed);
            self.configure(queue);
        }
        self.index.extend(self.places(&new));
        self.counts[new.kind() as usize] += 1;
        self.entries.insert(id, Arc::new(new));
        touched
    }

    pub(crate) fn get(&self, id: Id) -> Option<&Arc<Declared>> {
        self.entries.get(&id)
    }

    /// Returns the exchange or the queue with a name in a virtual host.
    pub(crate) fn named(&self, kind: Kind, virtual_host: &str, name: &str) -> Option<&Arc<Declared>> {
        let directory = self.directory(kind);
        let first =
            directory.named(virtual_host, name).iter().filter_map(|id| self.get(*id)).find(|it| !it.has_ended())?;
        (kind != Kind::Queue || directory.holder(first.native.as_str()) == Some(first.id)).then_some(first)
    }

    /// Checks whether another exchange or queue has taken the name of an entry first.
    pub(crate) fn has_lost_name(&self, id: Id) -> bool {
        let is_first = |it: &Declared| self.named(it.kind(), &it.virtual_host, &it.name).is_some_and(|it| it.id == id);
        self.get(id).is_none_or(|entry| !entry.has_ended() && !is_first(entry))
    }

    /// Returns the first exchange or queue with a native name, in any virtual host, even if it has ended.
    pub(crate) fn holder(&self, kind: Kind, native: &str) -> Option<&Arc<Declared>> {
        self.get(self.directory(kind).holder(native)?)
    }

    /// Returns the topics that were created for a queue, and end with it.
    pub(crate) fn own_topics(&self, queue: &Declared) -> Vec<TopicId> {
        let marks = [Kind::Created, Kind::LetterTopic].into_iter().filter_map(|kind| self.mark(queue.id, kind));
        marks.flat_map(|mark| mark.own_topics()).collect()
    }

    /// Lists the virtual hosts that have an exchange or a queue, as [`names::host`] spells them. Some come twice.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &str> {
        self.exchanges.hosts().chain(self.queues.hosts())
    }

    /// Returns the entry of a virtual host that an operator has created.
    pub(crate) fn virtual_host(&self, name: &str) -> Option<&Arc<Declared>> {
        self.get(Kind::VirtualHost.named(name, "").named_id())
    }

    /// Returns the entry of the oldest incomplete import into a virtual host.
    pub(crate) fn import(&self, virtual_host: &str) -> Option<&Arc<Declared>> {
        self.all(Kind::Import).filter(|import| import.is_in(virtual_host)).min_by_key(|import| import.import_start())
    }

    /// Checks whether an incomplete import may have given an exchange or a queue a route whose end is still missing.
    pub(crate) fn awaits_import(&self, entry: &Declared) -> bool {
        self.import(&entry.virtual_host).is_some_and(|import| {
            let options = entry.options();
            let has_policy = options.policy.is_some() || options.operator_policy.is_some();
            entry.offset > import.import_start() || has_policy && options.next_exchange.is_some()
        })
    }

    /// Gives a new queue without a type the default of its virtual host.
    pub(crate) fn choose_type(&self, queue: &mut Entry) {
        if queue.table().get(QUEUE_TYPE).is_some_and(|it| it.text() != Some("undefined")) {
            return;
        }
        let mut arguments = queue.table().without(&[QUEUE_TYPE]);
        let may_be_quorum = queue.creates_topic && queue.durable && !queue.auto_delete;
        if may_be_quorum && self.virtual_host(&queue.virtual_host).is_some_and(|host| host.is_quorum()) {
            arguments = arguments.with(QUEUE_TYPE, Value::of_text("quorum"));
        }
        queue.arguments = arguments.bytes().to_vec();
    }

    /// Lists the queues whose creation is complete, including those that have ended.
    pub(crate) fn created_queues(&self) -> impl Iterator<Item = &Arc<Declared>> {
        self.all(Kind::Queue).filter(|it| it.exclusive || self.mark(it.id, Kind::Created).is_some())
    }

    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.counts[kind as usize]
    }

    /// Lists the entries of a kind, in the order of the log.
    pub(crate) fn all(&self, kind: Kind) -> impl Iterator<Item = &Arc<Declared>> {
        self.of(ROOT, kind)
    }

    /// Lists the entries of a kind from an offset of the log on, inclusive.
    pub(crate) fn since(&self, kind: Kind, offset: u64) -> impl Iterator<Item = &Arc<Declared>> {
        let list = kind as u64;
        self.index.range([ROOT, list, offset, 0]..[ROOT, list + 1, 0, 0]).filter_map(|place| self.get(place[3]))
    }

    pub(crate) fn exclusive_queues(&self) -> impl Iterator<Item = &Arc<Declared>> {
        self.listed(ROOT, EXCLUSIVE, None)
    }

    /// Lists the queues whose predecessor had their usual native name.
    pub(crate) fn successors(&self) -> impl Iterator<Item = &Arc<Declared>> {
        self.listed(ROOT, SUCCESSORS, None)
    }

    /// Lists the entries of a kind whose target is `id`, in the order of the log.
    pub(crate) fn of(&self, id: Id, kind: Kind) -> impl Iterator<Item = &Arc<Declared>> {
        self.listed(id, kind as u64, None)
    }

    /// Returns a fact about an exchange or a queue.
    pub(crate) fn mark(&self, id: Id, kind: Kind) -> Option<&Arc<Declared>> {
        self.get(kind.mark_of(id))
    }

    /// Returns what a mark says.
    pub(crate) fn decoded_mark(&self, id: Id, kind: Kind) -> Option<Decoded<'_>> {
        self.mark(id, kind).map(|mark| Decoded::of(mark))
    }

    /// Returns the number of the native queue; `None` until its creation is complete.
    pub(crate) fn queue_number(&self, id: Id) -> Option<u32> {
        let Decoded::Created { queue_number, .. } = self.decoded_mark(id, Kind::Created)? else { return None };
        Some(queue_number)
    }

    /// Returns the routes of a queue's dead letters. Until a policy changes it, that is the route of the declaration.
    pub(crate) fn recorded_routes(&self, queue: &Declared) -> RecordedRoutes {
        if let Some(mark) = self.mark(queue.id, Kind::Route)
            && let Decoded::Route { route, former } = Decoded::of(mark)
        {
            return RecordedRoutes { route: route.cloned(), former: former.cloned(), changed_ms: mark.time_ms };
        }
        RecordedRoutes { route: Route::of(&queue.own_options), ..RecordedRoutes::default() }
    }

    /// Checks whether the sweep has made a queue dormant, even if a policy has removed its expiry since.
    pub(crate) fn is_marked_dormant(&self, id: Id) -> bool {
        matches!(self.decoded_mark(id, Kind::Used), Some(Decoded::Used { is_dormant: true, .. }))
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

    /// Returns the entry that records the last known use of a queue.
    pub(crate) fn last_use<'a>(&'a self, queue: &'a Declared) -> &'a Declared {
        self.mark(queue.id, Kind::Used).or(self.mark(queue.id, Kind::Created)).map_or(queue, Arc::as_ref)
    }

    /// Checks whether a queue has expired, and only waits for its messages to do so.
    pub(crate) fn is_dormant(&self, queue: &Declared) -> bool {
        queue.options().expires_ms.is_some() && self.is_marked_dormant(queue.id) && !self.is_in_use(queue.id)
    }

    /// Checks whether a stored queue has a dead-letter topic, by its declaration or by a present or former policy.
    pub(crate) fn has_letter_topic(&self, queue: &Declared) -> bool {
        queue.own_options.next_exchange.is_some() || self.mark(queue.id, Kind::LetterTopic).is_some()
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
        if let Some(directory) = self.directory_mut(old.kind()) {
            directory.remove(&old);
        }
        self.entries.remove(&id);
        self.counts[old.kind() as usize] -= 1;
        touched.push(id);
        if old.kind() == Kind::Consumer {
            touched.extend(self.of(old.target, Kind::Consumer).next().map(|next| next.id));
        }
    }

    /// Returns where the index lists an entry. A place may repeat.
    fn places(&self, entry: &Declared) -> [[u64; 4]; 5] {
        let below = |parent| [parent, entry.kind() as u64, entry.offset, entry.id];
        let route = |source: &Arc<Declared>| [source.id, ROUTES, routing::position(source, &entry.key), entry.id];
        let only_if = |is_listed, list| if is_listed { [ROOT, list, entry.offset, entry.id] } else { below(ROOT) };
        [
            below(ROOT),
            below(entry.target),
            self.get(entry.source).map_or(below(ROOT), route),
            only_if(entry.kind() == Kind::Queue && entry.exclusive, EXCLUSIVE),
            only_if(entry.is_successor, SUCCESSORS),
        ]
    }

    fn directory(&self, kind: Kind) -> &Directory {
        if kind == Kind::Queue { &self.queues } else { &self.exchanges }
    }

    const fn directory_mut(&mut self, kind: Kind) -> Option<&mut Directory> {
        match kind {
            Kind::Exchange => Some(&mut self.exchanges),
            Kind::Queue => Some(&mut self.queues),
            _ => None,
        }
    }
}
