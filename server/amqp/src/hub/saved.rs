//! Saves the entries that outlast connections, and imports them into a restored cluster or a standby.
//!
//! The saved form is a list of `tidelog.v1.Record`, each preceded by its length.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message as _;
use tidelog_broker::amqp_topology::{
    AmqpTopology, ContinuedQueue, Import, ImportMode, Imported, LatestRecords, StoredQueue,
};
use tidelog_broker::cluster::create_topics::create_internal;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::TopicId;
use tidelog_proto::security::Name;

use super::Hub;
use super::HubHandle;
use super::log::{self, TopologyLog};
use super::storage::Phase;
use crate::errors::Retries;
use crate::topology::Topology;
use crate::topology::entry::{Change, Declared, Entry, Id, Kind, id_of_key, key_of};
use crate::wire::fault::{Fault, Result, fault};

/// How many entries are written at a time.
const WRITES_MAX: usize = 1000;

/// Entries, each after those that it refers to.
type Entries = Vec<(Id, Entry)>;

impl AmqpTopology for HubHandle {
    fn save(&self, latest: &LatestRecords) -> Bytes {
        let mut bytes = Vec::new();
        for (id, entry) in lasting(latest) {
            let value = Some(entry.encode_to_vec().into());
            let record = v1::Record { key: Some(key_of(id).into()), value, ..Default::default() };
            bytes.extend(record.encode_length_delimited_to_vec());
        }
        bytes.into()
    }

    fn stored_queues(&self, latest: &LatestRecords) -> Vec<StoredQueue> {
        let entries: BTreeMap<_, _> = lasting(latest).into_iter().collect();
        let stored = |(id, queue): (&Id, &Entry)| {
            let created = entries.get(&Kind::Created.mark_of(*id))?;
            Some(StoredQueue { name: queue.native().to_string(), own_topics: own_topics(&entries, created) })
        };
        entries.iter().filter(|(_, entry)| entry.kind() == Kind::Queue).filter_map(stored).collect()
    }

    fn check_mirror_deletion<'a>(&'a self, node: &'a Node, mirror: &'a Name) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.check_deletion(node, mirror).await.map_err(|fault| fault.reason().to_owned()) })
    }

    fn import<'a>(&'a self, node: &'a Node, import: Import) -> BoxFuture<'a, Result<Imported, v1::Error>> {
        Box::pin(async move {
            let mut entries =
                decode(import.saved.clone()).ok_or_else(|| refused("the saved AMQP topology cannot be decoded"))?;
            let lost_queues =
                if import.mode == ImportMode::Check { Vec::new() } else { translate(&import, &mut entries) };
            let counted = [Kind::Exchange, Kind::Queue, Kind::Binding, Kind::Policy, Kind::VirtualHost];
            let count = entries.iter().filter(|(_, entry)| counted.contains(&entry.kind())).count();

            if import.mode != ImportMode::Check && !entries.is_empty() {
                create_internal(node, log::name(), &log::CONFIGS).await?;
            } else if node.metadata.state().borrow().topic_by_name(&log::name()).is_none() {
                return Ok(Imported { count, lost_queues });
            }
            let hub = started(self).await.map_err(passing)?;
            if import.mode == ImportMode::Replace {
                let removals = replaced(&hub, &entries);
                write_all(&hub.log, removals).await.map_err(passing)?;
            }
            let missing = missing(&hub.log.topology(), entries)?;
            if import.mode != ImportMode::Check {
                write_all(&hub.log, missing).await.map_err(passing)?;
            }
            Ok(Imported { count, lost_queues })
        })
    }
}

