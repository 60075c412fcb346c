//! The queues of a topic, for the commands that delete them or leave them out.

use std::fmt;

use serde::{Deserialize, Serialize};
use tidelog_client::{Client, QueueError};

use crate::views::queues::{LOOKUP_TIMEOUT, Queues, Summary, unsettled};
use crate::views::text::{Counted, printable};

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
        let queue = |summary: Summary| {
            let backlog = summary.sum(unsettled);
            Self { queue: summary.listing.name, backlog, dead_letter_topic: summary.listing.dead_letter_topic }
        };
        Ok(queues.summaries(&own, LOOKUP_TIMEOUT).await.into_iter().map(queue).collect())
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
