//! Looks up many queues with few calls.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tidelog_proto::api::TopicSelector;
use tidelog_proto::api::v1::{self, broker_client, queues_client};
use tokio::time::{Instant, sleep, timeout_at};

use super::Client;
use crate::cluster::Target;
use crate::queue::list_pages;
use crate::{BrokerId, CallError, QueueDescription, QueueListing, TopicName};

/// The number of queues or topics in a request.
const NAMES_MAX: usize = 1000;

/// How many calls about single queues run at a time.
const CALLS_MAX: usize = 32;

impl Client {
    /// Describes queues, with one call to each leader for every 1,000. Returns them by name.
    ///
    /// Omits a queue unless all its partitions are described within `timeout`, so that no sum is partial.
    /// [`Queue::describe`](crate::Queue::describe) tells the cause.
    pub async fn describe_queues(
        &self,
        queues: &[&QueueListing],
        timeout: Duration,
    ) -> BTreeMap<String, QueueDescription> {
        // Unlike an addition, this cannot overflow.
        let deadline = sleep(timeout).deadline();
        let mut described = self.describe_together(queues, deadline).await;
        // These have a new leader.
        let mut lookups = Vec::new();
        for queue in queues.iter().filter(|queue| !described.contains_key(&queue.name)) {
            lookups.push(self.describe_alone(queue));
        }
        let mut answers = stream::iter(lookups).buffer_unordered(CALLS_MAX);
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            described.extend(answer);
        }
        described
    }

    /// Lists the queues that may have schedules.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn scheduled_queues(&self) -> Result<Vec<QueueListing>, CallError> {
        Ok(list_pages(&self.cluster, true).await?.into_iter().map(QueueListing::from).collect())
    }

    async fn describe_together(
        &self,
        queues: &[&QueueListing],
        deadline: Instant,
    ) -> BTreeMap<String, QueueDescription> {
        let Ok(Ok(topics)) = timeout_at(deadline, self.partitions_of(queues)).await else { return BTreeMap::new() };
        let mut led = BTreeMap::<u32, BTreeSet<String>>::new();
        for queue in queues {
            for leader in topics.get(&queue.topic).into_iter().flatten().filter_map(|it| it.leader_id) {
                led.entry(leader).or_default().insert(queue.name.clone());
            }
        }
        let calls = led.into_iter().map(|(leader, names)| self.describe_at(BrokerId::new(leader), names, deadline));
        let mut answers = BTreeMap::<String, Vec<_>>::new();
        for queue in join_all(calls).await.into_iter().flatten() {
            answers.entry(queue.name).or_default().extend(queue.description);
        }
        let complete = queues.iter().filter_map(|queue| {
            let described = QueueDescription::merge(answers.remove(&queue.name)?);
            let numbers = topics.get(&queue.topic)?.iter().map(|it| it.partition);
            numbers.eq(described.partitions.iter().map(|it| it.partition)).then(|| (queue.name.clone(), described))
        });
        complete.collect()
    }

    /// Looks up the partitions of the queues' topics. Bypasses the cache, which would keep refreshing them all.
    async fn partitions_of(
        &self,
        queues: &[&QueueListing],
    ) -> Result<BTreeMap<String, Vec<v1::PartitionMetadata>>, CallError> {
        let names: BTreeSet<_> = queues.iter().flat_map(|queue| TopicName::new(queue.topic.as_str())).collect();
        let topics: Vec<_> = names.into_iter().map(|name| v1::TopicRef::from(&TopicSelector::Name(name))).collect();
        let mut partitions = BTreeMap::new();
        for topics in topics.chunks(NAMES_MAX) {
            let request = v1::MetadataRequest { topics: topics.to_vec(), ..v1::MetadataRequest::default() };
            let answer = self.cluster.call(Target::Any, broker_client::METADATA, request).await?;
            partitions.extend(answer.topics.into_iter().map(|topic| (topic.name, topic.partitions)));
        }
        Ok(partitions)
    }

    /// Returns what a leader reports until its first failure.
    async fn describe_at(
        &self,
        leader: BrokerId,
        names: BTreeSet<String>,
        deadline: Instant,
    ) -> Vec<v1::DescribedQueue> {
        let mut described = Vec::new();
        for names in Vec::from_iter(names).chunks(NAMES_MAX) {
            let request = v1::DescribeQueuesRequest { names: names.to_vec() };
            let call = self.cluster.call_once(Target::Broker(leader), 0, queues_client::DESCRIBE_QUEUES, request);
            let Ok(Ok(answer)) = timeout_at(deadline, call).await else { break };
            described.extend(answer.queues);
        }
        described
    }

    async fn describe_alone(&self, listing: &QueueListing) -> Option<(String, QueueDescription)> {
        let queue = self.listed_queue(listing.clone()).ok()?;
        let described = queue.describe().await.ok()?;
        queue.missing_partitions(&described).ok()?.is_empty().then(|| (listing.name.clone(), described))
    }
}
