//! Looks up and validates the partition and the brokers given on the command line.

use tidelog_client::{Admin, PartitionDescription};
use tidelog_command::error::{CommandError, UsageError};
use tidelog_command::views::error::RequestError;

/// Parses a partition written as `topic/number`.
pub(crate) fn named_partition(text: &str) -> Result<(&str, u32), UsageError> {
    let named = text.rsplit_once('/').and_then(|(topic, number)| Some((topic, number.parse().ok()?)));
    named.ok_or_else(|| UsageError::Partition { text: text.to_owned() })
}

/// Finds a partition.
///
/// # Errors
/// The topic does not exist, or it has no such partition.
pub(super) async fn describe(admin: &Admin, topic: &str, number: u32) -> Result<PartitionDescription, CommandError> {
    let partitions = admin.describe_topic(topic).await?.partitions;
    let partition_count = partitions.len();
    let found = partitions.into_iter().find(|partition| partition.partition.get() == number);
    let topic = topic.to_owned();
    Ok(found.ok_or(RequestError::UnknownPartition { topic, partition: number, partition_count })?)
}

/// Checks that all brokers belong to the cluster.
///
/// # Errors
/// Returns [`CommandError::NotAMember`] for the first broker that is not a member.
pub(super) async fn check_members(admin: &Admin, brokers: &[u32]) -> Result<(), CommandError> {
    if brokers.is_empty() {
        return Ok(());
    }
    let members = admin.describe_cluster().await?.brokers;
    match brokers.iter().copied().find(|broker| members.iter().all(|member| member.id.get() != *broker)) {
        None => Ok(()),
        Some(broker) => {
            let address = members.into_iter().next().map_or_default(|member| member.address);
            Err(CommandError::NotAMember { broker, address })
        }
    }
}
