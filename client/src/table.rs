//! Tables: the latest value of each key of a topic, kept in memory.
//!
//! - `follower` reads the topic, and checks that the table is current

mod follower;

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use follower::{CHECK_INTERVAL, Follower};
use futures_util::{Stream, stream};
use serde::de::DeserializeOwned;
use tidelog_proto::api::IsolationLevel;
use tidelog_proto::ids::{Offset, TopicName};
use tidelog_proto::value;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::{AdminError, Client, ConsumeError, ConsumerConfigError, Position};

/// The latest committed value of each key of a topic, which is usually compacted. A background task follows the topic.
///
/// A tombstone removes its key, and records without a key are ignored. Reads call no broker. They fail if the table is
/// not known to be current, see [`TableError`].
///
/// Cheap to clone. The task ends when the last clone and the last [`TableChanges`] are dropped.
#[derive(Clone, Debug)]
pub struct Table {
    follower: Arc<Follower>,
    /// Ends the task when it is dropped.
    _running: Arc<oneshot::Sender<()>>,
}

/// A record that a [`Table`] has applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableChange {
    /// The key.
    pub key: Bytes,
    /// The new value; `None` if the key was removed.
    pub value: Option<Bytes>,
}

/// The changes of a [`Table`], in the order in which it has applied them. A slow reader never delays the table.
#[derive(Debug)]
pub struct TableChanges {
    table: Table,
    batches: broadcast::Receiver<Vec<TableChange>>,
    current: std::vec::IntoIter<TableChange>,
    /// When the table is next checked for an error. It is kept here, so that a cancelled call does not put that off.
    check_at: Instant,
}

/// A table cannot be opened, or is not current.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TableError {
    /// The topic cannot be opened.
    #[error("{0}")]
    Open(ConsumerConfigError),
    /// The end of the topic cannot be looked up.
    #[error("{0}")]
    Lookup(AdminError),
    /// The table has not reached the end of its topic for this long. It recovers by itself.
    #[error("the table of {0} has not reached the end of the topic for {s} s", s = .1.as_secs())]
    Stale(TopicName, Duration),
    /// A reader of changes was too slow. It continues with the changes after this error.
    #[error("changes of the table of {0} were dropped, because their reader was too slow; read the table again")]
    Lagged(TopicName),
    /// The table has stopped, because a partition cannot be read.
    #[error("the table has stopped: {0}")]
    Stopped(ConsumeError),
    /// The table has stopped, because its topic was deleted. Another topic may have the name now.
    #[error("the table has stopped: topic {0} was deleted")]
    Deleted(TopicName),
    /// The table has stopped, because compaction may have removed tombstones that it has not read.
    #[error("the table has stopped: it was behind topic {0} for longer than delete_retention_ms; open it again")]
    Expired(TopicName),
    /// The value of a key does not have the requested type. The table continues.
    #[error("key \"{}\": {reason}", .key.escape_ascii())]
    #[non_exhaustive]
    Value {
        /// The key.
        key: Bytes,
        /// The parser's error.
        reason: String,
    },
}

impl Client {
    /// Reads a topic up to its last stable offset, and returns a [`Table`] that follows it.
    ///
    /// # Errors
    /// If the topic does not exist or cannot be read.
    pub async fn table(&self, topic: &str) -> Result<Table, TableError> {
        let consumer = Box::pin(self.consumer().follow(topic, Position::Start).build());
        let consumer = consumer.await.map_err(TableError::Open)?;
        let topic = Box::pin(self.admin().describe_topic(topic)).await.map_err(TableError::Lookup)?;
        let follower = Arc::new(Follower::new(self.admin(), topic, self.cluster.request_timeout));
        let (running, dropped) = oneshot::channel();
        tokio::spawn(Arc::clone(&follower).run(consumer, dropped));
        follower.sync(IsolationLevel::ReadCommitted).await?;
        Ok(Table { follower, _running: Arc::new(running) })
    }
}

