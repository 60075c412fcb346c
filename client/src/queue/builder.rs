//! Creates and opens queues.

use std::sync::Arc;

use tidelog_proto::api::v1::{self, queues_client};
use tidelog_proto::error_code::ErrorCode;

use super::binding::binding_filter;
use super::definition::{Queue, QueueListing, list_queues};
use super::error::QueueError;
use super::records::list::resolve_position;
use crate::cluster::{Cluster, Target};
use crate::{Admin, Position};

/// The value that disables the `filter` config, so that the queue delivers all records.
const NO_FILTER: &str = "none";

/// Opens a [`Queue`], and creates it if it does not exist.
#[derive(Clone, Debug)]
pub struct QueueBuilder {
    cluster: Arc<Cluster>,
    request: v1::PutQueueRequest,
    topic: Option<String>,
    start: Option<QueueStart>,
    filter: Option<String>,
    bindings: Vec<String>,
    is_unroutable: bool,
}

/// The position in the topic from which a new queue starts delivering.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum QueueStart {
    /// The oldest record of each partition.
    Earliest,
    /// The first record after the creation of the queue.
    #[default]
    Latest,
    /// The first record with this or a later timestamp, in milliseconds since the Unix epoch.
    Timestamp(i64),
    /// Starts at the committed offsets of this consumer group. A partition without a committed offset starts at its
    /// oldest record.
    Group(String),
    /// One offset for each partition.
    Offsets(Vec<u64>),
}

/// The result of [`QueueBuilder::put`].
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct OpenedQueue {
    /// The queue.
    pub queue: Queue,
    /// Whether the call created the queue.
    pub created: bool,
    /// How many existing offsets lie before the start position of a new queue, and are therefore skipped.
    pub skipped: u64,
}

impl QueueBuilder {
    pub(crate) fn new(cluster: Arc<Cluster>, name: String) -> Self {
        let request = v1::PutQueueRequest { name, ..v1::PutQueueRequest::default() };
        Self { cluster, request, topic: None, start: None, filter: None, bindings: Vec::new(), is_unroutable: false }
    }

