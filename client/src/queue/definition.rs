//! The queue handle, which holds a queue's definition and calls the leaders of its partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_proto::api::v1::queues_client;
use tidelog_proto::api::{FieldError, v1};
use tidelog_proto::ids::{PartitionId, TopicName};
use tidelog_proto::security::Name;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::deadlines::TaskLimits;
use super::error::QueueError;
use crate::cluster::metadata_cache::MetadataError;
use crate::cluster::{Cluster, Target};
use crate::metadata::Topic;
use crate::{Admin, BrokerError, CallError, Producer};

/// A queue: delivers the records of a topic one by one to its members. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Queue {
    pub(super) cluster: Arc<Cluster>,
    pub(super) topic: Arc<TopicName>,
    /// The producer that submits tasks. It is started on first use, and shared by all clones of the queue.
    pub(super) producer: Arc<OnceCell<Producer>>,
    /// What the queue allows for tasks, as last seen by any clone.
    pub(super) limits: Arc<Mutex<TaskLimits>>,
    listing: Arc<QueueListing>,
}

/// A queue and its configs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct QueueListing {
    /// The name of the queue.
    pub name: String,
    /// The topic whose records the queue delivers.
    pub topic: String,
    /// The dead-letter topic, which receives the records that the queue gives up on; `None` if such records are
    /// dropped.
    pub dead_letter_topic: Option<String>,
    /// All effective configs, by key. Each entry holds the value, and whether that value is the default.
    pub configs: BTreeMap<String, (String, bool)>,
}

/// The user with whose permissions a queue reads its topic and writes dead letters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueOwner {
    /// The name of the user.
    pub user: String,
    /// Set while the user lacks these permissions: the reason. The queue then keeps its dead records instead of writing
    /// them to the dead-letter topic. Its members still receive records.
    pub suspension: Option<String>,
}

impl Queue {
    pub(crate) fn listed(cluster: Arc<Cluster>, listing: QueueListing) -> Result<Self, QueueError> {
        let topic = TopicName::new(listing.topic.as_str())
            .map_err(|error| QueueError::Topic { topic: listing.topic.clone(), reason: error.to_string() })?;
        let limits = Arc::new(Mutex::new(TaskLimits::of(&listing)));
        Ok(Self { cluster, topic: Arc::new(topic), producer: Arc::default(), limits, listing: Arc::new(listing) })
    }

    /// Creates the handle of a queue. Waits for the topic's metadata, which takes a moment if the topic is new.
    pub(super) async fn new(cluster: Arc<Cluster>, listing: QueueListing) -> Result<Self, QueueError> {
        let queue = Self::listed(cluster, listing)?;
        match queue.cluster.metadata.topic(&queue.topic, Instant::now() + queue.cluster.request_timeout).await {
            Ok(_) => Ok(queue),
            Err(MetadataError::Call(error)) => Err(error.into()),
            Err(MetadataError::Topic(error)) => {
                Err(QueueError::Topic { topic: queue.topic().to_owned(), reason: error.to_string() })
            }
        }
    }

    /// Returns the name of the queue.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.listing.name
    }

    /// Returns the name of the topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        self.topic.as_str()
    }

    /// Returns the queue's definition as it was when the queue was opened.
    #[must_use]
    pub fn listing(&self) -> &QueueListing {
        &self.listing
    }

    /// Stops the delivery of records. Members stay connected, and can settle the records that they hold.
    ///
    /// # Errors
    /// If the queue is deleted, or the call fails.
    pub async fn pause(&self) -> Result<(), QueueError> {
        self.set_paused(Some("true".to_owned())).await
    }

    /// Resumes the delivery of records after [`Queue::pause`].
    ///
    /// # Errors
    /// If the queue is deleted, or the call fails.
    pub async fn resume(&self) -> Result<(), QueueError> {
        self.set_paused(None).await
    }

    /// Deletes the queue with its delivery state. Its topic and its dead-letter topic stay.
    ///
    /// # Errors
    /// If the queue does not exist, or the call fails.
    pub async fn delete(self) -> Result<(), QueueError> {
        let request = v1::DeleteQueueRequest { name: self.name().to_owned() };
        self.cluster.call(Target::Any, queues_client::DELETE_QUEUE, request).await.map(drop).map_err(QueueError::Call)
    }

    /// Gives a dead-letter topic to a queue that has none, and returns the changed queue. Creates the topic if it does
    /// not exist.
    ///
    /// # Errors
    /// If the queue has another dead-letter topic, the cluster version is below 3, or the call fails.
    pub async fn attach_dead_letter_topic(&self, topic: &str) -> Result<Self, QueueError> {
        let name = self.name().to_owned();
        let dead_letter_topic = Some(topic.to_owned());
        let request =
            v1::PutQueueRequest { name, dead_letter_topic, attach_dead_letter_topic: true, ..Default::default() };
        let queue = self.cluster.call(Target::Any, queues_client::PUT_QUEUE, request).await?.queue.unwrap_or_default();
        Self::listed(Arc::clone(&self.cluster), queue.into())
    }

    async fn set_paused(&self, value: Option<String>) -> Result<(), QueueError> {
        let configs = vec![v1::ConfigChange { key: "paused".to_owned(), value }];
        let request = v1::PutQueueRequest { name: self.name().to_owned(), configs, ..v1::PutQueueRequest::default() };
        self.cluster.call(Target::Any, queues_client::PUT_QUEUE, request).await.map(drop).map_err(QueueError::Call)
    }

    pub(super) fn admin(&self) -> Admin {
        Admin::new(Arc::clone(&self.cluster))
    }

    /// Returns the cached metadata of the topic.
    pub(super) fn known_topic(&self) -> Result<Arc<Topic>, QueueError> {
        let deleted = || QueueError::Topic { topic: self.topic().to_owned(), reason: "it is deleted".to_owned() };
        self.cluster.metadata.known_topic(self.topic()).ok_or_else(deleted)
    }

    /// Refreshes the topic's metadata and returns it.
    pub(super) async fn current_topic(&self) -> Result<Arc<Topic>, QueueError> {
        self.cluster.retried(Target::Any, |_| self.cluster.metadata.find((*self.topic).clone())).await?;
        self.known_topic()
    }

    /// Returns the call target for the leader of a partition. Fails at once if the partition does not exist; a call to
    /// a missing partition would otherwise keep retrying.
    pub(super) async fn leader(&self, partition: u32) -> Result<Target<'_>, QueueError> {
        let id = PartitionId::new(partition);
        if !self.known_topic().is_ok_and(|topic| partition < topic.partition_count()) {
            let topic = self.current_topic().await?;
            if partition >= topic.partition_count() {
                let error = BrokerError::unknown_partition(&self.topic, id, topic.partitions.len());
                return Err(CallError::Refused { address: self.cluster.bootstrap_text(), error }.into());
            }
        }
        Ok(Target::Leader(&self.topic, id))
    }

    pub(super) fn malformed(&self, error: FieldError) -> QueueError {
        CallError::Malformed { address: self.cluster.bootstrap_text(), error }.into()
    }
}

