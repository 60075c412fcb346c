//! Sums a queue's record counts over its partitions.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_client::{Client, QueueDescription, QueueError, QueueListing, QueuePartition};
use tidelog_proto::queue::DLQ_SUFFIX;
use tokio::time::Instant;

use super::config;

/// How long a command waits for the counts of all queues, so that an offline partition cannot block the listing.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The queues of a cluster.
#[derive(Debug)]
pub struct Queues<'a> {
    client: &'a Client,
    /// The name, topic and configs of each queue, ordered by name.
    pub listings: Vec<QueueListing>,
    /// The names of the queues whose owners lack permissions.
    suspended: BTreeSet<String>,
}

/// A queue with the number of its records in each state.
#[derive(Debug)]
pub struct Summary {
    /// The name, topic and configs of the queue.
    pub listing: QueueListing,
    /// The state of the queue's partitions; `None` if any of them has no leader, or its leader does not answer.
    pub described: Option<QueueDescription>,
    /// The number of dead letters that are neither redriven nor dropped. `None` if the lookup failed, or if the queue
    /// has no dead-letter topic.
    pub dead_letters: Option<u64>,
    /// Whether the queue writes no dead letters, because its owner lacks permissions.
    pub is_suspended: bool,
}

impl<'a> Queues<'a> {
    /// Lists the queues that the user may see.
    ///
    /// # Errors
    /// The request fails.
    pub async fn list(client: &'a Client) -> Result<Self, QueueError> {
        let owned = client.queues_with_owners().await.map_err(QueueError::Call)?;
        let suspended = owned.iter().filter(|(_, owner)| owner.as_ref().is_some_and(|it| it.suspension.is_some()));
        let suspended = suspended.map(|(listing, _)| listing.name.clone()).collect();
        Ok(Self { client, listings: owned.into_iter().map(|(listing, _)| listing).collect(), suspended })
    }

    /// Returns the queue with this name.
    pub fn get(&self, name: &str) -> Option<&QueueListing> {
        self.listings.get(self.listings.binary_search_by_key(&name, |listing| listing.name.as_str()).ok()?)
    }

    /// Returns all queues except dead-letter queues.
    pub fn sources(&self) -> Vec<&QueueListing> {
        let holds_dead_letters = |queue: &QueueListing| {
            let source = queue.name.strip_suffix(DLQ_SUFFIX).and_then(|name| self.get(name));
            source.is_some_and(|source| source.dead_letter_topic.as_ref() == Some(&queue.topic))
        };
        self.listings.iter().filter(|queue| !holds_dead_letters(queue)).collect()
    }

    /// Looks up the record counts of `queues`. A count that does not arrive within `timeout` is left unknown.
    pub async fn summaries(&self, queues: &[&QueueListing], timeout: Duration) -> Vec<Summary> {
        let of_letters = queues.iter().filter_map(|queue| self.dead_letter_queue(queue));
        let all: Vec<_> = queues.iter().copied().chain(of_letters).collect();
        let described = self.client.describe_queues(&all, timeout).await;
        let mut summaries = Vec::new();
        for queue in queues {
            let letters = self.dead_letter_queue(queue).and_then(|letters| described.get(&letters.name));
            let dead_letters = letters.map(|letters| letters.partitions.iter().map(unsettled).sum());
            summaries.push(self.summary_of(queue, described.get(&queue.name).cloned(), dead_letters));
        }
        summaries.sort_by(|one, other| one.listing.name.cmp(&other.listing.name));
        summaries
    }

    /// Like [`Queues::summaries`], but returns the queues with the most unsettled records and dead letters first.
    pub async fn by_backlog(&self, queues: &[&QueueListing], timeout: Duration) -> Vec<Summary> {
        let mut summaries = self.summaries(queues, timeout).await;
        let size = |queue: &Summary| Some(queue.sum(unsettled)? + queue.dead_letters.unwrap_or_default());
        // A queue with unknown counts has a problem, so it comes first.
        summaries.sort_by_key(|queue| size(queue).map(Reverse));
        summaries
    }

