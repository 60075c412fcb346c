//! The listener's view of its broker and of the cluster. It knows nothing of the topology.

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::access::Access;
use tidelog_broker::access::permission::SeekGroup;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::queues::holds;
use tidelog_broker::removal::Removal;
use tidelog_broker::replicas::Node;
use tidelog_link::{Needs, OwnClient, OwnRequest, ProducerSettings, ProtocolContext, WhenFull};
use tidelog_log::LogIdentity;
use tidelog_proto::api::TopicSelector;
use tidelog_proto::api::grpc::Method;
use tidelog_proto::api::peer::{RelayRequest, RelayResponse, amqp_client};
use tidelog_proto::api::v1::{self, broker_client, list_offsets_query, list_offsets_result};
use tidelog_proto::batch::TOPIC_BATCH_BYTES_MAX;
use tidelog_proto::ids::{BrokerId, PartitionId, TopicId, TopicName};
use tidelog_proto::security::AccessMode;
use tidelog_raft::metadata::security::Security;
use tidelog_raft::metadata::{MetadataState, MirrorError, Queue, TopicSettings};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::errors::{PATIENCE, unavailable};
use crate::topology::names;
use crate::wire::fault::{Result, fault};

/// The buffer never fills, so that a queue without a leader stops no other. Connections limit what they publish.
pub(super) const PRODUCER: ProducerSettings = ProducerSettings {
    batch_bytes_max: TOPIC_BATCH_BYTES_MAX,
    buffer_bytes: u32::MAX as usize,
    delivery_timeout: PATIENCE,
    when_full: WhenFull::Retry,
    sends_by_id: true,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// After this time, a call is repeated, perhaps at a new leader.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) const RETRY: Duration = Duration::from_millis(10);

/// Reads the metadata, and calls the leaders of partitions.
pub(crate) struct Cluster {
    protocol: Arc<ProtocolContext>,
    metadata: watch::Receiver<MetadataState>,
    client: OwnClient,
    own_access: Access,
}

impl Cluster {
    pub(super) fn new(protocol: Arc<ProtocolContext>) -> Result<Self> {
        let client = OwnClient::new(&protocol, REQUEST_TIMEOUT)?;
        Ok(Self {
            metadata: protocol.node.metadata.state(),
            own_access: Access::own(&protocol.node.plane.gate),
            client,
            protocol,
        })
    }

    pub(crate) const fn protocol(&self) -> &Arc<ProtocolContext> {
        &self.protocol
    }

    pub(super) const fn client(&self) -> &OwnClient {
        &self.client
    }

    /// Returns the broker's own rights, for work that no client has asked for.
    pub(super) const fn own_access(&self) -> &Access {
        &self.own_access
    }

    pub(crate) fn node(&self) -> &Node {
        &self.protocol.node
    }

    pub(crate) fn me(&self) -> BrokerId {
        self.node().config.node_id
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.node().clock().now_ms()
    }

    /// Counts messages or queues that were removed, so that every confirmed message is accounted for.
    pub(crate) fn count_removed(&self, reason: Removal, removed: u64) {
        if removed > 0 {
            self.node().plane.metrics.removed(reason, removed);
        }
    }

    pub(super) fn metadata(&self) -> MetadataState {
        self.metadata.borrow().clone()
    }

    /// Returns the metadata without a copy, for the path of a message. Updates wait until the result is dropped.
    pub(super) fn borrow_metadata(&self) -> watch::Ref<'_, MetadataState> {
        self.metadata.borrow()
    }

    pub(super) fn watch_metadata(&self) -> watch::Receiver<MetadataState> {
        self.metadata.clone()
    }

    /// Refuses clients while this cluster is a standby, because its promotion replaces what they would declare.
    pub(crate) fn check_not_standby(&self) -> Result<()> {
        let standby = self.metadata.borrow().mirrors().standby().map(|(name, _)| MirrorError::Standby(name.clone()));
        standby.map_or(Ok(()), |reason| Err(fault!(ConnectionForced, "{reason}")))
    }

    pub(crate) fn has_logins(&self) -> bool {
        self.metadata.borrow().security().mode == AccessMode::Login
    }

    pub(super) fn security(&self) -> Arc<Security> {
        Arc::clone(self.metadata.borrow().security())
    }

    pub(crate) fn has_topic(&self, name: &TopicName) -> bool {
        self.metadata().topic_by_name(name).is_some()
    }

    pub(crate) fn settings(&self, topic: &TopicName) -> Option<TopicSettings> {
        Some(self.node().defaults().settings(&self.metadata().topic_by_name(topic)?.configs))
    }

    /// Checks whether a topic allows the longest hold, which is also the sign that AMQP has created it.
    pub(super) fn allows_hold(&self, topic: &TopicName) -> bool {
        self.settings(topic).and_then(|it| it.queue_hold_max_ms).map(Duration::from_millis) == Some(holds::LONGEST)
    }

    pub(crate) fn native_queue(&self, native: &TopicName) -> Option<Arc<Queue>> {
        self.metadata().queue(&names::group(native)).cloned()
    }

    /// Returns the topic that a queue has, or would have.
    pub(crate) fn topic_of(&self, native: TopicName) -> TopicName {
        let state = self.metadata.borrow();
        let topic = state.queue(&names::group(&native)).and_then(|queue| state.topic(queue.topic_id));
        topic.map_or(native, |topic| topic.name.clone())
    }

    pub(super) fn leader(&self, topic_id: TopicId, partition: u32) -> Result<BrokerId> {
        let leadership = self.node().leadership(LogIdentity { topic_id, partition: PartitionId::new(partition) });
        leadership.and_then(|it| it.leader).ok_or_else(|| tidelog_client::CallError::NoLeader.into())
    }

    /// Calls the leader of a partition once.
    pub(super) async fn ask<Q: OwnRequest, R>(
        &self,
        topic_id: TopicId,
        partition: u32,
        method: Method<Q, R>,
        request: Q,
    ) -> Result<R> {
        let leader = self.leader(topic_id, partition)?;
        Ok(timeout(CALL_TIMEOUT, self.client.ask(leader, method, request)).await??)
    }

    /// Like [`Self::ask`], to list or discard records.
    pub(super) async fn call<Q: Needs<SeekGroup>, R>(
        &self,
        permit: &Permit<SeekGroup>,
        topic_id: TopicId,
        partition: u32,
        method: Method<Q, R>,
        request: Q,
    ) -> Result<R> {
        let leader = self.leader(topic_id, partition)?;
        Ok(timeout(CALL_TIMEOUT, self.client.call(permit, leader, method, request)).await??)
    }

    /// Repeats a request until it is answered, the broker is down, or `patience` has passed.
    pub(super) async fn call_relay(
        &self,
        to: BrokerId,
        request: &RelayRequest,
        patience: Duration,
    ) -> Option<RelayResponse> {
        let began = Instant::now();
        while self.node().is_up(to) && began.elapsed() < patience {
            let call = self.client.ask(to, amqp_client::RELAY, request.clone());
            match timeout(patience.min(CALL_TIMEOUT), call).await {
                Ok(Ok(response)) => return Some(response),
                _ => sleep(RETRY).await,
            }
        }
        None
    }

    /// Asks the leader of a partition for the offset after its last record.
    pub(super) async fn end_offset(&self, topic_id: TopicId, partition: u32) -> Result<u64> {
        let query = v1::ListOffsetsQuery {
            partition,
            topic: Some((&TopicSelector::Id(topic_id)).into()),
            place: Some(list_offsets_query::Place::Named(v1::NamedOffset::Latest.into())),
            ..Default::default()
        };
        let request = v1::ListOffsetsRequest { queries: vec![query], ..Default::default() };
        let mut response = self.ask(topic_id, partition, broker_client::LIST_OFFSETS, request).await?;
        match response.results.pop().and_then(|it| it.result) {
            Some(list_offsets_result::Result::Listed(listed)) => Ok(listed.offset.unwrap_or(0)),
            Some(list_offsets_result::Result::Error(error)) => Err(unavailable(error.message)),
            None => Err(unavailable("the leader has returned no offset")),
        }
    }

    /// Returns the end of each partition. A missing topic has the one end 0, because no ends would mean "not known yet".
    pub(super) async fn end_offsets(&self, topic_id: Option<TopicId>) -> Result<Vec<u64>> {
        let Some(topic) = topic_id.and_then(|id| self.metadata().topic(id).cloned()) else { return Ok(vec![0]) };
        let mut ends = Vec::new();
        for partition in 0..topic.partition_count() {
            ends.push(self.end_offset(topic.id, partition).await?);
        }
        Ok(ends)
    }

    /// Returns the latest time since which the cluster has run for `age`; `None` unless a majority confirms the time.
    pub(super) fn ran_since(&self, age: Duration) -> Option<i64> {
        self.node().clock().running().map(|now| now.before(age))
    }
}

/// Waits between two looks, the longer the more time has passed.
pub(super) async fn back_off(began: Instant) {
    sleep((began.elapsed() / 4).clamp(Duration::from_millis(5), Duration::from_secs(2))).await;
}
