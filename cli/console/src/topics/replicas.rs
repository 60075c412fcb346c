//! The state of replicas, as their brokers report it. Pages take a partition's overall state from its leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use maud::{Html, html};
use tidelog_client::{Admin, BrokerId, PartitionDescription, ReplicaDescription, TopicDescription, TopicId};
use tokio::time::timeout;

use crate::components::number::number;

/// How long the page waits for a broker to describe topics.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of concurrent requests to one broker for topic descriptions.
const LOOKUPS_MAX: usize = 8;

/// Replicas by topic, partition and broker.
pub(super) struct Replicas(BTreeMap<Key, ReplicaDescription>);

type Key = (TopicId, u32, BrokerId);

/// Returns the number of offsets from the log start offset to the high watermark.
pub(super) fn records_in(replica: &ReplicaDescription) -> u64 {
    replica.high_watermark.get().saturating_sub(replica.log_start_offset.get())
}

/// Asks one broker for the state of its replicas of `topics`.
async fn ask(admin: &Admin, broker: BrokerId, topics: Vec<&TopicDescription>) -> Vec<(Key, ReplicaDescription)> {
    let mut replicas = Vec::new();
    for topics in topics.chunks(LOOKUPS_MAX) {
        let asked: Vec<_> = topics.iter().map(|topic| admin.describe_topic_at(topic.name.as_str(), broker)).collect();
        // Give up on this broker at the first timeout. If it is offline, every remaining chunk of topics would time out
        // too.
        let Ok(answers) = timeout(ANSWER_TIMEOUT, join_all(asked)).await else { break };
        for topic in answers.into_iter().flatten() {
            let held =
                topic.partitions.iter().filter_map(|it| Some(((topic.id, it.partition.get(), broker), it.replica?)));
            replicas.extend(held);
        }
    }
    replicas
}

impl Replicas {
    /// Fetches the state of every replica of a topic.
    pub(super) async fn of_holders(admin: &Admin, topic: &TopicDescription) -> Self {
        Self::ask(admin, std::slice::from_ref(topic), |partition| partition.replicas.clone()).await
    }

    /// Fetches the state of the leader replica for every partition in `topics`.
    pub(super) async fn of_leaders(admin: &Admin, topics: &[TopicDescription]) -> Self {
        Self::ask(admin, topics, |partition| partition.leader.into_iter().collect()).await
    }

    async fn ask(
        admin: &Admin,
        topics: &[TopicDescription],
        holders: impl Fn(&PartitionDescription) -> Vec<BrokerId>,
    ) -> Self {
        let mut asked: BTreeMap<BrokerId, Vec<&TopicDescription>> = BTreeMap::new();
        for topic in topics {
            let brokers: BTreeSet<BrokerId> = topic.partitions.iter().flat_map(&holders).collect();
            brokers.into_iter().for_each(|broker| asked.entry(broker).or_default().push(topic));
        }
        let asked: Vec<_> = asked.into_iter().map(|(broker, topics)| ask(admin, broker, topics)).collect();
        Self(join_all(asked).await.into_iter().flatten().collect())
    }

    fn at(
        &self,
        topic: &TopicDescription,
        partition: &PartitionDescription,
        broker: BrokerId,
    ) -> Option<&ReplicaDescription> {
        self.0.get(&(topic.id, partition.partition.get(), broker))
    }

    /// Returns the leader's replica; `None` if there is no leader or it does not answer.
    pub(super) fn leaders(
        &self,
        topic: &TopicDescription,
        partition: &PartitionDescription,
    ) -> Option<&ReplicaDescription> {
        self.at(topic, partition, partition.leader?)
    }

    /// Adds up a value of the leaders of all partitions; `None` if one of them is unknown.
    pub(super) fn sum(&self, topic: &TopicDescription, value: fn(&ReplicaDescription) -> u64) -> Option<u64> {
        topic.partitions.iter().map(|partition| self.leaders(topic, partition).map(value)).sum()
    }

    /// Lists the brokers that have a replica of a partition, each with its lag in offsets.
    pub(super) fn holders(&self, topic: &TopicDescription, partition: &PartitionDescription) -> Html {
        let end = |broker: BrokerId| self.at(topic, partition, broker).map(|replica| replica.log_end_offset.get());
        let leaders_end = partition.leader.and_then(end);
        let lacks = |end: u64| leaders_end.map_or(0, |leaders_end| leaders_end.saturating_sub(end));
        html! {
            @for (place, broker) in partition.replicas.iter().enumerate() {
                @if place > 0 { ", " }
                (broker)
                @match end(*broker) {
                    None => { span.problem { " offline" } },
                    Some(end) if lacks(end) > 0 => { span.hint { " lag " (number(lacks(end))) } },
                    Some(_) => {},
                }
            }
            @if partition.is_moving { " (moving)" }
        }
    }
}
