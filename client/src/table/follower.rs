//! Applies the records of a topic to a table, and checks that the table is current.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_proto::api::IsolationLevel;
use tidelog_proto::batch::BatchError;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{Offset, PartitionId, TopicId, TopicName};
use tokio::sync::{broadcast, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::{TableChange, TableError};
use crate::{Admin, AdminError, CallError, ConsumeError, ConsumedBatch, Consumer, OffsetSpec, TopicDescription};

/// How often the table is compared with its topic.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How many batches of changes are kept for a slow reader. The follower yields to other tasks after fewer.
const CHANGED_BATCHES_MAX: usize = 256;

/// What the handles of a table share with its task.
pub(super) struct Follower {
    admin: Admin,
    pub(super) topic: TopicName,
    topic_id: TopicId,
    request_timeout: Duration,
    state: watch::Sender<State>,
    /// The highest partition count that a lookup has returned.
    partition_count: watch::Sender<usize>,
    pub(super) changes: broadcast::Sender<Vec<TableChange>>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) entries: BTreeMap<Bytes, Entry>,
    /// For each partition, the offset below which all records are applied.
    pub(super) positions: Vec<Offset>,
    /// When the table last reached an end that was looked up, or else when it started to load.
    synced_at: Instant,
    /// Why the table has stopped for good.
    failure: Option<TableError>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) value: Bytes,
    partition: PartitionId,
    timestamp_ms: i64,
}

impl Follower {
    pub(super) fn new(admin: Admin, topic: TopicDescription, request_timeout: Duration) -> Self {
        let state = State { entries: BTreeMap::new(), positions: Vec::new(), synced_at: Instant::now(), failure: None };
        let state = watch::Sender::new(state);
        let partition_count = watch::Sender::new(0);
        let changes = broadcast::Sender::new(CHANGED_BATCHES_MAX);
        Self { admin, topic: topic.name, topic_id: topic.id, request_timeout, state, partition_count, changes }
    }

    /// Follows the topic until the table fails or is dropped.
    pub(super) async fn run(self: Arc<Self>, consumer: Consumer, dropped: oneshot::Receiver<()>) {
        let error = tokio::select! {
            error = self.read(consumer) => match error {
                ConsumeError::TopicRecreated { topic, .. } => TableError::Deleted(topic),
                error => TableError::Stopped(error),
            },
            error = self.check() => error,
            _ = dropped => return,
        };
        self.fail(error);
    }