// The owner of a queue.
impl Queue {
    /// Returns the current owner; `None` if the queue was created without a login, or below cluster version 3.
    ///
    /// # Errors
    /// If the queue is deleted, or the call fails.
    pub async fn owner(&self) -> Result<Option<QueueOwner>, QueueError> {
        self.put_owner(None).await
    }

    /// Sets the owner, which needs `read` on the topic and `write` on the dead-letter topic. To name another
    /// user than itself, the caller needs `alter` on `security`.
    ///
    /// # Errors
    /// If the caller or the user lacks a permission, the cluster version is below 3, or the call fails.
    pub async fn set_owner(&self, user: &Name) -> Result<(), QueueError> {
        let owner = self.put_owner(Some(user.to_string())).await?;
        // A broker that predates owners ignores the field.
        owner.map(drop).ok_or_else(|| self.malformed(FieldError::Missing { field: "queue.owner" }))
    }

    async fn put_owner(&self, owner: Option<String>) -> Result<Option<QueueOwner>, QueueError> {
        let request = v1::PutQueueRequest { name: self.name().to_owned(), owner, ..v1::PutQueueRequest::default() };
        let v1::QueueListing { owner, suspension, .. } =
            self.cluster.call(Target::Any, queues_client::PUT_QUEUE, request).await?.queue.unwrap_or_default();
        Ok(owner.map(|user| QueueOwner { user, suspension }))
    }
}

impl QueueListing {
    /// Returns the effective value of a config.
    #[must_use]
    pub fn config(&self, key: &str) -> Option<&str> {
        self.configs.get(key).map(|(value, _)| value.as_str())
    }
}

impl From<v1::QueueListing> for QueueListing {
    fn from(queue: v1::QueueListing) -> Self {
        let configs = queue.configs.into_iter().map(|config| (config.key, (config.value, config.is_default))).collect();
        Self { name: queue.name, topic: queue.topic, dead_letter_topic: queue.dead_letter_topic, configs }
    }
}

/// Lists all queues, ordered by name.
pub(crate) async fn list_queues(cluster: &Cluster) -> Result<Vec<QueueListing>, CallError> {
    Ok(queue_messages(cluster).await?.into_iter().map(QueueListing::from).collect())
}

pub(super) async fn queue_messages(cluster: &Cluster) -> Result<Vec<v1::QueueListing>, CallError> {
    list_pages(cluster, false).await
}

/// Lists the queues page by page, because all of them can exceed the size of a message.
pub(crate) async fn list_pages(cluster: &Cluster, only_scheduled: bool) -> Result<Vec<v1::QueueListing>, CallError> {
    let mut queues: Vec<v1::QueueListing> = Vec::new();
    loop {
        let after = queues.last().map_or_default(|queue| queue.name.clone());
        let request = v1::ListQueuesRequest { after: Some(after), only_scheduled };
        let page = cluster.call(Target::Any, queues_client::LIST_QUEUES, request).await?;
        let is_last = !page.has_more || page.queues.is_empty();
        queues.extend(page.queues);
        if is_last {
            return Ok(queues);
        }
    }
}
