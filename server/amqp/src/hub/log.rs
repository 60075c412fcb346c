//! Follows and writes `__amqp`.
//!
//! A change is answered after every broker that is up has applied it, or has had [`ANNOUNCE_TIMEOUT`] to do so. Before
//! a broker routes by bindings, routes a message that it will confirm, or reports that something is missing, it checks
//! that it has caught up within half of that time. So a broker that was paused or cut off never confirms a message that
//! has missed a queue.

pub(super) mod agenda;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{RwLock, RwLockReadGuard};
use prost::Message as _;
use tidelog_broker::cluster::create_topics::create_internal;
use tidelog_broker::replicas::Node;
use tidelog_client::{AppendError, ConsumedRecord, Offset, RecordRef};
use tidelog_link::OwnProducer;
use tidelog_proto::api::peer;
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_proto::security::AMQP_TOPIC;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use self::agenda::Agenda;
use super::cluster::{CALL_TIMEOUT, Cluster, PRODUCER};
use super::live::LiveEntries;
use crate::errors::{PATIENCE, Retries, unavailable};
use crate::session::rights::on_topic;
use crate::topology::Topology;
use crate::topology::entry::{Change, Declared, Entry, Kind, id_of_key, key_of, new_id};
use crate::wire::fault::{Result, fault};

const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a broker looks whether its reader has passed a compacted end of the log, or can start again.
const PAUSE: Duration = Duration::from_secs(1);

/// The tries of a conditional change.
const CONFLICTS_MAX: usize = 8;

pub(super) const CONFIGS: [(&str, &str); 5] = [
    ("batch_bytes_max", "1048576"),
    ("cleanup_policy", "compact"),
    ("delete_retention_ms", "86400000"),
    ("flush_mode", "commit"),
    ("segment_bytes", "16777216"),
];

/// Owns the topology of this broker. Only records of `__amqp` change it, so all brokers reach the same state.
pub(crate) struct TopologyLog {
    cluster: Arc<Cluster>,
    live: Arc<LiveEntries>,
    /// Only [`Self::follow`] writes it.
    topology: RwLock<Topology>,
    /// A producer of its own, so that declarations do not wait behind messages.
    producer: OwnProducer,
    /// Another for conditional changes, whose refusals must not affect the others.
    conditional: OwnProducer,
    /// The offset after the last applied record.
    applied: watch::Sender<u64>,
    /// When the last successful catching up began. Locked during the next, so that concurrent misses share it.
    caught_up: Mutex<Option<Instant>>,
    /// The metadata version that this broker has waited for in vain. After `cluster recover`, it may never come.
    missing_version: AtomicU64,
    /// Set once the broker has caught up for the first time.
    ready: OnceLock<()>,
    /// Wakes the deletion of queues when one has ended.
    ended: Notify,
}

impl TopologyLog {
    pub(super) async fn new(cluster: &Arc<Cluster>, live: &Arc<LiveEntries>) -> Result<Self> {
        // With these settings, a change does not take effect long after its method has failed.
        let new_producer = async || cluster.client().producer(PRODUCER).await.map_err(unavailable);
        Ok(Self {
            cluster: Arc::clone(cluster),
            live: Arc::clone(live),
            topology: RwLock::default(),
            producer: new_producer().await?,
            conditional: new_producer().await?,
            applied: watch::Sender::new(0),
            caught_up: Mutex::default(),
            missing_version: AtomicU64::new(0),
            ready: OnceLock::new(),
            ended: Notify::new(),
        })
    }

