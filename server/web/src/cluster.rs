//! Reaches topics and queues for the callers of the API, always with a permit. [`Cluster`] finds them and their leaders
//! here; `locate`, `page`, `jobs` and `backlog` each add the calls of one kind.

mod backlog;
pub(crate) mod encoded;
pub(crate) mod jobs;
pub(crate) mod key_index;
pub(crate) mod locate;
pub(crate) mod once;
pub(crate) mod page;
pub(crate) mod reader;
mod search;
pub(crate) mod write;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FutureExt;
use tidelog_broker::access::permission::{NamedTopic, Permission, ReadGroup, ReadTopic};
use tidelog_broker::access::permit::Permit;
use tidelog_broker::data_plane::ended;
use tidelog_broker::queues::QueueTasks;
use tidelog_broker::replicas::Node;
use tidelog_client::{BrokerId, Consumer, PartitionId, TopicName};
use tidelog_link::{OwnClient, ProtocolContext};
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1::{self, admin_client};
use tidelog_proto::group::GroupId;
use tidelog_raft::metadata::{MetadataState, Queue, Topic};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::failure::{Failure, Result, ensure, failure, unavailable};
use crate::metrics::Metrics;
use crate::shares::Shares;

/// How long a request waits for a leader.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);

/// How long one try of a call may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The JSON of large records that clients have yet to read takes at most this multiple of `in_flight_bytes_max`.
const ENCODED_FACTOR: u64 = 4;

/// How many bytes a reader fetches ahead. It is small, because a full page discards the rest.
const BUFFER_BYTES: u32 = 512 * 1024;

pub(crate) struct Cluster {
    pub(crate) protocol: Arc<ProtocolContext>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) metadata: watch::Receiver<MetadataState>,
    client: OwnClient,
    producers: write::Producers,
    once: once::OnceSender,
    pub(crate) keys: key_index::KeyIndex,
    pub(crate) pages: page::Pages,
    pub(crate) encoded: encoded::EncodedRecords,
    /// For each queue, limits the waiting calls that keep streams open to its leaders.
    watchers: Shares,
    /// For each queue, wakes the other waiting calls when one call leaves jobs behind.
    wakeups: Shares,
}

/// Paces the retries of one operation, and ends them [`PATIENCE`] after its start.
pub(crate) struct Retries(Instant);

impl Cluster {
    pub(crate) fn start(protocol: Arc<ProtocolContext>, metrics: Arc<Metrics>) -> Result<Self> {
        let client = OwnClient::new(&protocol, PATIENCE)?;
        protocol.watch_brokers();
        let metadata = protocol.node.metadata.state();
        let encoded_bytes_max = ENCODED_FACTOR * u64::from(protocol.node.config.in_flight_bytes_max);
        Ok(Self {
            encoded: encoded::EncodedRecords::new(metrics.unsent_record_bytes.clone(), encoded_bytes_max),
            once: once::OnceSender::new(&protocol),
            keys: key_index::KeyIndex::new(Arc::clone(&protocol)),
            protocol,
            metrics,
            metadata,
            client,
            producers: write::Producers::default(),
            pages: page::Pages::new(),
            watchers: Shares::new(jobs::WATCHERS_MAX),
            wakeups: Shares::new(0),
        })
    }

    pub(crate) fn node(&self) -> &Node {
        &self.protocol.node
    }

    pub(crate) fn queue_tasks(&self) -> &QueueTasks {
        &self.protocol.queues
    }

    pub(crate) fn id(&self) -> String {
        self.metadata.borrow().cluster_id().map_or_default(|id| id.to_string())
    }

    /// Waits until the broker begins to stop.
    pub(crate) async fn stopping(&self) {
        ended(&mut self.protocol.stopping.subscribe()).await;
    }

    /// Returns a topic, once the client knows all its partitions.
    pub(crate) async fn topic(&self, permit: &Permit<impl Permission<Target = NamedTopic>>) -> Result<Arc<Topic>> {
        self.find_topic(&permit.target().name).await
    }

    pub(crate) async fn queue(
        &self,
        permit: &Permit<impl Permission<Target = GroupId>>,
    ) -> Result<(Arc<Queue>, Arc<Topic>)> {
        self.find_queue(permit.target()).await
    }

    /// Returns the queue that a task or a receipt names. Another broker may have issued that from newer metadata, so
    /// this broker catches up if it does not know the partition or the queue's number.
    pub(crate) async fn queue_with(
        &self,
        permit: &Permit<ReadGroup>,
        partition: u32,
        number: Option<u32>,
    ) -> Result<(Arc<Queue>, Arc<Topic>)> {
        let (queue, topic) = self.queue(permit).await?;
        let is_known = partition < topic.partition_count() && number.is_none_or(|it| it == queue.number.get());
        self.catch_up_unless(&|_| is_known).await?;
        self.queue(permit).await
    }

    /// Catches up with the cluster's metadata, unless `is_there` finds what a request names. Another broker may have
    /// just created it, and callers do not retry after a 404.
    pub(crate) async fn catch_up_unless(&self, is_there: &(dyn Fn(&MetadataState) -> bool + Sync)) -> Result<()> {
        if is_there(&self.metadata.borrow()) {
            return Ok(());
        }
        let caught_up = timeout(CALL_TIMEOUT, self.catch_up()).boxed().await.unwrap_or_else(|late| Err(late.into()));
        caught_up.map_err(|failure| failure.at(&"this broker cannot tell whether its metadata is current"))
    }

    /// Like [`Cluster::catch_up_unless`], for a partition of an existing topic.
    pub(crate) async fn catch_up_with(&self, topic: &TopicName, partition: Option<u32>) -> Result<()> {
        let Some(partition) = partition else { return Ok(()) };
        self.catch_up_unless(&|state| state.topic_by_name(topic).is_none_or(|it| partition < it.partition_count()))
            .await
    }

