//! Follows and writes `__presence`, which holds the visitors of each room and the revocations of tickets.
//!
//! Each broker compares its open streams with its entries in the topic, and writes the difference. The same step
//! repairs a failed write, removes the entries from before a restart, and restores those that the topic's leader has
//! removed while the broker seemed offline.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_broker::access::Access;
use tidelog_broker::access::permission::{NamedTopic, Permission};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::cluster::create_topics::create_internal;
use tidelog_broker::connections::Attempts;
use tidelog_broker::replicas::Node;
use tidelog_client::TopicName;
use tidelog_proto::record_json::JsonRecord;
use tidelog_proto::security::PRESENCE_TOPIC;
use tidelog_raft::metadata::{ConfigValue, TopicConfigKey};
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::feed::Subscriber;
use super::rooms::{LINGER, Rooms, entry};
use crate::cluster::write::Writer;
use crate::cluster::{Cluster, PATIENCE};
use crate::cursor::Start;
use crate::failure::{Failure, Result, ensure, unavailable};
use crate::rights::on_topic;
use crate::rights::revocations::Revocations;

const INTERVAL: Duration = Duration::from_secs(1);

/// A broker that is offline for this long loses its entries. Its clients have moved by then.
const OFFLINE: Duration = Duration::from_secs(10);

/// How long a new ticket waits for the latest revocations.
const ISSUE_DELAY_MAX: Duration = Duration::from_secs(2);

const KEY_BYTES_MAX: usize = 256;
const WRITTEN_TOGETHER_MAX: usize = 10_000;

const CONFIGS: [(TopicConfigKey, ConfigValue); 4] = [
    (TopicConfigKey::BatchBytesMax, ConfigValue::Number(1024 * 1024)),
    (TopicConfigKey::CleanupPolicy, ConfigValue::Word("compact")),
    (TopicConfigKey::DeleteRetentionMs, ConfigValue::Number(24 * 60 * 60 * 1000)),
    (TopicConfigKey::SegmentBytes, ConfigValue::Number(16 * 1024 * 1024)),
];

pub(crate) struct Presence {
    cluster: Arc<Cluster>,
    rooms: Mutex<Rooms>,
    revocations: Arc<Revocations>,
    /// The offset after the last applied record.
    applied: watch::Sender<u64>,
    /// Set once the broker has read the topic to its end.
    ready: OnceLock<()>,
    entered: Notify,
    failures: Attempts,
}

/// Keeps a stream in its rooms.
pub(super) struct Visit {
    presence: Arc<Presence>,
    topic: TopicName,
    subscriber: Arc<Subscriber>,
    entries: Vec<String>,
}

impl Presence {
    pub(super) fn start(cluster: &Arc<Cluster>, revocations: Arc<Revocations>) -> Arc<Self> {
        let presence = Arc::new(Self {
            cluster: Arc::clone(cluster),
            rooms: Mutex::default(),
            revocations,
            applied: watch::Sender::new(0),
            ready: OnceLock::new(),
            entered: Notify::new(),
            failures: Attempts::default(),
        });
        spawn(TaskKind::Background(&cluster.protocol.scope), "follow presence", Arc::clone(&presence).follow());
        spawn(TaskKind::Background(&cluster.protocol.scope), "reconcile presence", Arc::clone(&presence).reconcile());
        presence
    }

    /// Enters the rooms that a subscriber names. Without a subject, the subscriber only watches them.
    pub(super) async fn visit(
        self: &Arc<Self>,
        topic: TopicName,
        subject: Option<&str>,
        subscriber: &Arc<Subscriber>,
    ) -> Result<Visit> {
        let keys = &subscriber.selection.keys;
        let node = self.cluster.node();
        let mut entries = Vec::new();
        ensure!(!keys.is_empty(), "presence needs the key of a room");
        ensure!(
            keys.iter().all(|key| key.len() <= KEY_BYTES_MAX),
            "with presence, a key has at most {KEY_BYTES_MAX} bytes"
        );
        self.open().await?;

        if let Some(subject) = subject {
            entries.extend(keys.iter().map(|key| entry(node.config.node_id.get(), topic.as_str(), key, subject)));
            self.rooms.lock().enter(subject, &entries)?;
            self.entered.notify_one();
        }
        Ok(Visit { presence: Arc::clone(self), topic, subscriber: Arc::clone(subscriber), entries })
    }

