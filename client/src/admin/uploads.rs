//! Describes what the partitions of a topic have in the object store.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_proto::api::v1::admin_client;
use tidelog_proto::api::{self, v1};
use tidelog_proto::ids::{BrokerId, Offset, PartitionId};

use super::{Admin, TopicDescription, topic_ref};
use crate::cluster::Target;

/// The tiered storage of a partition, as its leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierDescription {
    /// The number of the partition.
    pub partition: PartitionId,
    /// The first offset on the leader's disk, inclusive. Earlier records are read from the object store.
    pub local_start_offset: Offset,
    /// The exclusive end of the offsets that are uploaded or deleted.
    pub uploaded_end_offset: Offset,
    /// The size of the partition's objects.
    pub stored_bytes: u64,
    /// The size of the segments that are not uploaded yet.
    pub waiting_bytes: u64,
    /// Why the leader cannot upload or delete objects; `None` if it can.
    pub fault: Option<String>,
}

impl Admin {
    /// Asks the leaders of a topic for its tiered storage, and returns it ordered by partition.
    ///
    /// The result is empty if the topic has never been tiered. It lacks the partitions whose leader gives no answer
    /// within `timeout`.
    pub async fn describe_tier(&self, topic: &TopicDescription, timeout: Duration) -> Vec<TierDescription> {
        let leaders: BTreeSet<BrokerId> = topic.partitions.iter().filter_map(|partition| partition.leader).collect();
        let mut calls = Vec::new();
        for leader in leaders {
            calls.push(self.tier_at(topic, leader, timeout));
        }
        let mut described: Vec<TierDescription> = join_all(calls).await.into_iter().flatten().flatten().collect();
        described.sort_by_key(|tier| tier.partition);
        described
    }

    /// Returns the partitions that `leader` leads; `None` if it does not answer.
    async fn tier_at(
        &self,
        topic: &TopicDescription,
        leader: BrokerId,
        timeout: Duration,
    ) -> Option<Vec<TierDescription>> {
        let request = v1::DescribeTopicsRequest { topics: vec![topic_ref(&topic.name)] };
        let call = self.cluster.call_once(Target::Broker(leader), 0, admin_client::DESCRIBE_TOPICS, request);
        let mut answer = tokio::time::timeout(timeout, call).await.ok()?.ok()?;
        let v1::describe_topics_result::Result::Topic(there) = answer.results.pop()?.result? else { return None };
        let led = topic.partitions.iter().zip(there.partitions).filter(|(known, _)| known.leader == Some(leader));
        Some(led.filter_map(|(known, there)| read(known.partition, there.replica?.tier?)).collect())
    }
}

fn read(partition: PartitionId, tier: v1::TierDescription) -> Option<TierDescription> {
    Some(TierDescription {
        partition,
        local_start_offset: api::offset("tier.local_start_offset", tier.local_start_offset).ok()?,
        uploaded_end_offset: api::offset("tier.uploaded_end_offset", tier.uploaded_end_offset).ok()?,
        stored_bytes: tier.stored_bytes,
        waiting_bytes: tier.waiting_bytes,
        fault: tier.fault,
    })
}
