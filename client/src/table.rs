//! Tables: the latest value of each key of a topic, kept in memory.
//!
//! - `follower` reads the topic, and checks that the table is current

mod follower;

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use follower::{CHECK_INTERVAL, Follower};
use tidelog_proto::api::IsolationLevel;
use tidelog_proto::ids::TopicName;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::sync::oneshot;
use tokio::time::timeout;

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
}

impl Client {
    /// Reads a topic up to its last stable offset, and returns a [`Table`] that follows it.
    ///
    /// # Errors
    /// If the topic does not exist or cannot be read.
    pub async fn table(&self, topic: &str) -> Result<Table, TableError> {
        let consumer = Box::pin(self.consumer().assign_topic(topic, Position::Start).build());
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

    /// Returns the keys that start with `prefix`, in ascending order, with their values.
    ///
    /// # Errors
    /// If the table is stale or has stopped.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<(Bytes, Bytes)>, TableError> {
        let (prefix, state) = (prefix.as_ref(), self.follower.current()?);
        let entries = state.entries.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        let matching = entries.take_while(|(key, _)| key.starts_with(prefix));
        Ok(matching.map(|(key, entry)| (key.clone(), entry.value.clone())).collect())
    }

    /// Returns the changes from now on. To miss none, call it before reading the table.
    #[must_use]
    pub fn changes(&self) -> TableChanges {
        TableChanges { table: self.clone(), batches: self.follower.changes.subscribe(), current: Default::default() }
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
    /// stopped, its error is returned after a wait of 5 s.
    pub async fn next(&mut self) -> Result<TableChange, TableError> {
        loop {
            if let Some(change) = self.current.next() {
                return Ok(change);
            }
            match timeout(CHECK_INTERVAL, self.batches.recv()).await {
                Ok(Ok(batch)) => self.current = batch.into_iter(),
                Ok(Err(RecvError::Lagged(_) | RecvError::Closed)) => {
                    self.batches = self.batches.resubscribe();
                    return Err(TableError::Lagged(self.table.follower.topic.clone()));
                }
                Err(_) => drop(self.table.follower.current()?),
            }
        }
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
            Self::Stopped(_) | Self::Deleted(_) | Self::Expired(_) => false,
        }
    }
}
