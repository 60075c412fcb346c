//! The topic and the native queue behind a stored queue.
//!
//! The entry of a queue is in `__amqp`, and its storage in the metadata. Either may lag behind the other, and other
//! protocols can delete the storage, so each use compares the two.

pub(super) mod backlog;
pub(super) mod native;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::SeekGroup;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::queue_manager::{Management, QueueManager};
use tidelog_broker::queues::SpareHistory;
use tidelog_broker::queues::calls::definition::{delete_queue, put_queue};
use tidelog_client::QueueListing;
use tidelog_link::{MemberPermits, ProxyMember};
use tidelog_proto::api::TopicSelector;
use tidelog_proto::api::v1::{self, queues_client};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_raft::metadata::Queue;
use tokio::time::{Instant, timeout};

use self::native::{NativeQueues, changes, kept, ready};
use super::cluster::{CALL_TIMEOUT, Cluster};
use super::live::LiveEntries;
use super::log::TopologyLog;
use crate::errors::{PATIENCE, Retries, unavailable};
use crate::topology::entry::{Declared, Entry, Kind, Storage, Totals};
use crate::topology::names;
use crate::wire::fault::{Result, fault};

/// Starts the client ID of each queue member that the listener runs.
const MEMBER_PREFIX: &str = "amqp: ";

/// The `retention_ms` with which a queue's topic is created. An operator who raises it wants the history kept.
const HISTORY_MS: u64 = 24 * 60 * 60 * 1000;

/// As in RabbitMQ, a message stays until a consumer settles it, and returns at once when it is requeued. The
/// queue has room for the largest prefetch.
pub(super) const QUEUE_CONFIGS: [(&str, &str); 4] =
    [("attempts_max", "none"), ("backoff_ms", "0"), ("lock_max_ms", "604800000"), ("unsettled_max", "100000")];

/// Keeps unsettled messages of a queue's own topic, whatever its retention.
pub(super) const HOLD: [(&str, &str); 2] = [("on_disk_low", "hold"), ("retention_hold_ms", "315360000000")];

/// The least time between two totals that are kept for rates.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Finds, creates, counts and deletes the storage of a queue.
pub(crate) struct QueueStorage {
    cluster: Arc<Cluster>,
    live: Arc<LiveEntries>,
    log: Arc<TopologyLog>,
    native: Arc<NativeQueues>,
}

#[derive(Debug)]
struct OwnTopics(Weak<QueueStorage>);

/// The messages and consumers of a queue.
pub(super) struct Counts {
    pub(super) ready: u64,
    /// The bytes of their bodies, if the queue is stored and limits them.
    pub(super) ready_bytes: u64,
    pub(super) delayed: u64,
    pub(super) consumers: u64,
}

/// How the entry of a stored queue relates to the metadata.
pub(super) enum Phase {
    Creating,
    /// This broker's metadata is older than the queue.
    Unknown,
    Ready(Arc<Queue>),
    Deleting,
    /// The native queue was deleted through another protocol.
    Stale,
}

pub(crate) struct Statistics {
    pub(crate) ready: u64,
    pub(crate) unacknowledged: u64,
    pub(crate) consumers: u64,
    pub(crate) totals: Totals,
    /// The totals of an earlier call at this broker, if there was one.
    pub(crate) earlier: Option<Totals>,
}