    /// Revokes the tickets that an issuer has made for a subject. Returns once this broker refuses them.
    pub(crate) async fn revoke(&self, issuer: &str, subject: &str) -> Result<()> {
        self.open().await?;
        let key = self.revocations.new_key(issuer, subject, self.cluster.node().clock().now_ms())?;
        self.write(&[(key, true)]).await
    }

    /// Waits until the broker knows the revocations from before its start.
    pub(crate) async fn load_revocations(&self) -> Result<()> {
        if self.ready.get().is_some() || !self.exists() {
            return Ok(());
        }
        Box::pin(self.catch_up()).await.map_err(|failure| failure.at(&"this broker cannot read the revoked tickets"))
    }

    /// Returns the offset from which revocations apply to a new ticket.
    pub(crate) async fn revocations_end(&self) -> u64 {
        let topic = self.cluster.metadata.borrow().topic_by_name(&name()).cloned();
        if topic.is_some_and(|topic| self.cluster.leader(&topic, 0).is_ok()) {
            // If this fails, earlier revocations may also apply to the new ticket, which is safe.
            drop(timeout(ISSUE_DELAY_MAX, self.catch_up()).await);
        }
        *self.applied.borrow()
    }

    fn exists(&self) -> bool {
        self.cluster.metadata.borrow().topic_by_name(&name()).is_some()
    }

    /// Creates the topic if it is missing, and waits until the broker has read it once.
    async fn open(&self) -> Result<()> {
        if self.ready.get().is_some() {
            return Ok(());
        }
        if !self.exists() {
            timeout(PATIENCE, create_internal(self.cluster.node(), name(), &CONFIGS)).await??;
            timeout(PATIENCE, created(self.cluster.node())).await?;
        }
        self.catch_up().await
    }

    fn permit<P: Permission<Target = NamedTopic>>(&self) -> Result<Permit<P>> {
        on_topic(&Access::own(&self.cluster.node().plane.gate), &name())
    }

    async fn catch_up(&self) -> Result<()> {
        let end = self.cluster.locate(&self.permit()?, &Start::BeforeEnd(0), None).await?.0.end.offsets[0];
        drop(timeout(PATIENCE, self.applied.subscribe().wait_for(|applied| *applied >= end)).await?);
        self.ready.get_or_init(|| ());
        Ok(())
    }

    async fn follow(self: Arc<Self>) {
        created(self.cluster.node()).await;
        loop {
            let Err(failure) = self.read_on().await;
            self.pause_after(&failure).await;
        }
    }

    async fn read_on(&self) -> Result<std::convert::Infallible> {
        let (range, _) = self.cluster.locate(&self.permit()?, &Start::AfterFirst(0), None).await?;
        let from = range.end.offsets[0].min(*self.applied.borrow()).max(range.cursor.offsets[0]);
        let mut reader = self.cluster.reader(&range.permit, &[from], None).await?;
        loop {
            // The position also moves without a record, over a compacted end of the log.
            if let Ok(record) = timeout(INTERVAL, reader.next()).await {
                let record = record.ok_or_else(|| unavailable("the reader has ended"))??;
                let key = record.key.unwrap_or_default();
                self.rooms.lock().apply(&key, record.value.is_some());
                self.revocations.apply(&key, record.offset.get(), record.value.is_some());
            }
            reader.position(PRESENCE_TOPIC, 0).map_err(unavailable)?.map(|next| self.applied.send_replace(next.get()));
        }
    }

