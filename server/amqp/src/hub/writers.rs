//! Finds the keys by which a letter must not reach a queue, because its writer could not write there.
//!
//! An AMQP message lists them in its seal. A record of another protocol does not name its writer, so all count that can
//! have written it: the present writers of its topic, and those whose right has ended after it was stored.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use tidelog_broker::security::follower::RulesFollower;
use tidelog_proto::api::v1;
use tidelog_proto::ids::TopicName;
use tidelog_proto::queue::DLQ_SOURCE;
use tidelog_proto::security::AccessMode;
use tidelog_raft::metadata::security::Security;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::cluster::Cluster;
use super::log::TopologyLog;
use super::log::agenda::Agenda;
use super::storage::QueueStorage;
use crate::message::Message;
use crate::message::barred::BarredKeys;
use crate::message::record::{PROPERTIES, SEAL, header};
use crate::topology::decoded::Decoded;
use crate::topology::entry::{Change, Declared, Entry, Kind, digest};
use crate::topology::names;
use crate::topology::writer::Writer;
use crate::wire::fault::Result;

const INTERVAL: Duration = Duration::from_secs(1);

/// How long after the end of a right its last writes may still be stored.
const LAG: Duration = Duration::from_secs(5);

/// The versions of the rules that a broker keeps while `__amqp` takes no writes.
const VERSIONS_MAX: usize = 1024;

/// The former writers in one write to `__amqp`.
const WRITTEN_MAX: usize = 256;

/// Records who has lost the right to write to the topics of a queue, and where its records end.
pub(super) struct FormerWriters {
    cluster: Arc<Cluster>,
    log: Arc<TopologyLog>,
    storage: Arc<QueueStorage>,
    /// The versions of the rules, from the first whose former writers are not recorded yet.
    versions: Mutex<VecDeque<Arc<Security>>>,
    /// Wakes the task that records them.
    changed: Notify,
}

/// What the record of a letter says about its writer.
pub(super) struct LetterOrigin {
    seal: Bytes,
    has_properties: bool,
    /// Whether it comes from a predecessor of the queue, whose writers are forgotten.
    is_inherited: bool,
    /// Its place in the queue's topic. A writer of the dead-letter topic can claim any.
    source: PartitionOffset,
    pub(super) letter: PartitionOffset,
}

#[derive(Clone, Copy, Default)]
pub(super) struct PartitionOffset {
    partition: usize,
    offset: u64,
}