/// Returns the removal of the entries that `wanted` lacks, or has in another form. It spares this cluster's own queues.
fn replaced(hub: &Hub, wanted: &Entries) -> Vec<Change> {
    let wanted: BTreeMap<_, _> = wanted.iter().map(|(id, entry)| (*id, entry)).collect();
    let state = hub.cluster.metadata();
    let standby = state.mirrors().standby().map(|(name, _)| name);
    let is_own_queue = |queue: &Declared| match hub.storage.phase(queue) {
        Phase::Ready(native) => state.mirrors().topic(native.topic_id).map(|topic| &topic.mirror) != standby,
        _ => false,
    };
    let kinds = (0..).map_while(|number| Kind::try_from(number).ok()).filter(|kind| outlasts_connections(*kind));
    let mut existing: Vec<_> = kinds.flat_map(|kind| hub.log.non_exclusive(kind)).collect();
    existing.sort_by_key(|entry| entry.offset);

    let mut spared = BTreeSet::new();
    let mut removed = BTreeSet::new();
    let mut changes = Vec::new();
    for entry in existing {
        let is_orphan = removed.contains(&entry.source) || removed.contains(&entry.target);
        if !is_orphan && (spared.contains(&entry.target) || entry.kind() == Kind::Queue && is_own_queue(&entry)) {
            spared.insert(entry.id);
        } else if is_orphan || entry.has_ended() || wanted.get(&entry.id).is_none_or(|it| **it != unstamped(&entry)) {
            removed.insert(entry.id);
            changes.push((entry.id, None));
        }
    }
    // Bindings and marks go first. Otherwise the sweep would remove them too, possibly after their return.
    changes.reverse();
    changes
}

/// Returns the entries that this cluster lacks. Fails if another entry has the name of one.
fn missing(topology: &Topology, mut entries: Entries) -> Result<Vec<Change>, v1::Error> {
    entries.retain(|(id, _)| topology.get(*id).is_none());
    for (_, entry) in entries.iter().filter(|(_, it)| matches!(it.kind(), Kind::Exchange | Kind::Queue)) {
        if topology.named(entry.kind(), &entry.virtual_host, &entry.name).is_some() {
            let title = title(entry);
            return Err(refused(&format!(
                "{title} has been declared in this cluster; stop its clients, and delete it"
            )));
        }
    }
    // No queue may be without its policy for a moment.
    entries.sort_by_key(|(_, entry)| !matches!(entry.kind(), Kind::Policy | Kind::VirtualHost));
    Ok(entries.into_iter().map(|(id, entry)| (id, Some(entry))).collect())
}

async fn write_all(log: &TopologyLog, changes: Vec<Change>) -> Result<()> {
    for part in changes.chunks(WRITES_MAX) {
        log.write(part.to_vec()).await?;
    }
    Ok(())
}

/// Returns the hub, which starts once the topic exists, with all of the topology.
async fn started(handle: &HubHandle) -> Result<Arc<Hub>> {
    let retries = Retries::new();
    loop {
        if let Some(hub) = handle.get() {
            return hub.log.catch_up().await.map(|()| hub);
        }
        let starting = fault!(Unavailable, "the AMQP listener is starting");
        retries.after(starting).await?;
    }
}

/// Says whether an entry is saved. The match is exhaustive, so that a new kind needs a decision.
const fn outlasts_connections(kind: Kind) -> bool {
    match kind {
        // With `Attached` but without its consumers, a queue with `auto-delete` would be deleted at once. `Bound` names
        // a mirror of its own cluster.
        Kind::Unknown | Kind::Consumer | Kind::Attached | Kind::Closing | Kind::Connection | Kind::Bound => false,
        Kind::Exchange
        | Kind::Queue
        | Kind::Binding
        | Kind::Created
        | Kind::Deleting
        | Kind::Used
        | Kind::Governed
        | Kind::LetterTopic
        | Kind::Policy
        | Kind::VirtualHost
        | Kind::Route
        | Kind::Sealed
        | Kind::FormerWriter
        | Kind::Import
        | Kind::Held => true,
    }
}

fn lasting(latest: &LatestRecords) -> Entries {
    let mut entries: Entries = latest.in_order().filter_map(|(key, value)| parse(key, value)).collect();
    let exclusive = entries.iter().filter(|(_, entry)| entry.exclusive).map(|(id, _)| *id).collect();
    remove(&mut entries, &exclusive);
    entries.retain(|(_, entry)| outlasts_connections(entry.kind()));
    entries
}

