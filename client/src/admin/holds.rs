//! Lists the queues that keep a topic's records beyond its retention.

use std::time::Duration;

use tidelog_proto::api::v1::admin_client;
use tidelog_proto::api::{FieldError, v1};

use super::{Admin, AdminError, Subject, only, topic_name, topic_ref};
use crate::cluster::Target;

/// A queue that keeps its unsettled records beyond the retention of their topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetentionHold {
    /// The queue; `None` if the caller may neither describe it nor alter the topic's configs.
    pub queue: Option<String>,
    /// The queue's owner; `None` if it has none, or `queue` is `None`.
    pub owner: Option<String>,
    /// How long records are kept beyond `retention_ms` until they become dead letters.
    pub duration: Duration,
    /// Whether the queue writes no dead letters because its owner lacks permissions. It then keeps its dead records
    /// until `duration_max` ends.
    pub is_suspended: bool,
    /// How long records are kept beyond `retention_ms` if they cannot become dead letters.
    pub duration_max: Duration,
}

impl Admin {
    /// Lists the holds of queues on a topic's records, ordered by the name of the queue.
    ///
    /// # Errors
    /// See [`Admin::describe_topic`].
    pub async fn retention_holds(&self, topic: &str) -> Result<Vec<RetentionHold>, AdminError> {
        let name = topic_name(topic)?;
        let request = v1::DescribeTopicsRequest { topics: vec![topic_ref(&name)] };
        let hold = |v1::RetentionHold { queue, owner, hold_ms, is_suspended, hold_max_ms }| RetentionHold {
            queue,
            owner,
            duration: Duration::from_millis(hold_ms),
            is_suspended,
            duration_max: Duration::from_millis(hold_max_ms),
        };
        let read = |answer: v1::DescribeTopicsResponse| match only(answer.results)?.result {
            None => Err(FieldError::Missing { field: "results.result" }.into()),
            Some(v1::describe_topics_result::Result::Error(error)) => Err((*error).into()),
            Some(v1::describe_topics_result::Result::Topic(topic)) => Ok(topic.holds.into_iter().map(hold).collect()),
        };
        self.about(Subject::Topic(name), Target::Any, admin_client::DESCRIBE_TOPICS, request, read).await
    }
}
