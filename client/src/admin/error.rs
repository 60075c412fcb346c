//! Errors of [`Admin`](crate::Admin).

use std::fmt;

use tidelog_proto::group::GroupNameError;
use tidelog_proto::ids::{BrokerId, PartitionId, TopicName, TopicNameError};

use crate::error::broker::AboutTopic;
use crate::{BrokerError, CallError};

/// What a request is about.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum Subject {
    /// The cluster as a whole.
    Cluster,
    /// A topic.
    Topic(TopicName),
    /// A partition.
    Partition(TopicName, PartitionId),
    /// A broker.
    Broker(BrokerId),
    /// A consumer group.
    Group(String),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("the cluster"),
            Self::Topic(topic) => write!(f, "topic {topic}"),
            Self::Partition(topic, partition) => write!(f, "{topic}/{partition}"),
            Self::Broker(broker) => write!(f, "broker {broker}"),
            Self::Group(group_id) => write!(f, "group {group_id}"),
        }
    }
}

/// An administrative request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum AdminError {
    /// The name of the topic is invalid.
    #[error("topic {topic:?}: {error}")]
    TopicName {
        /// The invalid name.
        topic: String,
        /// The naming rule that the name violates.
        error: TopicNameError,
    },
    /// The name of the group is invalid.
    #[error("group {group_id:?}: {error}")]
    GroupName {
        /// The invalid name.
        group_id: String,
        /// The naming rule that the name violates.
        error: GroupNameError,
    },
    /// The gRPC call itself failed. The broker may have made the requested change nevertheless.
    #[error("{0}")]
    Call(CallError),
    /// A broker refused the request. Nothing was changed.
    #[error(fmt = fmt_refused)]
    Refused {
        /// The subject of the request.
        subject: Subject,
        /// The broker's error.
        error: BrokerError,
    },
}

fn fmt_refused(subject: &Subject, error: &BrokerError, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match subject {
        Subject::Topic(topic) => write!(f, "{}", AboutTopic(topic, error)),
        _ => write!(f, "{subject}: {error}"),
    }
}

impl AdminError {
    /// Checks whether the same request may succeed later. The client has already retried within its request timeout.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::TopicName { .. } | Self::GroupName { .. } => false,
            Self::Call(error) => error.is_retriable(),
            Self::Refused { error, .. } => error.is_retriable(),
        }
    }
}