impl FormerWriters {
    pub(super) fn new(cluster: &Arc<Cluster>, log: &Arc<TopologyLog>, storage: &Arc<QueueStorage>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            log: Arc::clone(log),
            storage: Arc::clone(storage),
            versions: Mutex::default(),
            changed: Notify::new(),
        }
    }

    pub(super) fn barred_keys(&self, queue: &Declared, message: &Message, origin: &LetterOrigin) -> BarredKeys {
        let listed = BarredKeys::of_seal(&origin.seal);
        if message.keys_beyond(&queue.name).next().is_none() || origin.seal == message.seal(queue.id, &listed) {
            return listed;
        }

        // A message from before the seals has only the check of the queue's owner, as it had when it was published.
        let is_before_seals = match self.log.topology().decoded_mark(queue.id, Kind::Sealed) {
            Some(Decoded::Sealed { ends, .. }) => origin.source.is_before(ends),
            _ => true,
        };
        let predates_seals = origin.has_properties && queue.own_options.next_exchange.is_some() && is_before_seals;
        let [source, letters] = self.topics_of(queue);
        let mut writers = self.possible_writers(queue, &letters, origin.letter);
        if !predates_seals {
            writers.extend(self.possible_writers(queue, &source, origin.source));
        }
        let security = self.cluster.security();

        let host = queue.virtual_host.as_str();
        BarredKeys::of(message.keys_beyond(&queue.name).filter(|key| {
            let topic = self.storage.topic_of_key(host, key);
            let may_write = |writer: &Writer| writer.may_write(&security, topic.as_str(), Some(host));
            origin.is_inherited || listed.contains(key) || !writers.iter().all(may_write)
        }))
    }

    /// Checks whether a queue needs the mark `Sealed` now.
    pub(super) fn lacks_seal_mark(&self, queue: &Declared) -> bool {
        let has_route = !queue.exclusive && queue.own_options.next_exchange.is_some();
        has_route && self.cluster.has_logins() && self.log.topology().mark(queue.id, Kind::Sealed).is_none()
    }

    pub(super) fn seal_mark(&self, queue: &Declared, ends: Vec<u64>) -> Change {
        let owner = self.cluster.native_queue(&queue.native).and_then(|native| native.owner.clone());
        let is_unrestricted = owner.filter(|owner| !owner.is_deleted).is_some_and(|owner| {
            Writer::new(&owner.user, &owner.jwt_roles).is_unrestricted(&self.cluster.security(), &queue.virtual_host)
        });
        Decoded::Sealed { ends: &ends, is_unrestricted }.on(queue.id)
    }

    /// Keeps each version of the rules, also while `supervise_writers` waits for the cluster.
    pub(super) async fn follow_rules(self: Arc<Self>) {
        let mut metadata = self.cluster.watch_metadata();
        while metadata.changed().await.is_ok() {
            self.note_rules();
        }
    }

    pub(super) fn note_rules(&self) {
        let mut versions = self.versions.lock();
        let security = self.cluster.security();
        if versions.back().is_none_or(|last| last.version != security.version) {
            versions.truncate(VERSIONS_MAX - 1);
            versions.push_back(security);
            self.changed.notify_one();
        }
    }

    /// Records former writers. Every broker does, so that the loss of one forgets none. The leader of `__amqp` adds ends.
    pub(super) async fn run(self: Arc<Self>) {
        let follower = RulesFollower::register(self.cluster.node());
        let record = async {
            loop {
                timeout(INTERVAL, self.changed.notified()).await.ok();
                if let Err(fault) = self.record_former_writers().await {
                    tracing::debug!(error = fault.text, "failed to record former writers, will retry");
                }
                if let Some(recorded) = self.versions.lock().front() {
                    follower.advance(recorded.version);
                }
            }
        };
        tokio::join!(record, self.supervise_ends());
    }

    async fn supervise_ends(&self) {
        let mut agendas = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            if !(self.cluster.has_logins() && self.log.leads_topology()) {
                agendas = None;
                continue;
            }
            for agenda in agendas.get_or_insert_with(|| [Kind::Queue, Kind::FormerWriter].map(Agenda::new)) {
                for entry in self.log.next_round(agenda) {
                    if !self.record_ends(&entry).await.unwrap_or(false) {
                        agenda.revisit(entry.id, Duration::ZERO);
                    }
                }
            }
        }
    }

    /// Records where the unsealed messages of a queue end, or the records of a former writer. Returns `false` if it is
    /// too early for that.
    async fn record_ends(&self, entry: &Declared) -> Result<bool> {
        if entry.kind() == Kind::Queue && self.lacks_seal_mark(entry) {
            let Some(native) = self.storage.native_of(entry) else { return Ok(false) };
            let ends = self.cluster.end_offsets(Some(native.topic_id)).await?;
            self.log.catch_up().await?;
            self.log
                .write(self.lacks_seal_mark(entry).then(|| self.seal_mark(entry, ends)).into_iter().collect())
                .await?;
        } else if let Decoded::FormerWriter { writer, topic_id, security_version, ends: [] } = Decoded::of(entry) {
            if entry.read_at.elapsed() < LAG {
                return Ok(false);
            }
            let ends = self.cluster.end_offsets(topic_id).await?;
            if self.log.topology().get(entry.id).is_none_or(|current| current.offset != entry.offset) {
                return Ok(false);
            }
            let has_records = ends.iter().any(|end| *end > 0);
            let completed = Decoded::FormerWriter { writer, topic_id, security_version, ends: &ends };
            let completed = has_records.then(|| Entry { target: entry.target, ..completed.entry() });
            self.log.write(vec![(entry.id, completed)]).await?;
        }
        Ok(true)
    }

    async fn record_former_writers(&self) -> Result<()> {
        loop {
            let oldest: Vec<_> = self.versions.lock().iter().take(2).cloned().collect();
            let [before, after] = oldest.as_slice() else { return Ok(()) };
            let remaining = self.writers(after);
            for writer in self.writers(before) {
                let after = remaining.contains(&writer).then_some(&**after);
                if after.is_none_or(|after| !writer.has_same_rules(before, after)) {
                    self.log.catch_up().await?;
                    for changes in self.lost_topics(&writer, before, after).chunks(WRITTEN_MAX) {
                        self.log.write(changes.to_vec()).await?;
                    }
                    tokio::task::yield_now().await;
                }
            }
            self.versions.lock().pop_front();
        }
    }

    /// Returns the missing entries for the topics that a writer has lost. `after` is `None` if it no longer exists.
    fn lost_topics(&self, writer: &Writer, before: &Security, after: Option<&Security>) -> Vec<Change> {
        let queues: Vec<_> = self.log.topology().all(Kind::Queue).filter(|it| !it.exclusive).cloned().collect();
        let has_room = self.log.topology().count(Kind::FormerWriter) < Kind::FormerWriter.limit().count;
        let metadata = self.cluster.metadata();
        let mut changes = Vec::new();
        for queue in queues {
            for topic in self.topics_of(&queue).iter().filter_map(|name| metadata.topic_by_name(name)) {
                let may_write = |security: &Security| writer.may_write(security, topic.name.as_str(), None);
                if !may_write(before)
                    || after.is_some_and(may_write)
                    || writer.is_unrestricted(before, &queue.virtual_host)
                {
                    continue;
                }

                let entry_at = |security_version| {
                    let writer = has_room.then_some(writer);
                    let former =
                        Decoded::FormerWriter { writer, topic_id: Some(topic.id), security_version, ends: &[] };
                    Entry { target: queue.id, ..former.entry() }
                };
                // The ID leaves the version out, so that a later loss of the same right replaces the entry.
                let id = digest(&entry_at(0).encode_to_vec());
                let is_recorded = match self.log.topology().get(id).map(|known| Decoded::of(known)) {
                    Some(Decoded::FormerWriter { security_version, .. }) => security_version >= before.version,
                    _ => false,
                };
                if !is_recorded {
                    changes.push((id, Some(entry_at(before.version))));
                }
            }
        }
        changes
    }

    /// Lists those that can have written a record to a topic of a queue, unless they could write to all queues.
    fn possible_writers(&self, queue: &Declared, topic: &TopicName, place: PartitionOffset) -> BTreeSet<Writer> {
        self.note_rules();
        // A version leaves this list only when the topology has its former writers.
        let versions = self.versions.lock().clone();
        let mut writers = BTreeSet::new();
        for security in &versions {
            writers.extend(self.writers(security).into_iter().filter(|writer| {
                writer.may_write(security, topic.as_str(), None)
                    && !writer.is_unrestricted(security, &queue.virtual_host)
            }));
        }
        let topic_id = self.cluster.metadata().topic_by_name(topic).map(|topic| topic.id);
        for former in self.log.topology().of(queue.id, Kind::FormerWriter) {
            if let Decoded::FormerWriter { writer, topic_id: written, ends, .. } = Decoded::of(former)
                && topic_id.is_none_or(|id| written == Some(id))
                && place.is_before(ends)
            {
                // A writer without a name may write nothing.
                writers.insert(writer.cloned().unwrap_or_default());
            }
        }
        writers
    }

    fn writers(&self, security: &Security) -> BTreeSet<Writer> {
        let config = &self.cluster.node().config;
        let accepts_jwts = config.jwt_issuer.is_some() || !config.jwt_issuers.is_empty();
        if security.mode == AccessMode::Login { Writer::all(security, accepts_jwts) } else { BTreeSet::new() }
    }

    fn topics_of(&self, queue: &Declared) -> [TopicName; 2] {
        [queue.native.clone(), names::dead_letters(&queue.native)].map(|name| self.cluster.topic_of(name))
    }
}

impl LetterOrigin {
    pub(super) fn of(record: &v1::Record, partition: u32, is_inherited: bool) -> Self {
        let source = header(record, DLQ_SOURCE).and_then(|text| {
            let (partition, offset) = str::from_utf8(text).ok()?.rsplit_once('/')?.1.split_once('@')?;
            Some(PartitionOffset { partition: partition.parse().ok()?, offset: offset.parse().ok()? })
        });
        Self {
            seal: header(record, SEAL).cloned().unwrap_or_default(),
            has_properties: header(record, PROPERTIES).is_some(),
            is_inherited,
            source: source.unwrap_or_default(),
            letter: PartitionOffset { partition: partition as usize, offset: record.offset },
        }
    }
}

impl PartitionOffset {
    /// Compares with the end of each partition. Ends that are not known yet may lie after any record.
    pub(super) fn is_before(self, ends: &[u64]) -> bool {
        ends.is_empty() || ends.get(self.partition).is_some_and(|end| self.offset < *end)
    }
}
