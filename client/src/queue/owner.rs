//! The owner of a queue.

use tidelog_proto::api::v1::queues_client;
use tidelog_proto::api::{FieldError, v1};
use tidelog_proto::security::Name;

use super::definition::Queue;
use super::error::QueueError;
use crate::cluster::Target;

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