    /// Returns the topology as far as this broker has read it. No record is applied until the result is dropped, so a
    /// caller must not ask for it again meanwhile.
    pub(crate) fn topology(&self) -> RwLockReadGuard<'_, Topology> {
        self.topology.read()
    }

    /// Returns the exchange or the queue with the name of `wanted`, as far as this broker has read.
    pub(crate) fn known(&self, wanted: &Entry) -> Option<Arc<Declared>> {
        self.topology.read().named(wanted.kind(), &wanted.virtual_host, &wanted.name).cloned()
    }

    /// Returns the first exchange or queue with a native name, in any virtual host, even if it has ended.
    pub(super) fn holder(&self, kind: Kind, native: &str) -> Option<Arc<Declared>> {
        self.topology.read().holder(kind, native).cloned()
    }

    pub(crate) fn entries_in(&self, virtual_host: &str, kind: Kind) -> Vec<Arc<Declared>> {
        self.topology.read().all(kind).filter(|entry| entry.is_in(virtual_host)).cloned().collect()
    }

    /// Lists the entries of a kind that belong to no connection.
    pub(super) fn non_exclusive(&self, kind: Kind) -> Vec<Arc<Declared>> {
        self.topology.read().all(kind).filter(|entry| !entry.exclusive).cloned().collect()
    }

    /// Returns the entries that a background task must look at now.
    pub(super) fn next_round(&self, agenda: &mut Agenda) -> Vec<Arc<Declared>> {
        let metadata = self.cluster.metadata();
        agenda.round(&self.topology.read(), metadata)
    }

    /// Waits until a queue gets the mark `Deleting`. Wakes only one caller.
    pub(super) async fn queue_ended(&self) {
        self.ended.notified().await;
    }

    /// Checks whether this broker leads `__amqp`.
    pub(super) fn leads_topology(&self) -> bool {
        self.log_topic().and_then(|topic_id| self.cluster.leader(topic_id, 0)) == Ok(self.cluster.me())
    }

    /// Creates the topic if it is missing, and waits until this broker has read it once.
    pub(crate) async fn prepare(&self) -> Result<()> {
        let retries = Retries::new();
        while let Err(missing) = self.log_topic() {
            let created = timeout(PATIENCE, create_internal(self.cluster.node(), name(), &CONFIGS)).await?;
            retries.after(created.err().map_or(missing, Into::into)).await?;
        }
        if self.has_read_topology() { Ok(()) } else { self.catch_up().await }
    }

    /// Waits until this broker knows every change that was answered before the call, and the metadata of its writer.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        let called = Instant::now();
        let retries = Retries::new();
        let mut caught_up = timeout(PATIENCE, self.caught_up.lock()).await?;
        while caught_up.is_none_or(|at| at + ANNOUNCE_TIMEOUT / 2 < called) {
            let began = Instant::now();
            match self.read_to_end().await {
                Ok(()) => *caught_up = Some(began),
                Err(fault) => retries.after(fault).await?,
            }
        }
        drop(caught_up);

        self.ready.get_or_init(|| ());
        let version = self.topology.read().metadata_version;
        let mut state = self.cluster.node().metadata.state();
        if version != self.missing_version.load(Ordering::Relaxed)
            && timeout(CALL_TIMEOUT, state.wait_for(|state| state.metadata_version().get() >= version)).await.is_err()
        {
            self.missing_version.store(version, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Checks whether this broker has caught up since its start.
    pub(super) fn has_read_topology(&self) -> bool {
        self.ready.get().is_some()
    }

    /// Checks whether [`Self::catch_up`] has succeeded so recently that no answered change can be missing.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.caught_up.try_lock().is_ok_and(|at| at.is_some_and(|at| at.elapsed() < ANNOUNCE_TIMEOUT / 2))
    }

    /// Waits until this broker has applied all records before `end`.
    pub(crate) async fn read_to(&self, end: u64) -> Result<()> {
        let mut applied = self.applied.subscribe();
        Ok(timeout(PATIENCE, applied.wait_for(|applied| *applied >= end)).await.map(drop)?)
    }

    /// Stores changes in their order, and waits until the brokers have applied them.
    pub(super) async fn write(&self, changes: Vec<Change>) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        self.cluster.client().learn_topic(&name(), self.log_topic()?, 0).await?;
        let permit = on_topic(self.cluster.own_access(), &name())?;
        let mut deliveries = Vec::new();
        for change in changes {
            let (key, value) = self.encode(change);
            let record = record(&key, value.as_deref(), self.cluster.now_ms());
            let sent = self.producer.send(&permit, &record);
            deliveries.push(sent.ok_or_else(|| unavailable("too many changes wait"))?.map_err(unavailable)?);
        }

        let mut last = None;
        for delivery in deliveries {
            last = delivery.await.map_err(unavailable)?.offset;
        }
        self.announce(if let Some(last) = last { last.get() + 1 } else { self.log_end().await? }).await
    }

    /// Stores a change only if `holds` is true of the topology right before it. Returns whether it has. Gives up if
    /// other changes keep coming between, so that a later sweep decides.
    pub(super) async fn write_if(&self, holds: &(dyn Fn(&Topology) -> bool + Sync), change: Change) -> Result<bool> {
        let (key, value) = self.encode(change);
        let permit = on_topic(self.cluster.own_access(), &name())?;
        for _ in 0..CONFLICTS_MAX {
            let expected = Offset::new(*self.applied.borrow());
            if !holds(&self.topology.read()) {
                break;
            }
            let record = record(&key, value.as_deref(), self.cluster.now_ms());
            match self.conditional.append_at(&permit, expected, &[record]).await {
                Ok(end) => return self.announce(end.get()).await.map(|()| true),
                Err(AppendError::Mismatch { end, .. }) => self.read_to(end.get()).await?,
                Err(error) => return Err(unavailable(error)),
            }
        }
        Ok(false)
    }

    /// Stores policies in one batch, which each broker applies in one step.
    pub(super) async fn write_together(&self, mut changes: Vec<Change>) -> Result<()> {
        if changes.len() < 2 {
            return self.write(changes).await;
        }
        for entry in changes.iter_mut().rev().skip(1).filter_map(|(_, entry)| entry.as_mut()) {
            entry.is_continued = true;
        }
        let encoded: Vec<_> = changes.into_iter().map(|change| self.encode(change)).collect();
        let records: Vec<_> =
            encoded.iter().map(|(key, value)| record(key, value.as_deref(), self.cluster.now_ms())).collect();
        let permit = on_topic(self.cluster.own_access(), &name())?;

        let mut expected = Offset::new(*self.applied.borrow());
        let began = Instant::now();
        loop {
            // The producer never splits a conditional append.
            match self.conditional.append_at(&permit, expected, &records).await {
                Ok(end) => return self.announce(end.get()).await,
                Err(AppendError::Mismatch { end, .. }) if began.elapsed() < PATIENCE => expected = end,
                Err(error) => return Err(unavailable(error)),
            }
        }
    }

    /// Applies the records of the topic.
    pub(super) async fn follow(self: Arc<Self>) {
        created(self.cluster.node()).await;
        loop {
            let Err(fault) = self.read_on().await;
            tracing::warn!(error = fault.text, "failed to read the AMQP topology, will retry");
            sleep(PAUSE).await;
        }
    }

    fn encode(&self, (id, entry): Change) -> (String, Option<Vec<u8>>) {
        let broker_id = self.cluster.me().get();
        let metadata_version = self.cluster.borrow_metadata().metadata_version().get();
        (
            key_of(id),
            entry.map(|it| Entry { broker_id, time_ms: self.cluster.now_ms(), metadata_version, ..it }.encode_to_vec()),
        )
    }

    /// Waits until the brokers that are up have applied a change, so that its client finds it on any of them.
    async fn announce(&self, topology_end: u64) -> Result<()> {
        let state = self.cluster.metadata();
        let broker_id = self.cluster.me().get();
        let request = peer::RelayRequest { broker_id, request_id: new_id(), topology_end, messages: Vec::new() };

        let others =
            state.brokers().map(|(id, _)| id).filter(|id| *id != self.cluster.me() && self.cluster.node().is_up(*id));
        let calls: Vec<_> = others.map(|id| self.cluster.call_relay(id, &request, ANNOUNCE_TIMEOUT)).collect();
        // A broker that does not answer catches up before its next message.
        join_all(calls).await;
        self.read_to(topology_end).await
    }

    fn log_topic(&self) -> Result<TopicId> {
        let id = self.cluster.metadata().topic_by_name(&name()).map(|topic| topic.id);
        id.ok_or_else(|| fault!(Unavailable, "the topic {AMQP_TOPIC} does not exist yet"))
    }

    async fn read_on(&self) -> Result<std::convert::Infallible> {
        let permit = on_topic(self.cluster.own_access(), &name())?;
        let from = *self.applied.borrow();
        let mut reader = self.cluster.client().follow(&permit, from).await.map_err(unavailable)?;
        let mut batch = Vec::new();
        loop {
            let next = if let Ok(record) = timeout(PAUSE, reader.next()).await {
                let record = record.ok_or_else(|| unavailable("the reader has ended"))?.map_err(unavailable)?;
                let next = record.offset.next();
                let entry = record.value.as_deref().and_then(|value| Entry::decode(value).ok());
                batch.push(record);
                // If compaction has removed the end of a batch, a later record ends it.
                if !entry.is_some_and(|entry| entry.is_continued) {
                    self.apply(&std::mem::take(&mut batch));
                }
                Some(next)
            } else {
                // The reader has passed the compacted end of a batch, and no record follows.
                let position = reader.position(AMQP_TOPIC, 0).map_err(unavailable)?;
                if let Some(last) = batch.last()
                    && position > Some(last.offset.next())
                {
                    self.apply(&std::mem::take(&mut batch));
                }
                position
            };
            if let Some(next) = next.filter(|_| batch.is_empty()) {
                self.applied.send_replace(next.get());
            }
        }
    }

    /// Applies a batch under one lock, so that no message is routed by half of it.
    fn apply(&self, records: &[ConsumedRecord]) {
        let mut topology = self.topology.write();
        let ended = topology.count(Kind::Deleting);
        let policies_version = topology.policies_version;
        let mut touched = Vec::new();
        for record in records {
            touched.extend(topology.apply(record.offset.get(), record.key.as_deref(), record.value.as_deref()));
            let entry = record.key.as_deref().and_then(id_of_key).and_then(|id| topology.get(id));
            if let Some(mark) = entry.filter(|it| it.kind() == Kind::Closing && !it.virtual_host.is_empty()) {
                self.live.close_in_host(mark);
            }
        }
        topology.follow_policies();

        if topology.count(Kind::Deleting) > ended {
            self.ended.notify_one();
        }
        if topology.policies_version != policies_version {
            self.live.follow_policies(&topology);
        }
        drop(topology);

        for id in touched {
            self.live.notify(id);
        }
    }

    async fn read_to_end(&self) -> Result<()> {
        self.read_to(self.log_end().await?).await
    }

    async fn log_end(&self) -> Result<u64> {
        self.cluster.end_offset(self.log_topic()?, 0).await
    }
}

/// Waits until the topic exists.
pub(crate) async fn created(node: &Node) {
    drop(node.metadata.state().wait_for(|state| state.topic_by_name(&name()).is_some()).await);
}

fn record<'a>(key: &'a str, value: Option<&'a [u8]>, timestamp_ms: i64) -> RecordRef<'a> {
    let record = RecordRef::new().key(key).timestamp(timestamp_ms);
    value.map_or(record, |value| record.value(value))
}

pub(crate) fn name() -> TopicName {
    TopicName::new(AMQP_TOPIC).expect("the name is valid")
}