    /// Looks up the counts of one queue.
    pub async fn summary(&self, queue: &QueueListing, deadline: Instant) -> Summary {
        let (described, dead_letters) =
            tokio::join!(self.describe(queue, deadline), self.dead_letters(queue, deadline));
        self.summary_of(queue, described, dead_letters)
    }

    /// Combines the counts that were looked up for a queue.
    pub fn summary_of(
        &self,
        queue: &QueueListing,
        described: Option<QueueDescription>,
        dead_letters: Option<u64>,
    ) -> Summary {
        Summary { listing: queue.clone(), described, dead_letters, is_suspended: self.suspended.contains(&queue.name) }
    }

    /// Checks whether all counts of a queue are known, including that of its dead letters.
    pub fn is_complete(&self, queue: &Summary) -> bool {
        queue.described.is_some() && (queue.dead_letters.is_some() || self.dead_letter_queue(&queue.listing).is_none())
    }

    /// Counts the dead letters of a queue: see [`Summary::dead_letters`].
    pub async fn dead_letters(&self, queue: &QueueListing, deadline: Instant) -> Option<u64> {
        Some(self.describe(self.dead_letter_queue(queue)?, deadline).await?.partitions.iter().map(unsettled).sum())
    }

    fn dead_letter_queue(&self, queue: &QueueListing) -> Option<&QueueListing> {
        self.get(&format!("{}{DLQ_SUFFIX}", queue.name)).filter(|_| queue.dead_letter_topic.is_some())
    }

    /// Describes all partitions of a queue, or none: a sum over some of them would pass for the total.
    async fn describe(&self, queue: &QueueListing, deadline: Instant) -> Option<QueueDescription> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        self.client.describe_queues(&[queue], timeout).await.remove(&queue.name)
    }
}

impl Summary {
    /// Sums `count` over all partitions of the queue; `None` if they could not be described.
    pub fn sum(&self, count: fn(&QueuePartition) -> u64) -> Option<u64> {
        Some(self.described.as_ref()?.partitions.iter().map(count).sum())
    }

    /// Returns the number of members; `None` if the queue could not be described.
    pub fn member_count(&self) -> Option<u64> {
        Some(self.described.as_ref()?.members.len() as u64)
    }

    /// Returns the age of the oldest unsettled record that is not delayed.
    pub fn oldest_age_ms(&self) -> Option<u64> {
        self.described.as_ref()?.partitions.iter().filter_map(|partition| partition.oldest_age_ms).max()
    }

    /// Checks whether deliveries are paused.
    pub fn is_paused(&self) -> bool {
        config(&self.listing, "paused") == "true"
    }

    /// Returns the queue's delivery state: `active`, `paused`, `restoring`, `suspended`, `full` or `unknown`.
    pub fn state(&self) -> &'static str {
        match self.sum(|partition| partition.is_full.into()) {
            None => "unknown",
            Some(_) if self.is_paused() => "paused",
            Some(_) if config(&self.listing, "paused") == "restoring" => "restoring",
            Some(_) if self.is_suspended => "suspended",
            Some(0) => "active",
            Some(_) => "full",
        }
    }
}

/// Counts the records that can be delivered as soon as a member asks for them.
pub const fn ready(partition: &QueuePartition) -> u64 {
    partition.ready()
}

/// Counts the records that are delayed, waiting for a retry, or blocked by an earlier record with the same key.
pub const fn waiting(partition: &QueuePartition) -> u64 {
    partition.delayed + partition.backoff + partition.blocked
}

/// Counts the records that members may still have to process, including the unread ones.
pub const fn unsettled(partition: &QueuePartition) -> u64 {
    ready(partition) + partition.unread + waiting(partition) + partition.acquired
}