impl Table {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// If the table is stale or has stopped.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, TableError> {
        Ok(self.follower.current()?.entries.get(key.as_ref()).map(|entry| entry.value.clone()))
    }

    /// Returns the value of a key, parsed as JSON. Skips the frame of a schema registry.
    ///
    /// # Errors
    /// If the table is stale or has stopped, or the value is not the JSON of a `T`.
    pub fn get_json<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, TableError> {
        let key = key.as_ref();
        let parsed = self.get(key)?.map(|bytes| value::json(Some(&bytes))).transpose();
        parsed.map_err(|error| TableError::Value { key: Bytes::copy_from_slice(key), reason: error.to_string() })
    }

    /// Returns the number of keys.
    ///
    /// # Errors
    /// If the table is stale or has stopped.
    pub fn len(&self) -> Result<usize, TableError> {
        Ok(self.follower.current()?.entries.len())
    }

    /// Checks whether the table has no keys.
    ///
    /// # Errors
    /// If the table is stale or has stopped.
    pub fn is_empty(&self) -> Result<bool, TableError> {
        Ok(self.len()? == 0)
    }

    /// Returns the offset below which the table has applied all records of a partition; 0 if it knows no such partition.
    ///
    /// For a compare-and-set, take the position **before** reading the key, and pass it to
    /// [`Producer::append_at`](crate::Producer::append_at).
    ///
    /// # Errors
    /// If the table is stale or has stopped.
    pub fn position(&self, partition: u32) -> Result<Offset, TableError> {
        Ok(self.follower.current()?.positions.get(partition as usize).copied().unwrap_or(Offset::ZERO))
    }

    /// Returns the keys that start with `prefix`, in ascending order, with their values.
    ///
    /// # Errors
    /// If the table is stale or has stopped.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<(Bytes, Bytes)>, TableError> {
        let prefix = prefix.as_ref();
        let state = self.follower.current()?;
        let entries = state.entries.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        let matching = entries.take_while(|(key, _)| key.starts_with(prefix));
        Ok(matching.map(|(key, entry)| (key.clone(), entry.value.clone())).collect())
    }

    /// Returns the changes from now on. To miss none, call it before reading the table.
    #[must_use]
    pub fn changes(&self) -> TableChanges {
        TableChanges {
            table: self.clone(),
            batches: self.follower.changes.subscribe(),
            current: Default::default(),
            check_at: Instant::now() + CHECK_INTERVAL,
        }
    }

    /// Waits until the table has all records that were acknowledged before the call. An open transaction holds back
    /// later records, so this also waits for the transactions that are open in the topic.
    ///
    /// # Errors
    /// If the end cannot be looked up, the table has stopped, or it makes no progress for the request timeout.
    pub async fn sync(&self) -> Result<(), TableError> {
        self.follower.sync(IsolationLevel::ReadUncommitted).await
    }
}

impl TableChanges {
    /// Waits for the next change. Cancel safe.
    ///
    /// # Errors
    /// [`TableError::Lagged`] if the reader is more than 256 record batches behind. While the table is stale or has
    /// stopped, its error is returned every 5 s.
    pub async fn next(&mut self) -> Result<TableChange, TableError> {
        loop {
            if let Some(change) = self.current.next() {
                return Ok(change);
            }
            match timeout_at(self.check_at, self.batches.recv()).await {
                Ok(Ok(batch)) => self.current = batch.into_iter(),
                Ok(Err(RecvError::Lagged(_) | RecvError::Closed)) => {
                    self.batches = self.batches.resubscribe();
                    return Err(TableError::Lagged(self.table.follower.topic.clone()));
                }
                Err(_) => {
                    self.check_at = Instant::now() + CHECK_INTERVAL;
                    drop(self.table.follower.current()?);
                }
            }
        }
    }

    /// Converts the changes into a stream. It ends after an error that has stopped the table.
    pub fn into_stream(self) -> impl Stream<Item = Result<TableChange, TableError>> + Send + Unpin {
        Box::pin(stream::unfold(Some(self), |changes| async move {
            let mut changes = changes?;
            let next = changes.next().await;
            let goes_on = next.as_ref().err().is_none_or(TableError::is_retriable);
            Some((next, goes_on.then_some(changes)))
        }))
    }
}

impl TableError {
    /// Checks whether the same call may succeed later.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Open(error) => error.is_retriable(),
            Self::Lookup(error) => error.is_retriable(),
            Self::Stale(..) | Self::Lagged(_) => true,
            Self::Stopped(_) | Self::Deleted(_) | Self::Expired(_) | Self::Value { .. } => false,
        }
    }
}