impl QueueStorage {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        live: &Arc<LiveEntries>,
        log: &Arc<TopologyLog>,
        native: &Arc<NativeQueues>,
    ) -> Self {
        Self { cluster: Arc::clone(cluster), live: Arc::clone(live), log: Arc::clone(log), native: Arc::clone(native) }
    }

    /// Compares the entry of a stored queue with the metadata.
    pub(super) fn phase(&self, queue: &Declared) -> Phase {
        let state = self.cluster.metadata();
        let topology = self.log.topology();
        match topology.queue_number(queue.id) {
            _ if topology.mark(queue.id, Kind::Deleting).is_some() => Phase::Deleting,
            None if topology.get(queue.id).is_none() => Phase::Stale,
            None => Phase::Creating,
            Some(number) if number > state.last_queue().get() => Phase::Unknown,
            Some(number) => {
                let native = state.queue(&names::group(&queue.native)).filter(|it| it.number.get() == number);
                native.cloned().map_or(Phase::Stale, Phase::Ready)
            }
        }
    }

    /// Returns the native queue of an entry, also during its deletion.
    pub(super) fn native_of(&self, queue: &Declared) -> Option<Arc<Queue>> {
        let number = self.log.topology().queue_number(queue.id)?;
        self.cluster.native_queue(&queue.native).filter(|native| native.number.get() == number)
    }

    /// Returns the native queue that holds the letters for a queue's dead-letter exchange.
    pub(super) fn letters_of(&self, queue: &Declared) -> Option<Arc<Queue>> {
        self.log.topology().has_letter_topic(queue).then_some(())?;
        let letters = self.cluster.native_queue(&names::dead_letters(&queue.native))?;
        let is_own = match self.native_of(queue) {
            Some(native) => native.dead_letter_topic == Some(letters.topic_id),
            None => {
                self.cluster.native_queue(&queue.native).is_none() && self.own_topics(queue).contains(&letters.topic_id)
            }
        };
        is_own.then_some(letters)
    }

    /// Checks whether a stored queue has a route for dead letters, or has had one.
    pub(super) fn forwards_letters(&self, queue: &Declared) -> bool {
        queue.options().next_exchange.is_some() || self.log.topology().mark(queue.id, Kind::Route).is_some()
    }

    pub(super) fn own_topics(&self, queue: &Declared) -> Vec<TopicId> {
        self.log.topology().own_topics(queue)
    }

    /// Returns a native queue that no virtual host has.
    pub(crate) fn adoptable(&self, native: &TopicName) -> Option<Arc<Queue>> {
        self.cluster.native_queue(native).filter(|_| self.log.holder(Kind::Queue, native.as_str()).is_none())
    }

    /// Gives a queue without an entry the spare name that it had before a mirror or a restore, or else its usual one.
    pub(crate) fn with_copied_name(&self, wanted: &Entry) -> Entry {
        let state = self.cluster.metadata();
        let exists = |name: GroupId| state.queue(&name).or_else(|| state.mirrors().resting_queue(&name)).is_some();
        let is_copied = |name: &str| {
            !wanted.exclusive && GroupId::new(name).is_ok_and(exists) && self.log.holder(Kind::Queue, name).is_none()
        };
        let spare = names::copied_spare(&wanted.virtual_host, &wanted.name, is_copied);
        Entry { native_name: spare.unwrap_or_default(), ..wanted.clone() }
    }

    /// Checks whether a name stands for a queue whose topic no declaration has created.
    pub(crate) fn is_foreign(&self, virtual_host: &str, name: &str) -> bool {
        let known = self.log.topology().named(Kind::Queue, virtual_host, name).cloned();
        match known {
            Some(queue) => !queue.exclusive && !queue.creates_topic,
            None => self.adoptable(&names::topic(virtual_host, name)).is_some(),
        }
    }

    /// Returns the topic whose rules apply to the queue that a key names, which need not exist.
    pub(crate) fn topic_of_key(&self, virtual_host: &str, key: &str) -> TopicName {
        let native = self.log.topology().named(Kind::Queue, virtual_host, key).map(|queue| queue.native.clone());
        native.unwrap_or_else(|| names::topic(virtual_host, key))
    }

    /// Checks cheaply that a queue is prepared, and that no other protocol has deleted it since.
    pub(super) fn is_open(&self, queue: &Declared) -> bool {
        let Some(Storage { seen_in, .. }) = queue.storage.get() else { return queue.exclusive };
        let version = self.cluster.borrow_metadata().metadata_version().get();
        if seen_in.load(Ordering::Relaxed) < version && matches!(self.phase(queue), Phase::Ready(_)) {
            seen_in.fetch_max(version, Ordering::Relaxed);
        }
        seen_in.load(Ordering::Relaxed) >= version && !queue.has_ended()
    }

    /// Checks whether a stored queue has ended or has lost its topic, even if another has its name by now.
    pub(crate) fn is_deleted(&self, queue: &Declared) -> bool {
        queue.has_ended() || self.has_lost_topic(queue)
    }

    /// Checks whether the topic that this broker has opened for a queue is deleted.
    pub(super) fn has_lost_topic(&self, queue: &Declared) -> bool {
        queue.storage.get().is_some_and(|it| self.cluster.borrow_metadata().topic(it.topic_id).is_none())
    }

    /// Creates the topics and the native queue, or applies the arguments to an existing one. Returns its number, and
    /// the IDs of its own topics.
    pub(super) async fn create_storage(&self, access: &Access, queue: &Declared) -> Result<(u32, Vec<[u8; 16]>)> {
        let existing = self.cluster.native_queue(&queue.native);
        let letters = names::dead_letters(&queue.native);
        let lacks_letters = existing.as_ref().is_none_or(|it| it.dead_letter_topic.is_none());
        let wants_letters = queue.own_options.next_exchange.is_some() && lacks_letters;
        let in_host = &access.in_virtual_host(&queue.virtual_host);
        if queue.creates_topic {
            self.native.create_topics(in_host, &[&queue.native, &letters][..1 + usize::from(wants_letters)]).await?;
        }
        let own = self.new_topics(queue);
        let access = if own.len() > usize::from(queue.own_options.next_exchange.is_some()) { in_host } else { access };

        let mut configs = Vec::new();
        if existing.is_none() {
            configs = changes(
                &[&QUEUE_CONFIGS[..], if self.cluster.allows_hold(&queue.native) { &HOLD } else { &[] }].concat(),
            );
        }
        for (key, value) in queue.own_options.configs() {
            configs.retain(|change| change.key != key);
            configs.extend(changes(&[(key, &value)]));
        }

        let mut requests = vec![v1::PutQueueRequest {
            name: queue.native.to_string(),
            topic: existing.is_none().then(|| (&TopicSelector::Name(queue.native.clone())).into()),
            start: (!own.is_empty()).then_some(v1::QueueStart::Earliest.into()),
            dead_letter_topic: (!wants_letters).then(String::new),
            attach_dead_letter_topic: wants_letters,
            // Some letters need the rights of the owner, which must be the user that names the exchange.
            owner: queue.own_options.next_exchange.as_ref().and(access.identity().user()).map(ToString::to_string),
            configs,
            ..Default::default()
        }];
        if queue.own_options.next_exchange.is_some()
            && self.cluster.allows_hold(&letters)
            && (wants_letters || own.len() == 2)
        {
            requests.push(v1::PutQueueRequest {
                name: letters.to_string(),
                configs: changes(&HOLD),
                ..Default::default()
            });
        }

        // The queue of the dead letters belongs to the first, and needs no rule of its own.
        for (request, access) in requests.into_iter().zip([access, self.cluster.own_access()]) {
            put_queue(self.cluster.node(), access, request).await?;
        }
        let native = self.cluster.native_queue(&queue.native).ok_or_else(|| fault!(NotFound, "no {queue}"))?;
        Ok((native.number.get(), own.into_iter().map(TopicId::get).collect()))
    }

    /// Deletes the topics that a failed declaration has created.
    pub(super) async fn delete_new_topics(&self, queue: &Declared) -> Result<()> {
        self.native.delete_topics(self.new_topics(queue)).await.map(drop)
    }

    /// Deletes the native queue, and those of its own topics that no other queue reads. Returns whether it was this call
    /// that deleted the queue.
    pub(super) async fn delete_storage(&self, queue: &Declared) -> Result<bool> {
        self.log.catch_up().await?;
        let mut topics = self.own_topics(queue);
        let letters = names::dead_letters(&queue.native);
        for other in self.cluster.metadata().queues() {
            if ![queue.native.as_str(), letters.as_str()].contains(&other.name.as_str()) {
                topics.retain(|id| *id != other.topic_id && Some(*id) != other.dead_letter_topic);
            }
        }

        // A topic takes its queues with it, and unlike them it is named by an ID that no successor has.
        let mut has_deleted = self.native.delete_topics(topics).await?;

        let retries = Retries::new();
        while self.native_of(queue).is_some() {
            if let Err(error) =
                timeout(PATIENCE, delete_queue(self.cluster.node(), self.cluster.own_access(), queue.native.as_str()))
                    .await?
            {
                retries.after(unavailable(error.message)).await?;
            } else {
                has_deleted = true;
            }
        }
        Ok(has_deleted)
    }

    /// Joins a native queue, whose topic the client knows.
    pub(crate) fn join(
        &self,
        permits: &MemberPermits,
        queue: &TopicName,
        topic: &TopicName,
        purpose: &str,
        priority: i32,
    ) -> Result<ProxyMember> {
        let name = queue.to_string();
        let topic = topic.to_string();
        let listing = QueueListing { name, topic, dead_letter_topic: None, configs: Default::default() };
        let client_id = format!("{MEMBER_PREFIX}{}", purpose.replace(char::is_control, " "));
        self.cluster.client().join(permits, listing, client_id, priority).map_err(unavailable)
    }

    /// Returns the numbers of ready messages and of consumers.
    pub(crate) async fn counts(&self, queue: &Declared) -> Result<(u64, u64)> {
        self.all_counts(queue).await.map(|counts| (counts.ready, counts.consumers))
    }

    pub(super) async fn all_counts(&self, queue: &Declared) -> Result<Counts> {
        if let Some(exclusive) = self.live.exclusive(queue.id) {
            let delayed = exclusive.delayed();
            let (ready, consumers) = exclusive.counts();
            return Ok(Counts { ready, ready_bytes: 0, delayed, consumers });
        }
        let native = self.ready(queue)?;
        let described = self.native.describe_measured(&native).await?;
        Ok(self.counts_of(queue, &native, &described))
    }

    pub(crate) async fn statistics(&self, queue: &Declared) -> Result<Statistics> {
        let native = self.ready(queue).or_else(|fault| self.adoptable(&queue.native).ok_or(fault))?;
        let described = timeout(CALL_TIMEOUT, self.native.describe(&native)).await??;
        let counts = self.counts_of(queue, &native, &described);
        let sum = |count: fn(&v1::QueuePartition) -> u64| described.partitions.iter().map(count).sum::<u64>();
        let unacknowledged = sum(|it| it.acquired);
        let totals = Totals {
            at: Instant::now(),
            published: sum(|it| it.end_offset),
            delivered: sum(|it| it.accepted) + unacknowledged,
        };

        let mut samples = queue.samples.lock();
        let is_first = samples.is_empty();
        if samples.last().is_none_or(|last| last.at.elapsed() >= SAMPLE_INTERVAL) {
            *samples = samples.last().copied().into_iter().chain([totals]).collect();
        }
        let earlier = samples.first().copied().filter(|_| !is_first);
        Ok(Statistics { ready: counts.ready, unacknowledged, consumers: counts.consumers, totals, earlier })
    }

    /// Discards the ready messages, and returns their number.
    pub(crate) async fn purge(&self, permit: &Permit<SeekGroup>, queue: &Declared) -> Result<u64> {
        let Some(storage) = queue.storage.get() else {
            return Ok(self.live.exclusive(queue.id).map_or(0, |it| it.purge()));
        };
        let native = self.ready(queue)?;
        let described = self.native.describe(&native).await?;

        let mut purged = 0;
        for partition in described.partitions.into_iter().filter(|it| ready(it) > 0) {
            let mut next = Some(partition.first_unsettled_offset);
            let mut retries = Retries::new();
            // A seek takes one step. But it also discards records that are not ready, and repeats those that a member
            // has settled meanwhile.
            if described.members.is_empty() && partition.acquired + partition.dead + partition.delayed == 0 {
                // Records behind an open transaction count as ready, and stay.
                let count =
                    ready(&partition).min(partition.end_offset.saturating_sub(partition.first_unsettled_offset));
                let count = count.min(length_max(queue, &native));
                let request = v1::SeekQueueRequest {
                    queue: queue.native.to_string(),
                    partition: partition.partition,
                    offset: partition.end_offset,
                };
                let sought = self
                    .cluster
                    .call(permit, storage.topic_id, partition.partition, queues_client::SEEK_QUEUE, request)
                    .await;
                if sought.is_ok() {
                    next = None;
                    purged += count;
                }
            }
            while let Some(from) = next {
                match self.native.purge_page(permit, queue.native.to_string(), storage.topic_id, &partition, from).await
                {
                    Ok((count, rest)) => {
                        next = rest;
                        purged += count;
                        retries = Retries::new();
                    }
                    Err(fault) => retries.after(fault).await?,
                }
            }
        }
        Ok(purged)
    }

    /// Lets retention find the topics that were created for queues.
    pub(super) fn offer_history(self: &Arc<Self>) {
        self.cluster.protocol().queues.spare_history.get_or_init(|| Box::new(OwnTopics(Arc::downgrade(self))));
    }

    /// Returns the topics that a declaration has created so far. Another client may have taken a name first, which the
    /// configs show.
    fn new_topics(&self, queue: &Declared) -> Vec<TopicId> {
        let letters = queue.own_options.next_exchange.as_ref().map(|_| names::dead_letters(&queue.native));
        let own = |name: &TopicName| {
            (queue.creates_topic && self.cluster.allows_hold(name))
                .then_some(self.cluster.metadata().topic_by_name(name)?.id)
        };
        [&queue.native].into_iter().chain(&letters).map_while(own).collect()
    }

    fn counts_of(&self, queue: &Declared, native: &Queue, described: &v1::DescribeQueueResponse) -> Counts {
        let length_max = length_max(queue, native);
        let messages = described.partitions.iter().map(|partition| kept(partition).min(length_max)).sum();
        let ready_bytes = described.partitions.iter().filter_map(|it| it.length).map(|length| length.bytes).sum();
        let native = described.members.iter().filter(|member| !member.client_id.starts_with(MEMBER_PREFIX));
        let consumers = (native.count() + self.log.topology().of(queue.id, Kind::Consumer).count()) as u64;
        Counts {
            ready: messages,
            ready_bytes,
            delayed: described.partitions.iter().map(|it| it.delayed).sum(),
            consumers,
        }
    }

    fn ready(&self, queue: &Declared) -> Result<Arc<Queue>> {
        if let Phase::Ready(native) = self.phase(queue) { Ok(native) } else { Err(fault!(NotFound, "no {queue}")) }
    }
}