    /// Checks that a topic still exists, and has no further partitions.
    pub(crate) fn is_current(&self, topic: &Topic) -> bool {
        self.metadata.borrow().topic(topic.id).is_some_and(|now| now.partitions.len() == topic.partitions.len())
    }

    /// Returns the leader of a partition, if this broker hears from it.
    pub(crate) fn leader(&self, topic: &Topic, partition: u32) -> Result<BrokerId> {
        let identity = LogIdentity { topic_id: topic.id, partition: PartitionId::new(partition) };
        let leader = self.node().leadership(identity).and_then(|it| it.leader);
        leader.filter(|id| !self.protocol.down.borrow().contains(id)).ok_or_else(|| no_leader(topic, partition))
    }

    /// Checks that this broker hears from the leader of each partition. If it leads one itself, it must hear from a
    /// majority of the voters: an idle leader that is cut off does not notice its successor.
    pub(crate) fn reaches(&self, topic: &Topic) -> bool {
        let current = self.metadata.borrow().topic(topic.id).cloned();
        let down = self.protocol.down.borrow().clone();
        partitions(current.as_deref().unwrap_or(topic)).all(|number| {
            let identity = LogIdentity { topic_id: topic.id, partition: PartitionId::new(number) };
            let has_majority = || down.is_empty() || self.node().keeps_majority(identity, |id| down.contains(&id));
            self.leader(topic, number).is_ok_and(|id| id != self.node().config.node_id || has_majority())
        })
    }

    /// Returns a random partition that has a leader.
    pub(crate) fn any_led_partition(&self, topic: &Topic) -> Option<u32> {
        let first = fastrand::u32(partitions(topic));
        let count = partitions(topic).end;
        (first..count).chain(0..first).find(|partition| self.leader(topic, *partition).is_ok())
    }

    /// Returns the brokers that lead partitions of a topic, each once.
    pub(crate) fn leaders(&self, topic: &Topic) -> Vec<BrokerId> {
        let mut leaders = Vec::new();
        for leader in partitions(topic).filter_map(|partition| self.leader(topic, partition).ok()) {
            leaders.extend((!leaders.contains(&leader)).then_some(leader));
        }
        leaders
    }

    /// Starts a reader of the partitions that have records before `ends`, or of all.
    pub(crate) async fn reader(
        &self,
        permit: &Permit<ReadTopic>,
        from: &[u64],
        ends: Option<&[u64]>,
    ) -> Result<Consumer> {
        self.client.read(permit, from, ends, BUFFER_BYTES).await.map_err(unavailable)
    }

    async fn find_topic(&self, name: &TopicName) -> Result<Arc<Topic>> {
        self.catch_up_unless(&|state| state.topic_by_name(name).is_some()).await?;
        let topic = self.metadata.borrow().topic_by_name(name).cloned().ok_or_else(|| {
            failure!(
                404,
                UnknownTopicOrPartition,
                "there is no topic {name}; to create it, run: tidelog topic create {name}"
            )
        })?;
        self.client.learn_topic(name, topic.id, topic.partitions.len()).await?;
        Ok(topic)
    }

    async fn find_queue(&self, name: &GroupId) -> Result<(Arc<Queue>, Arc<Topic>)> {
        self.catch_up_unless(&|state| state.queue(name).is_some()).await?;
        let state = self.metadata.borrow();
        let found = state.queue(name).and_then(|queue| Some((queue.clone(), state.topic(queue.topic_id)?.clone())));
        found.ok_or_else(|| failure!(404, GroupIdNotFound, "there is no queue {name}; tidelog queue create makes one"))
    }

    /// Waits until this broker has applied all acknowledged changes of the metadata.
    async fn catch_up(&self) -> Result<()> {
        let group = &self.node().metadata;
        let leader = group.leadership().borrow().leader.ok_or_else(|| unavailable("the metadata has no leader"))?;
        if leader == self.node().config.node_id {
            return group.read_barrier().await.map_err(unavailable);
        }
        let call = self.client.ask(leader, admin_client::DESCRIBE_CLUSTER, v1::DescribeClusterRequest {});
        let version = call.await.map_err(unavailable)?.metadata_version;
        let mut metadata = self.metadata.clone();
        metadata.wait_for(|state| state.metadata_version().get() >= version).await.map(drop).map_err(unavailable)
    }
}

impl Retries {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    /// Waits for the next try, or returns the failure if there is none.
    pub(crate) async fn after(&self, failure: Failure) -> Result<()> {
        if failure.status != 503 {
            return Err(failure);
        }
        if self.0.elapsed() >= PATIENCE {
            return Err(failure.at(&"the request has failed for 15 s; retry it, also on another broker"));
        }
        sleep((self.0.elapsed() / 4).clamp(Duration::from_millis(10), Duration::from_millis(250))).await;
        Ok(())
    }
}

fn no_leader(topic: &Topic, partition: u32) -> Failure {
    failure!(503, LeaderNotAvailable, "{}/{partition} has no leader that this broker can reach", topic.name)
}

fn partitions(topic: &Topic) -> std::ops::Range<u32> {
    0..u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX)
}

fn check_partition(topic: &Topic, partition: Option<u32>) -> Result<()> {
    let name = &topic.name;
    let count = partitions(topic).end;
    let partition = partition.unwrap_or(0);
    ensure!(
        partition < count,
        404,
        UnknownTopicOrPartition,
        "topic {name} has no partition {partition}; its partition count is {count}"
    );
    Ok(())
}