fn parse(key: &[u8], value: &[u8]) -> Option<(Id, Entry)> {
    Some((id_of_key(key)?, Entry::decode(value).ok()?))
}

fn decode(mut bytes: Bytes) -> Option<Entries> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        let record = v1::Record::decode_length_delimited(&mut bytes).ok()?;
        entries.push(parse(&record.key?, &record.value?)?);
    }
    Some(entries)
}

/// Removes queues with all that belongs to them.
fn remove(entries: &mut Entries, queues: &BTreeSet<Id>) {
    entries.retain(|(id, entry)| !queues.contains(id) && !queues.contains(&entry.target));
}

/// Lists the topics that are deleted with the queue of a mark `Created`.
fn own_topics(entries: &BTreeMap<Id, Entry>, created: &Entry) -> Vec<TopicId> {
    let for_policy = entries.get(&Kind::LetterTopic.mark_of(created.target));
    [created].into_iter().chain(for_policy).flat_map(Entry::own_topics).collect()
}

/// Makes the entries name the queues and topics of this cluster. Removes the queues that none continues, and names them.
fn translate(import: &Import, entries: &mut Entries) -> Vec<String> {
    let queues = entries.iter().filter(|(_, entry)| entry.kind() == Kind::Queue);
    let names: BTreeMap<_, _> = queues.map(|(id, queue)| (*id, queue.native())).collect();
    let mut continued = BTreeMap::<Id, &ContinuedQueue>::new();
    let mut lost = BTreeSet::new();
    for (_, mark) in entries.iter().filter(|(_, entry)| entry.kind() == Kind::Created) {
        let queue = names.get(&mark.target).and_then(|name| import.queues.get(name.as_str()));
        // The name alone could be that of an earlier or a later queue.
        let is_same = |queue: &&ContinuedQueue| match queue.former_number {
            Some(number) => number.get() == mark.queue_number,
            None => mark.topic_ids.is_empty() || mark.own_topics().iter().any(|id| import.topics.contains_key(id)),
        };
        match queue.filter(is_same) {
            Some(queue) => _ = continued.insert(mark.target, queue),
            None => _ = lost.insert(mark.target),
        }
    }
    let lost_titles = entries.iter().filter(|(id, _)| lost.contains(id)).map(|(_, queue)| title(queue)).collect();
    remove(entries, &lost);

    for (_, entry) in entries {
        let topics = entry.own_topics().into_iter().filter_map(|former| import.topics.get(&former));
        *entry = Entry { topic_ids: topics.flat_map(|id| id.get()).collect(), ..unstamped(entry) };
        let queue = continued.get(&entry.target);
        match entry.kind() {
            Kind::Created => entry.queue_number = queue.map_or(0, |queue| queue.number.get()),
            // New messages would otherwise need no seal.
            Kind::Sealed => {
                for (partition, end) in entry.ends.iter_mut().enumerate() {
                    *end = queue.and_then(|queue| queue.ends.get(partition)).map_or(0, |copied| copied.get().min(*end));
                }
            }
            _ => {}
        }
    }
    lost_titles
}

/// Returns an entry without what its writer has added.
fn unstamped(entry: &Entry) -> Entry {
    Entry { broker_id: 0, time_ms: 0, metadata_version: 0, is_continued: false, ..entry.clone() }
}

fn title(entry: &Entry) -> String {
    let kind = if entry.kind() == Kind::Queue { "queue" } else { "exchange" };
    format!("the AMQP {kind} {:?} in virtual host {:?}", entry.name, entry.virtual_host)
}

fn refused(message: &str) -> v1::Error {
    v1::Error::new(ErrorCode::InvalidRequest, message)
}

/// Returns an error after which the caller tries again.
fn passing(fault: Fault) -> v1::Error {
    v1::Error::new(ErrorCode::LeaderNotAvailable, fault.text)
}