    async fn reconcile(self: Arc<Self>) {
        let node = self.cluster.node();
        let me = node.config.node_id;
        created(node).await;
        while let Err(failure) = self.catch_up().await {
            self.pause_after(&failure).await;
        }

        let started = Instant::now();
        let mut last_up = Vec::new();
        let mut last_round = Instant::now();
        loop {
            drop(timeout(INTERVAL, self.entered.notified()).await);
            let state = self.cluster.metadata.borrow().clone();
            let now = Instant::now();
            let leads =
                state.topic_by_name(&name()).is_some_and(|topic| self.cluster.leader(topic, 0).ok() == Some(me));

            // If this broker was paused or did not lead, it cannot tell how long others were offline, so it counts from
            // now.
            let has_watched = now - std::mem::replace(&mut last_round, now) < OFFLINE / 2 && leads;
            let since = |all: &[(u32, Instant)], id| all.iter().find(|it| it.0 == id).map(|it| it.1);
            let up_at =
                |id: tidelog_client::BrokerId| since(&last_up, id.get()).filter(|_| has_watched && !node.is_up(id));
            last_up = state.brokers().map(|(id, _)| (id.get(), up_at(id).unwrap_or(now))).collect();

            let sweeps = |id| match id == me.get() {
                true => now - started > LINGER,
                false => leads && since(&last_up, id).is_none_or(|up| now - up >= OFFLINE),
            };
            let mut changes = self.rooms.lock().differences(&sweeps);
            if leads && let Some(now) = node.clock().running() {
                let expired = self.revocations.expired_keys(now.undisputed_ms());
                changes.extend(expired.into_iter().map(|key| (key, false)));
            }
            self.cluster.metrics.presences.set(self.rooms.lock().own_count().try_into().unwrap_or(i64::MAX));

            // A round looks at all entries. The pause keeps rounds to about a twentieth of the time.
            let pause = INTERVAL.min(now.elapsed() * 20);
            for changes in changes.chunks(WRITTEN_TOGETHER_MAX) {
                if let Err(failure) = self.write(changes).await {
                    self.pause_after(&failure).await;
                    break;
                }
            }
            sleep(pause).await;
        }
    }

    async fn write(&self, changes: &[(String, bool)]) -> Result<()> {
        let permit = self.permit()?;
        let topic = self.cluster.topic(&permit).await?;
        let writer = Writer::new(&self.cluster, &permit, &topic, false).await?;
        let mut deliveries = Vec::new();
        for (entry, is_present) in changes {
            let key = Some(entry.clone().into());
            let value = is_present.then(Bytes::new);
            deliveries.push(writer.send(&JsonRecord { key, value, ..JsonRecord::default() })?);
        }
        for delivery in deliveries {
            delivery.await?;
        }
        self.catch_up().await
    }

    async fn pause_after(&self, failure: &Failure) {
        if let Some(failures) = self.failures.count() {
            tracing::warn!(error = failure.message, failures, "failed to update presence, will retry");
        }
        sleep(INTERVAL).await;
    }
}

impl Visit {
    /// Empties the stream's inbox, and begins it with the subjects of each room.
    pub(super) fn start_over(&self) {
        let mut rooms = self.presence.rooms.lock();
        self.subscriber.inbox.reset(None);
        rooms.watch(self.topic.as_str(), &self.subscriber);
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let mut rooms = self.presence.rooms.lock();
        rooms.unwatch(self.topic.as_str(), &self.subscriber);
        self.entries.iter().for_each(|entry| rooms.leave(entry));
    }
}

/// Waits until the topic exists.
pub(crate) async fn created(node: &Node) {
    drop(node.metadata.state().wait_for(|state| state.topic_by_name(&name()).is_some()).await);
}

fn name() -> TopicName {
    TopicName::new(PRESENCE_TOPIC).expect("the name is valid")
}
