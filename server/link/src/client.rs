//! The broker's own client. Other brokers let it do anything, so it reaches records only with its caller's [`Permit`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::BoxStream;
use tidelog_broker::access::permission::{Permission, ReadGroup, ReadTopic, SeekGroup};
use tidelog_broker::access::permit::Permit;
use tidelog_client::embedded::{self, ProxyMember};
use tidelog_client::{
    BrokerId, CallError, Client, Consumer, ConsumerConfigError, Offset, OutOfRange, Position, QueueError, QueueListing,
    Record, TopicId, TopicName,
};
use tidelog_proto::api::grpc::{Method, Payload};
use tidelog_proto::api::{peer, v1};
use tokio::sync::mpsc;

use crate::ProtocolContext;

/// A client of the broker's own cluster.
///
/// ```
/// # use tidelog_broker::access::{permission::*, permit::Permit};
/// async fn read(client: &tidelog_link::OwnClient, permit: &Permit<ReadTopic>) {
///     client.follow(permit, 0).await.unwrap();
/// }
/// ```
///
/// A permit for another operation does not compile:
///
/// ```compile_fail,E0308
/// # use tidelog_broker::access::{permission::*, permit::Permit};
/// async fn read(client: &tidelog_link::OwnClient, permit: &Permit<DescribeTopic>) {
///     client.follow(permit, 0).await.unwrap();
/// }
/// ```
#[derive(Debug)]
pub struct OwnClient(pub(crate) Client);

/// The permits of a queue's member.
#[derive(Clone, Debug)]
pub struct MemberPermits {
    pub queue: Permit<ReadGroup>,
    pub topic: Permit<ReadTopic>,
}

/// A request that neither returns nor changes stored records, and so needs no permit.
pub trait OwnRequest: Payload {}

impl OwnRequest for v1::DescribeClusterRequest {}
impl OwnRequest for v1::DescribeQueueRequest {}
impl OwnRequest for v1::ListOffsetsRequest {}
impl OwnRequest for peer::RelayRequest {}

/// A request that needs the permission `P`.
pub trait Needs<P: Permission>: Payload {}

impl Needs<ReadGroup> for v1::AwaitRecordRequest {}
impl Needs<ReadGroup> for v1::ListRecordsRequest {}
impl Needs<SeekGroup> for v1::ChangeRecordsRequest {}
impl Needs<SeekGroup> for v1::ImportQueueRequest {}
impl Needs<SeekGroup> for v1::ListRecordsRequest {}
impl Needs<SeekGroup> for v1::SeekQueueRequest {}

impl OwnClient {
    /// Returns a client that retries until `request_timeout`. Calls no broker.
    pub fn new(protocol: &Arc<ProtocolContext>, request_timeout: Duration) -> Result<Self, CallError> {
        let builder = Client::builder(protocol.node.address.as_str()).allow_auto_create_topics(false);
        embedded::client(builder.request_timeout(request_timeout).retries_max(u32::MAX), protocol.links()).map(Self)
    }

    /// Looks a topic up, unless the client knows this many partitions of it under this ID.
    pub async fn learn_topic(&self, name: &TopicName, id: TopicId, partition_count: usize) -> Result<(), CallError> {
        if embedded::knows_topic(&self.0, name, id, partition_count) {
            return Ok(());
        }
        embedded::refresh_topic(&self.0, name).await
    }

    /// Checks that a queue could deliver a record that is submitted at `now_ms`.
    pub async fn check_task(&self, queue: &str, record: &Record, now_ms: i64) -> Result<(), QueueError> {
        embedded::check_task(&self.0.queue(queue).open().await?, record, now_ms).await
    }

    /// Calls a broker once, without a timeout.
    pub async fn ask<Q: OwnRequest, R>(
        &self,
        broker: BrokerId,
        method: Method<Q, R>,
        request: Q,
    ) -> Result<R, CallError> {
        embedded::call(&self.0, broker, method, request).await
    }

    /// Like [`OwnClient::ask`], for a request that needs a permit.
    pub async fn call<P: Permission, Q: Needs<P>, R>(
        &self,
        _: &Permit<P>,
        broker: BrokerId,
        method: Method<Q, R>,
        request: Q,
    ) -> Result<R, CallError> {
        embedded::call(&self.0, broker, method, request).await
    }

    /// Reads each partition of the permit's topic from its offset in `from`, and up to that in `ends`, if any.
    pub async fn read(
        &self,
        permit: &Permit<ReadTopic>,
        from: &[u64],
        ends: Option<&[u64]>,
        buffer_bytes: u32,
    ) -> Result<Consumer, ConsumerConfigError> {
        let name = permit.target().name.as_str();
        let mut builder = self.0.consumer().buffer_bytes(buffer_bytes);
        for (partition, offset) in (0..).zip(from) {
            let position = Position::Offset(Offset::new(*offset));
            builder = match ends.map(|ends| ends[partition as usize]) {
                None => builder.assign([(name, partition, position)]),
                Some(end) if end > *offset => builder.assign_until(name, partition, position, Offset::new(end)),
                Some(_) => builder,
            };
        }
        builder.build().await
    }

    /// Reads the first partition of the permit's topic from its start, up to `end`.
    pub async fn read_to(&self, permit: &Permit<ReadTopic>, end: Offset) -> Result<Consumer, ConsumerConfigError> {
        self.0.consumer().assign_until(permit.target().name.as_str(), 0, Position::Start, end).build().await
    }

    /// Reads the first partition of the permit's topic from an offset, or from its start if that offset is missing.
    pub async fn follow(&self, permit: &Permit<ReadTopic>, from: u64) -> Result<Consumer, ConsumerConfigError> {
        let partition = (permit.target().name.as_str(), 0, Position::Offset(Offset::new(from)));
        self.0.consumer().assign([partition]).out_of_range(OutOfRange::Earliest).build().await
    }

    /// Joins a queue whose topic the client knows. In AMQP, the permits may have another name of the queue.
    pub fn join(
        &self,
        _: &MemberPermits,
        queue: QueueListing,
        client_id: String,
        priority: i32,
    ) -> Result<ProxyMember, QueueError> {
        Ok(ProxyMember::with_priority(&self.0.listed_queue(queue)?, client_id, priority))
    }

    /// Opens a `Consume` stream to the broker at an address, without a timeout.
    pub fn consume(
        &self,
        _: &MemberPermits,
        address: &str,
        requests: mpsc::UnboundedReceiver<v1::ConsumeRequest>,
    ) -> BoxStream<'static, Result<v1::ConsumeResponse, CallError>> {
        embedded::consume(&self.0, address, requests)
    }
}