    /// Returns the state, unless the table is stale or has stopped.
    pub(super) fn current(&self) -> Result<watch::Ref<'_, State>, TableError> {
        let state = self.state.borrow();
        match (&state.failure, state.synced_at.elapsed()) {
            (Some(error), _) => Err(error.clone()),
            (None, age) if age > self.age_max() => Err(TableError::Stale(self.topic.clone(), age)),
            (None, _) => Ok(state),
        }
    }

    /// Looks up the end of the topic, and waits until the table has reached it.
    pub(super) async fn sync(&self, isolation: IsolationLevel) -> Result<(), TableError> {
        self.state.borrow().failure.clone().map_or(Ok(()), Err)?;
        let topic = self.admin.describe_topic(self.topic.as_str()).await.map_err(TableError::Lookup)?;
        if topic.id != self.topic_id {
            return Err(self.fail(TableError::Deleted(topic.name)));
        }
        self.partition_count.send_modify(|count| *count = topic.partitions.len().max(*count));
        let query = |partition| (self.topic.to_string(), partition, OffsetSpec::Latest(isolation));
        let queries: Vec<_> = (0..).take(topic.partitions.len()).map(query).collect();
        for (partition, end) in self.admin.list_offsets(queries).await.into_iter().enumerate() {
            self.reach(partition, end.map_err(TableError::Lookup)?.offset).await?;
        }
        let age = self.state.borrow().synced_at.elapsed();
        if tombstone_lifetime(&topic).is_some_and(|lifetime| age > lifetime.max(self.age_max())) {
            return Err(self.fail(TableError::Expired(topic.name)));
        }
        self.state.send_modify(|state| state.synced_at = Instant::now());
        Ok(())
    }

    /// Waits until a partition is applied up to `end`, for as long as it makes progress.
    async fn reach(&self, partition: usize, end: Option<Offset>) -> Result<(), TableError> {
        let mut states = self.state.subscribe();
        let mut position = None;
        while position < end {
            let has_moved = |it: &State| it.failure.is_some() || it.positions.get(partition).copied() > position;
            let Ok(Ok(state)) = timeout(self.request_timeout, states.wait_for(has_moved)).await else {
                return Err(TableError::Stale(self.topic.clone(), self.request_timeout));
            };
            state.failure.clone().map_or(Ok(()), Err)?;
            position = state.positions.get(partition).copied();
        }
        Ok(())
    }

    /// Syncs at intervals. Returns the error that stops the table.
    async fn check(&self) -> TableError {
        let mut was_unknown = false;
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_unknown = match self.sync(IsolationLevel::ReadCommitted).await {
                Err(TableError::Lookup(AdminError::Refused { error, .. })) => {
                    error.code == Some(ErrorCode::UnknownTopicOrPartition)
                }
                Ok(()) | Err(TableError::Lookup(_) | TableError::Stale(..)) => false,
                Err(error) => return error,
            };
            // A single answer may come from a broker whose metadata is behind.
            if std::mem::replace(&mut was_unknown, is_unknown) && is_unknown {
                return TableError::Deleted(self.topic.clone());
            }
        }
    }

    /// Applies batches until a partition fails.
    async fn read(&self, mut consumer: Consumer) -> ConsumeError {
        let mut partition_count = self.partition_count.subscribe();
        partition_count.mark_changed();
        loop {
            let next = poll_fn(|context| {
                let polled = pin!(consumer.next_batch()).poll(context);
                // Positions also advance without a batch: past aborted records, and past a compacted end.
                if polled.is_pending() {
                    self.state.send_modify(|state| state.positions = consumer.positions());
                }
                polled
            });
            let batch = tokio::select! {
                next = next => match next {
                    Some(Ok(batch)) => batch,
                    Some(Err(error)) => return error,
                    None => return ConsumeError::Cluster(CallError::Closed),
                },
                _ = partition_count.changed() => {
                    // The consumer would find added partitions by itself, but a sync must not wait for that.
                    consumer.extend_topic(&self.topic, *partition_count.borrow_and_update());
                    continue;
                }
            };
            if let Err(error) = self.apply(&batch) {
                let topic = self.topic.clone();
                let partition = batch.partition;
                return ConsumeError::Corrupt { topic, partition, position: Some(batch.from), error };
            }
        }
    }

    fn apply(&self, batch: &ConsumedBatch) -> Result<(), BatchError> {
        let records = batch.records()?;
        let mut changes = Vec::new();
        let records = records.views().collect::<Result<Vec<_>, _>>()?;
        self.state.send_modify(|state| {
            for record in records {
                let Some(key) = record.key else { continue };
                let partition = batch.partition;
                let timestamp_ms = record.timestamp;
                // Added partitions move keys, and only timestamps order the records of two partitions.
                if state.entries.get(key).is_some_and(|it| it.partition != partition && it.timestamp_ms > timestamp_ms)
                {
                    continue;
                }
                // A slice would keep its whole batch in memory.
                let key = Bytes::copy_from_slice(key);
                let value = record.value.map(Bytes::copy_from_slice);
                let old = match value.clone() {
                    Some(value) => state.entries.insert(key.clone(), Entry { value, partition, timestamp_ms }),
                    None => state.entries.remove(&key),
                };
                if old.is_some() || value.is_some() {
                    changes.push(TableChange { key, value });
                }
            }
            if let Some(position) = state.positions.get_mut(batch.partition.get() as usize) {
                *position = batch.next_offset();
            }
            // Under the lock, so that a reader gets no change that it has seen before it subscribed. Sending fails if
            // there is no reader.
            drop(self.changes.send(changes));
        });
        Ok(())
    }

    /// Stops the table, and returns the error.
    fn fail(&self, error: TableError) -> TableError {
        self.state.send_modify(|state| state.failure = state.failure.take().or_else(|| Some(error.clone())));
        error
    }

    /// Returns the time without a sync after which the table is stale.
    fn age_max(&self) -> Duration {
        self.request_timeout.saturating_add(CHECK_INTERVAL)
    }
}

/// Leaves out the entries, which may be many, and confidential.
impl fmt::Debug for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.state.borrow().entries.len();
        f.debug_struct("Follower").field("topic", &self.topic).field("keys", &keys).finish_non_exhaustive()
    }
}

fn tombstone_lifetime(topic: &TopicDescription) -> Option<Duration> {
    let config = topic.configs.iter().find(|config| config.key == "delete_retention_ms")?;
    config.value.as_ref()?.parse().ok().map(Duration::from_millis)
}
