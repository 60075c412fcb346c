//! Sums a queue's record counts over its partitions. Used by commands and by the console.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidelog_client::{CallError, Client, QueueDescription, QueueError, QueueListing, QueuePartition};
use tidelog_proto::queue::DLQ_SUFFIX;
use tokio::time::{Instant, timeout_at};

use super::policy::config;
use crate::error::UNIMPLEMENTED;

/// The maximum number of queues that are described in parallel.
const LOOKUPS_MAX: usize = 16;

/// How long a command waits for the counts of all queues, so that an offline partition cannot block the listing.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The queues of a cluster.
#[derive(Debug)]
pub(crate) struct Queues<'a> {
    client: &'a Client,
    pub(crate) listings: Vec<QueueListing>,
}

/// A queue with the number of its records in each state.
#[derive(Debug)]
pub(crate) struct Summary {
    pub(crate) listing: QueueListing,
    /// The state of the queue's partitions; `None` if the leader of any partition does not answer.
    pub(crate) described: Option<QueueDescription>,
    /// The number of dead letters that are neither redriven nor dropped. `None` if the lookup failed, or if the queue
    /// has no dead-letter topic.
    pub(crate) dead_letters: Option<u64>,
}

impl<'a> Queues<'a> {
    pub(crate) async fn list(client: &'a Client) -> Result<Self, QueueError> {
        let listings = match client.queues().await {
            // A broker that predates queues does not implement this request, and has no queues to list.
            Err(CallError::Status { grpc_status: UNIMPLEMENTED, .. }) => Vec::new(),
            listed => listed.map_err(QueueError::Call)?,
        };
        Ok(Self { client, listings })
    }

    pub(crate) fn get(&self, name: &str) -> Option<&QueueListing> {
        self.listings.iter().find(|listing| listing.name == name)
    }

    /// Returns all queues except dead-letter queues.
    pub(crate) fn sources(&self) -> Vec<&QueueListing> {
        let holds_dead_letters = |queue: &QueueListing| {
            let source = queue.name.strip_suffix(DLQ_SUFFIX).and_then(|name| self.get(name));
            source.is_some_and(|source| source.dead_letter_topic.as_ref() == Some(&queue.topic))
        };
        self.listings.iter().filter(|queue| !holds_dead_letters(queue)).collect()
    }

    /// Looks up the record counts of `queues`. A count that does not arrive within `timeout` is left unknown.
    pub(crate) async fn summaries(&self, queues: &[&QueueListing], timeout: Duration) -> Vec<Summary> {
        let deadline = Instant::now() + timeout;
        let lookups: Vec<_> = queues.iter().map(|queue| self.summary(queue, deadline)).collect();
        let mut summaries: Vec<Summary> = stream::iter(lookups).buffer_unordered(LOOKUPS_MAX).collect().await;
        summaries.sort_by(|one, other| one.listing.name.cmp(&other.listing.name));
        summaries
    }

    /// Looks up the counts of one queue.
    pub(crate) async fn summary(&self, queue: &QueueListing, deadline: Instant) -> Summary {
        let (described, dead_letters) =
            tokio::join!(self.describe(queue, deadline), self.dead_letters(queue, deadline));
        Summary { listing: queue.clone(), described, dead_letters }
    }

    /// Counts the dead letters of a queue: see [`Summary::dead_letters`].
    pub(crate) async fn dead_letters(&self, queue: &QueueListing, deadline: Instant) -> Option<u64> {
        let holder = self.get(&format!("{}{DLQ_SUFFIX}", queue.name)).filter(|_| queue.dead_letter_topic.is_some())?;
        Some(self.describe(holder, deadline).await?.partitions.iter().map(unsettled).sum())
    }

    async fn describe(&self, queue: &QueueListing, deadline: Instant) -> Option<QueueDescription> {
        timeout_at(deadline, self.client.listed_queue(queue.clone()).ok()?.describe()).await.ok()?.ok()
    }
}

impl Summary {
    /// Sums `count` over all partitions of the queue; `None` if they could not be described.
    pub(crate) fn sum(&self, count: fn(&QueuePartition) -> u64) -> Option<u64> {
        Some(self.described.as_ref()?.partitions.iter().map(count).sum())
    }

    pub(crate) fn member_count(&self) -> Option<u64> {
        Some(self.described.as_ref()?.members.len() as u64)
    }

    /// Returns the age of the oldest unsettled record that is not delayed.
    pub(crate) fn oldest_age_ms(&self) -> Option<u64> {
        self.described.as_ref()?.partitions.iter().filter_map(|partition| partition.oldest_age_ms).max()
    }

    pub(crate) fn is_paused(&self) -> bool {
        config(&self.listing, "paused") == "true"
    }

    /// Returns the queue's delivery state: `active`, `paused`, `full` or `unknown`.
    pub(crate) fn state(&self) -> &'static str {
        match self.sum(|partition| partition.is_full.into()) {
            None => "unknown",
            Some(_) if self.is_paused() => "paused",
            Some(0) => "active",
            Some(_) => "full",
        }
    }
}

/// Counts the records that can be delivered as soon as a member asks for them.
pub(crate) const fn ready(partition: &QueuePartition) -> u64 {
    partition.ready()
}

/// Counts the records that are delayed, waiting for a retry, or blocked by an earlier record with the same key.
pub(crate) const fn waiting(partition: &QueuePartition) -> u64 {
    partition.delayed + partition.backoff + partition.blocked
}

/// Counts the records that members may still have to process, including the unread ones.
pub(crate) const fn unsettled(partition: &QueuePartition) -> u64 {
    ready(partition) + partition.unread + waiting(partition) + partition.acquired
}
