//! The admin client. Topics, configs, records, groups, transactions, brokers, users and access each have a submodule.

pub(crate) mod access;
mod cluster;
mod cluster_configs;
mod configs;
pub(crate) mod difference;
mod error;
mod groups;
pub(crate) mod holds;
pub(crate) mod lookups;
pub(crate) mod mirrors;
pub(crate) mod moves;
pub(crate) mod offset_check;
mod offsets;
mod records;
#[cfg(test)]
mod tests;
pub(crate) mod tier;
mod topics;
pub(crate) mod transactions;
pub(crate) mod uploads;
pub(crate) mod users;

use std::sync::Arc;

pub use cluster::{
    Alert, BrokerDescription, BrokerRemoval, BrokerStatus, ClusterDescription, ClusterUpgrade, DataDirStatus,
    DiskCheck, Election, ReplicaDamage, ReplicaState, Traffic, TroubledPartition,
};
pub use cluster_configs::ClusterConfig;
pub use configs::{ConfigChange, ConfigEntry, ConfigSource};
pub use error::{AdminError, Subject};
pub use groups::{CommittedOffset, GroupDescription, GroupLag, GroupListing, GroupMember, GroupPartition};
pub use lookups::OffsetSpec;
pub use offsets::{CheckedOffset, Lag, OffsetCommit, ReaderPlace};
pub use records::ListedOffset;
use tidelog_proto::api::grpc::{Method, Payload};
use tidelog_proto::api::{FieldError, TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::TopicName;
pub use topics::{CreatedTopic, NewTopic, PartitionDescription, ReplicaDescription, TopicDescription, TopicListing};

use crate::cluster::{Cluster, Target};
use crate::{BrokerError, CallError};

/// Manages topics, configs, records, consumer groups, brokers, users and their permissions.
///
/// Retriable failures are retried within the client's request timeout; an unknown topic is reported without a retry. If
/// a response is lost, the retry may be refused because the first try has already made the change, for example with
/// `UNKNOWN_TOPIC_OR_PARTITION` for a deletion. A change may reach some brokers a moment later than others.
#[derive(Clone, Debug)]
pub struct Admin {
    cluster: Arc<Cluster>,
}

impl Admin {
    pub(crate) const fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// Sends a request about one topic, partition, broker or group, or about the cluster. Retries on any retriable
    /// error, including errors reported inside the response body. `read` parses the response.
    async fn about<Q: Payload, T, A: Send>(
        &self,
        subject: Subject,
        target: Target<'_>,
        method: Method<Q, T>,
        request: Q,
        read: impl Fn(T) -> Result<A, Refusal> + Sync,
    ) -> Result<A, AdminError> {
        let cluster = &self.cluster;
        let request: Arc<dyn Payload> = Arc::new(request);
        let answer = cluster.retried(target, |tries| {
            let sent = cluster.send(target, tries, method.path(), Arc::clone(&request));
            async {
                let (from, response) = match sent.await {
                    Err(CallError::Refused { error, .. }) if is_final(&error) => return Ok(Err(error)),
                    answer => answer?,
                };
                let address = || cluster.bootstrap_text();
                match read(method.decode(response).map_err(|status| cluster.connections.error(&from, &status))?) {
                    Ok(value) => Ok(Ok(value)),
                    Err(Refusal::Field(error)) => Err(CallError::Malformed { address: address(), error }),
                    Err(Refusal::Broker(error)) if is_final(&error) => Ok(Err(error)),
                    Err(Refusal::Broker(error)) => Err(CallError::Refused { address: address(), error }),
                }
            }
        });
        let error = match answer.await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) | Err(CallError::Refused { error, .. }) => error,
            Err(error) => return Err(AdminError::Call(error)),
        };
        Err(self.refused(subject, error).await)
    }

    /// Sends a change of users, rules, tokens or access settings.
    async fn change_security<Q: Payload>(
        &self,
        method: Method<Q, v1::SecurityChanged>,
        request: Q,
    ) -> Result<(), AdminError> {
        self.about(Subject::Cluster, Target::Any, method, request, |_| Ok(())).await
    }

    /// Returns the error of a refused request. `UNKNOWN_TOPIC_OR_PARTITION` is ambiguous, so this refreshes the
    /// metadata to report whether the topic or only the partition is missing.
    async fn refused(&self, subject: Subject, error: BrokerError) -> AdminError {
        let Subject::Partition(topic, partition) = &subject else { return AdminError::Refused { subject, error } };
        let is_found = error.code == Some(ErrorCode::UnknownTopicOrPartition)
            && self.cluster.metadata.find(topic.clone()).await.is_ok();
        match self.cluster.metadata.known_topic(topic.as_str()) {
            None if is_found => AdminError::Refused { subject: Subject::Topic(topic.clone()), error },
            Some(known) if is_found && partition.get() as usize >= known.partitions.len() => {
                let error = BrokerError::unknown_partition(topic, *partition, known.partitions.len());
                AdminError::Refused { subject, error }
            }
            _ => AdminError::Refused { subject, error },
        }
    }
}

/// Why a response yields no result: the broker reported an error, or a field is missing or invalid.
enum Refusal {
    Broker(BrokerError),
    Field(FieldError),
}

impl From<v1::Error> for Refusal {
    fn from(error: v1::Error) -> Self {
        Self::Broker(error.into())
    }
}

impl From<FieldError> for Refusal {
    fn from(error: FieldError) -> Self {
        Self::Field(error)
    }
}

/// Checks whether a retry is pointless. An unknown topic is not retried, because its name was most likely misspelt.
fn is_final(error: &BrokerError) -> bool {
    !error.is_retriable() || matches!(error.code, Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId))
}

fn topic_name(topic: &str) -> Result<TopicName, AdminError> {
    TopicName::new(topic).map_err(|error| AdminError::TopicName { topic: topic.to_owned(), error })
}

/// Converts a topic name to the `TopicRef` by which requests identify a topic.
fn topic_ref(topic: &TopicName) -> v1::TopicRef {
    v1::TopicRef::from(&TopicSelector::Name(topic.clone()))
}

/// Converts the optional error of an answer to a result.
fn done(error: Option<v1::Error>) -> Result<(), Refusal> {
    error.map_or(Ok(()), |error| Err(error.into()))
}

/// Returns the only result of a single-item request.
fn only<T>(results: Vec<T>) -> Result<T, FieldError> {
    results.into_iter().next().ok_or(FieldError::Missing { field: "results" })
}
