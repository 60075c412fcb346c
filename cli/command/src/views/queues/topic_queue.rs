//! The queues of a topic, for the commands and forms that affect them.

use std::fmt;

use serde::{Deserialize, Serialize};
use tidelog_client::{Client, QueueError, QueueListing};

use crate::views::queues::{LOOKUP_TIMEOUT, Queues, Summary, config, unsettled};
use crate::views::text::{Counted, listed, printable};

/// A queue of a topic. The fields are those of the JSON output, and of `backup.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicQueue {
    /// The name of the queue.
    pub queue: String,
    /// The number of unsettled records; `None` if the leader of any partition did not answer.
    pub backlog: Option<u64>,
    /// The topic for its dead letters, if it has one.
    pub dead_letter_topic: Option<String>,
}

impl TopicQueue {
    /// Returns the queues of a topic that the user may see, by name.
    ///
    /// # Errors
    /// The queues cannot be listed.
    pub async fn list(client: &Client, topic: &str) -> Result<Vec<Self>, QueueError> {
        let queues = Queues::list(client).await?;
        let own: Vec<_> = queues.listings.iter().filter(|queue| queue.topic == topic).collect();
        if own.is_empty() {
            return Ok(Vec::new());
        }
        Ok(queues.summaries(&own, LOOKUP_TIMEOUT).await.into_iter().map(Self::from).collect())
    }
}

impl Queues<'_> {
    /// Returns the names of the queues of other topics that write their dead letters to `topic`.
    pub fn writing_to(&self, topic: &str) -> Vec<String> {
        let writes = |queue: &&QueueListing| queue.dead_letter_topic.as_deref() == Some(topic) && queue.topic != topic;
        self.listings.iter().filter(writes).map(|queue| queue.name.clone()).collect()
    }

    /// Describes what the queues of a topic lose if it gets more partitions, which moves keys to other partitions.
    pub async fn partition_warnings(&self, topic: &str) -> Vec<String> {
        let mut own = self.sources();
        own.retain(|queue| queue.topic == topic);
        let deduplicating = own.iter().filter(|queue| config(queue, "dedup_window_ms") != "0");
        let deduplicating = listed(deduplicating.map(|queue| printable(&queue.name)));
        own.retain(|queue| config(queue, "order") == "key");
        let mut warnings = Vec::new();
        for summary in self.summaries(&own, LOOKUP_TIMEOUT).await {
            let queue = TopicQueue::from(summary);
            if queue.backlog != Some(0) {
                warnings.push(format!(
                    "{queue} orders records by key, but new records can overtake those of this backlog; to prevent \
                     that, stop the producers until the backlog is 0"
                ));
            }
        }
        if !deduplicating.is_empty() {
            warnings.push(format!(
                "for the length of dedup_window_ms, a repeated message ID can reach another partition and be delivered \
                 again by these queues: {deduplicating}"
            ));
        }
        warnings
    }
}

impl From<Summary> for TopicQueue {
    fn from(summary: Summary) -> Self {
        let backlog = summary.sum(unsettled);
        Self { queue: summary.listing.name, backlog, dead_letter_topic: summary.listing.dead_letter_topic }
    }
}

impl fmt::Display for TopicQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "queue {}", printable(&self.queue))?;
        match self.backlog {
            Some(records) => write!(f, " (backlog: {})", Counted(records, "record", "records")),
            None => f.write_str(" (backlog unknown)"),
        }
    }
}