    /// Sets the topic of a new queue. Without a topic, [`QueueBuilder::open`] fails if the queue does not exist.
    #[must_use]
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.topic = Some(topic.into());
        self
    }

    /// Sets the position in the topic from which a new queue starts delivering. Default: the first record produced
    /// after the queue is created.
    #[must_use]
    pub fn start(mut self, start: QueueStart) -> Self {
        self.start = Some(start);
        self
    }

    /// Sets the dead-letter topic of a new queue, which receives the records that the queue gives up on. With `None`,
    /// such records are dropped. The topic is created if it does not exist. Default: the queue's name followed by
    /// `.dlq`.
    #[must_use]
    pub fn dead_letter_topic(mut self, topic: Option<&str>) -> Self {
        self.request.dead_letter_topic = Some(topic.unwrap_or_default().to_owned());
        self
    }

    /// Sets a config, for example `lock_ms` to `2m`. If the queue already exists, opening it updates the config.
    #[must_use]
    pub fn config(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.request.configs.push(v1::ConfigChange { key: key.into(), value: Some(value.into()) });
        self
    }

    /// Resets a config to its default.
    #[must_use]
    pub fn default_config(mut self, key: impl Into<String>) -> Self {
        self.request.configs.push(v1::ConfigChange { key: key.into(), value: None });
        self
    }

    /// Delivers only records that match a [`Filter`](crate::Filter) expression, such as `header.region == "eu"`.
    ///
    /// If bindings or [`QueueBuilder::unroutable`] are set too, a record must satisfy those as well. The combined
    /// condition replaces the queue's config `filter`, even if the queue already exists.
    #[must_use]
    pub fn filter(mut self, expression: impl Into<String>) -> Self {
        self.filter = Some(expression.into()).filter(|expression| expression != NO_FILTER);
        if self.filter.is_none() { self.default_config("filter") } else { self }
    }

    /// Adds a key pattern, like a binding of a RabbitMQ topic exchange. In `order.*.#`, `*` matches one word and `#`
    /// any number of words. The queue delivers the records that match one of its patterns.
    #[must_use]
    pub fn binding(mut self, pattern: impl Into<String>) -> Self {
        self.bindings.push(binding_filter(&pattern.into()));
        self
    }

    /// Delivers only the records that match none of the filters of the topic's other queues.
    ///
    /// The other queues' filters are read once, when this queue is opened. If they change, open this queue with
    /// `unroutable` again.
    #[must_use]
    pub const fn unroutable(mut self) -> Self {
        self.is_unroutable = true;
        self
    }

    /// Opens the queue.
    ///
    /// # Errors
    /// If the queue does not exist and no topic is set, if a config is invalid, or if a call fails.
    pub async fn open(self) -> Result<Queue, QueueError> {
        self.put().await.map(|opened| opened.queue)
    }

    /// Opens the queue, and reports whether it is new.
    ///
    /// # Errors
    /// See [`QueueBuilder::open`].
    pub async fn put(mut self) -> Result<OpenedQueue, QueueError> {
        self.set_start().await?;
        self.set_filter().await?;
        let Self { cluster, mut request, topic, .. } = self;
        request.topic = topic.map(|topic| v1::TopicRef { by: Some(v1::topic_ref::By::Name(topic)) });
        let put = cluster
            .call(Target::Any, queues_client::PUT_QUEUE, request.clone())
            .await
            .map_err(QueueError::Call)
            .map_err(|error| match error.code() {
                Some(ErrorCode::GroupIdNotFound) if request.topic.is_none() => {
                    QueueError::Unknown { name: request.name.clone() }
                }
                _ => error,
            })?;
        let queue = Queue::new(cluster, put.queue.unwrap_or_default().into()).await?;
        Ok(OpenedQueue { queue, created: put.created, skipped: put.skipped })
    }

    async fn set_start(&mut self) -> Result<(), QueueError> {
        let Some(start) = self.start.take() else { return Ok(()) };
        let Some(topic) = &self.topic else { return Ok(()) };
        let admin = Admin::new(Arc::clone(&self.cluster));
        match start {
            QueueStart::Earliest => self.request.set_start(v1::QueueStart::Earliest),
            QueueStart::Latest => self.request.set_start(v1::QueueStart::Latest),
            QueueStart::Offsets(offsets) => self.request.start_offsets = offsets,
            QueueStart::Timestamp(ms) => {
                self.request.start_offsets = topic_offsets(&admin, topic, Position::Timestamp(ms)).await?;
            }
            QueueStart::Group(group) => {
                // Look up the group's offsets only for a new queue, so that an existing queue can still be opened after
                // the group is deleted.
                if list_queues(&self.cluster).await?.iter().all(|queue| queue.name != self.request.name) {
                    self.request.start_offsets = group_offsets(&admin, topic, group).await?;
                }
            }
        }
        Ok(())
    }

    async fn set_filter(&mut self) -> Result<(), QueueError> {
        let mut parts: Vec<String> = self.filter.take().into_iter().collect();
        if !self.bindings.is_empty() {
            parts.push(self.bindings.join(" || "));
        }
        if self.is_unroutable {
            parts.extend(self.negated_filters(&list_queues(&self.cluster).await?)?);
        }
        let value = match parts.len() {
            0 if !self.is_unroutable => return Ok(()),
            0 | 1 => parts.pop(),
            _ => Some(format!("({})", parts.join(") && ("))),
        };
        self.request.configs.retain(|config| config.key != "filter");
        self.request.configs.push(v1::ConfigChange { key: "filter".to_owned(), value });
        Ok(())
    }

    /// Returns the filter for records that no other queue on the topic delivers; `None` if there is no other queue.
    fn negated_filters(&self, queues: &[QueueListing]) -> Result<Option<String>, QueueError> {
        let existing = queues.iter().find(|queue| queue.name == self.request.name);
        let topic = self.topic.as_ref().or(existing.map(|queue| &queue.topic));
        let others = queues.iter().filter(|queue| Some(&queue.topic) == topic && queue.name != self.request.name);
        let filters = others.map(|queue| {
            let filter = queue.config("filter").filter(|filter| *filter != NO_FILTER);
            filter.ok_or_else(|| QueueError::NothingUnroutable { queue: queue.name.clone() })
        });
        let filters = filters.collect::<Result<Vec<&str>, _>>()?;
        Ok((!filters.is_empty()).then(|| format!("!({})", filters.join(" || "))))
    }
}

async fn topic_offsets(admin: &Admin, topic: &str, position: Position) -> Result<Vec<u64>, QueueError> {
    let count = admin.describe_topic(topic).await?.partitions.len();
    resolve_position(admin, topic, 0..u32::try_from(count).unwrap_or(u32::MAX), position).await
}

async fn group_offsets(admin: &Admin, topic: &str, group: String) -> Result<Vec<u64>, QueueError> {
    let mut partitions = admin.describe_group(&group).await?.partitions;
    partitions.retain(|it| it.committed.is_some() && it.topic.as_ref().is_some_and(|name| name.as_str() == topic));
    if partitions.is_empty() {
        return Err(QueueError::NoCommittedOffsets { group, topic: topic.to_owned() });
    }
    let mut offsets = topic_offsets(admin, topic, Position::Start).await?;
    for it in partitions {
        if let Some((start, committed)) = offsets.get_mut(it.partition.get() as usize).zip(it.committed) {
            *start = committed.offset.get().max(*start);
        }
    }
    Ok(offsets)
}