impl SpareHistory for OwnTopics {
    fn list(&self) -> Vec<TopicId> {
        let Some(storage) = self.0.upgrade() else { return Vec::new() };
        let queues: Vec<_> =
            storage.log.topology().all(Kind::Queue).filter(|queue| !queue.exclusive).cloned().collect();
        let metadata = storage.cluster.metadata();
        let retention_ms = |id| storage.cluster.settings(&metadata.topic(id)?.name)?.retention_ms;
        let own = queues.iter().flat_map(|queue| storage.own_topics(queue));
        own.filter(|id| retention_ms(*id).is_some_and(|ms| ms <= HISTORY_MS)).collect()
    }
}

impl QueueManager for QueueStorage {
    fn is_self_contained(&self, native: &Queue) -> bool {
        let own = self.log.holder(Kind::Queue, native.name.as_str()).map_or_default(|queue| self.own_topics(&queue));
        own.contains(&native.topic_id) && native.dead_letter_topic.is_none_or(|topic_id| own.contains(&topic_id))
    }

    fn management(&self, native: &Queue) -> Option<Management> {
        let name = native.name.as_str();
        let source = name.strip_suffix(DLQ_SUFFIX);
        let queue = self.log.holder(Kind::Queue, name).or_else(|| self.log.holder(Kind::Queue, source?))?;
        // Only the end of a declaration records which topics it has created.
        let is_being_created = queue.creates_topic && self.log.topology().mark(queue.id, Kind::Created).is_none();
        let owns_topic = is_being_created || self.own_topics(&queue).contains(&native.topic_id);
        let follows_policies = queue.native.as_str() == name && queue.is_entrusted();
        (owns_topic || follows_policies).then_some(Management { protocol: "amqp", owns_topic })
    }
}

/// Returns the most that a partition counts as ready. The leader drops the excess a moment after it is stored.
fn length_max(queue: &Declared, native: &Queue) -> u64 {
    let config = native.configs.iter().find(|(key, _)| *key == "length_max" && queue.options().length_max.is_some());
    config.and_then(|(_, value)| value.parse().ok()).unwrap_or(u64::MAX)
}
