//! Changes replication factors, and lists the moves of partitions that are in progress.

use tidelog_proto::api::v1::admin_client;
use tidelog_proto::api::{FieldError, v1};
use tidelog_proto::ids::{BrokerId, PartitionId};

use super::{Admin, AdminError, Subject, done, only, topic_name, topic_ref};
use crate::cluster::Target;

/// A partition whose replicas are being moved or rebuilt.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionMove {
    /// The number of the partition.
    pub partition: PartitionId,
    /// The brokers whose replicas have not caught up yet.
    pub joining: Vec<BrokerId>,
    /// The brokers that are no longer assigned, but keep their replicas until the move ends.
    pub leaving: Vec<BrokerId>,
}

impl Admin {
    /// Changes the number of replicas of all partitions of a topic. The cluster chooses the brokers.
    ///
    /// Returns when the change is committed. The data moves in the background, until [`Admin::partition_moves`] lists
    /// no partition.
    ///
    /// # Errors
    /// If too few brokers are online and have disk space, a partition has no majority online, or the cluster version is
    /// below 4. No partition is changed then.
    pub async fn set_replication_factor(&self, topic: &str, replication_factor: u32) -> Result<(), AdminError> {
        self.send_replication_factor(topic, replication_factor, false).await
    }

    /// Checks whether [`Admin::set_replication_factor`] would succeed, and changes nothing.
    ///
    /// # Errors
    /// As for that call.
    pub async fn validate_replication_factor(&self, topic: &str, replication_factor: u32) -> Result<(), AdminError> {
        self.send_replication_factor(topic, replication_factor, true).await
    }

    /// Lists the partitions of a topic that are moving.
    ///
    /// # Errors
    /// If the topic does not exist, or no broker answers.
    pub async fn partition_moves(&self, topic: &str) -> Result<Vec<PartitionMove>, AdminError> {
        let name = topic_name(topic)?;
        let request = v1::DescribeTopicsRequest { topics: vec![topic_ref(&name)] };
        let read = |answer: v1::DescribeTopicsResponse| match only(answer.results)?.result {
            None => Err(FieldError::Missing { field: "results.result" }.into()),
            Some(v1::describe_topics_result::Result::Error(error)) => Err((*error).into()),
            Some(v1::describe_topics_result::Result::Topic(topic)) => {
                Ok(topic.partitions.into_iter().filter_map(move_of).collect())
            }
        };
        self.about(Subject::Topic(name), Target::Any, admin_client::DESCRIBE_TOPICS, request, read).await
    }

    async fn send_replication_factor(
        &self,
        topic: &str,
        replication_factor: u32,
        validate_only: bool,
    ) -> Result<(), AdminError> {
        let name = topic_name(topic)?;
        let request =
            v1::SetReplicationFactorRequest { topic: Some(topic_ref(&name)), replication_factor, validate_only };
        let read = |answer: v1::SetReplicationFactorResponse| done(answer.error);
        self.about(Subject::Topic(name), Target::Any, admin_client::SET_REPLICATION_FACTOR, request, read).await
    }
}

fn move_of(partition: v1::PartitionDescription) -> Option<PartitionMove> {
    let metadata = partition.metadata.filter(|metadata| metadata.moving)?;
    Some(PartitionMove {
        partition: PartitionId::new(metadata.partition),
        joining: partition.joining_ids.into_iter().map(BrokerId::new).collect(),
        leaving: partition.leaving_ids.into_iter().map(BrokerId::new).collect(),
    })
}
