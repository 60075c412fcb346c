//! All that a listing tells about a queue.

use tidelog_proto::api::v1;

use super::definition::{QueueListing, QueueOwner, queue_messages};
use crate::CallError;
use crate::cluster::Cluster;

/// A queue, with those who are responsible for it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueDetails {
    /// Its definition.
    pub listing: QueueListing,
    /// What [`Queue::owner`](super::Queue::owner) returns for it.
    pub owner: Option<QueueOwner>,
    /// The protocol whose clients and policies define the queue, such as `amqp`.
    pub managed_by: Option<String>,
    /// Whether that protocol has created the topic for the queue, and deletes both together.
    pub owns_topic: bool,
}

/// Lists all queues, ordered by name.
pub(crate) async fn list_queue_details(cluster: &Cluster) -> Result<Vec<QueueDetails>, CallError> {
    let details = |mut queue: v1::QueueListing| QueueDetails {
        owner: queue.owner.take().map(|user| QueueOwner { user, suspension: queue.suspension.take() }),
        managed_by: queue.managed_by.take(),
        owns_topic: queue.owns_topic,
        listing: queue.into(),
    };
    Ok(queue_messages(cluster).await?.into_iter().map(details).collect())
}
