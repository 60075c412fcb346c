//! What a broker needs to be a client of its own cluster, for the protocols that it translates.
//!
//! This module is internal to `tidelog-server`, and no part of the stable API.

#![allow(clippy::missing_errors_doc, reason = "an internal module")]

use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tidelog_proto::api::grpc::{Method, Payload};
use tidelog_proto::api::v1::{self, queues_client::QueuesClient};

use crate::cluster::Target;
pub use crate::connection::channel::Link;
pub use crate::connection::connector::Links;
pub use crate::queue::proxy::{ProxyMember, Settled, batch, settle};
use crate::{
    BrokerId, CallError, Client, ClientBuilder, Delivery, PartitionId, Producer, ProducerBuilder, Queue, QueueError,
    Record, RecordRef, SendError, TopicId, TopicName,
};

/// Returns a client whose calls go through `links`. Calls no broker.
pub fn client(mut builder: ClientBuilder, links: Links) -> Result<Client, CallError> {
    builder.connector.links = Some(links);
    builder.unconnected().map(|cluster| Client { cluster })
}

/// Calls a broker once, without a timeout.
pub async fn call<Q: Payload, R>(
    client: &Client,
    broker: BrokerId,
    method: Method<Q, R>,
    request: Q,
) -> Result<R, CallError> {
    client.cluster.call_once(Target::Broker(broker), 0, method, request).await
}

/// Calls any broker, with the client's retries.
pub async fn call_any<Q: Payload, R: Send>(client: &Client, method: Method<Q, R>, request: Q) -> Result<R, CallError> {
    client.cluster.call(Target::Any, method, request).await
}

/// Sends a record without waiting. Returns `None` if the topic is unknown, or the buffer is full.
#[must_use]
pub fn try_send(producer: &Producer, topic: &str, record: &RecordRef<'_>) -> Option<Result<Delivery, SendError>> {
    producer.try_send(topic, record)
}

/// Makes a producer keep the records of a deleted topic from a later topic with the same name. They time out instead.
pub const fn sending_by_id(builder: ProducerBuilder) -> ProducerBuilder {
    builder.sending_by_id()
}

/// Makes a producer fail a record at once if its queue or the disk is full.
pub const fn failing_when_full(builder: ProducerBuilder) -> ProducerBuilder {
    builder.failing_when_full()
}

/// Makes a producer keep its records for as long as a full disk refuses them, whatever its delivery timeout.
pub const fn outlasting_full_disks(builder: ProducerBuilder) -> ProducerBuilder {
    builder.outlasting_full_disks()
}

/// If the waiting records of a topic take more of the buffer than is free, returns the partitions that cause this.
#[must_use]
pub fn congested(producer: &Producer, topic: &TopicName) -> Vec<PartitionId> {
    producer.congested(topic)
}

/// Checks whether the client knows this many partitions of a topic with this ID.
#[must_use]
pub fn knows_topic(client: &Client, topic: &TopicName, id: TopicId, partition_count: usize) -> bool {
    let known = client.cluster.metadata.known_topic(topic.as_str());
    known.is_some_and(|known| known.id == id && known.partitions.len() >= partition_count)
}

/// Looks a topic up.
pub async fn refresh_topic(client: &Client, topic: &TopicName) -> Result<(), CallError> {
    client.cluster.metadata.find(topic.clone()).await.map(drop)
}

/// Checks that a queue could deliver a record that is submitted at `now_ms`.
pub async fn check_task(queue: &Queue, record: &Record, now_ms: i64) -> Result<(), QueueError> {
    queue.check_task(record, || now_ms).await
}

/// Opens a `Consume` stream to the broker at an address, without a timeout.
pub fn consume(
    client: &Client,
    address: &str,
    mut requests: tokio::sync::mpsc::UnboundedReceiver<v1::ConsumeRequest>,
) -> BoxStream<'static, Result<v1::ConsumeResponse, CallError>> {
    let connections = client.cluster.connections.clone();
    let address = address.to_owned();
    let requests = stream::poll_fn(move |context| requests.poll_recv(context));
    let open = async move {
        let mut stub = QueuesClient::new(connections.channel(&address)?).max_decoding_message_size(usize::MAX);
        let error = move |status| connections.error(&address, &status);
        Ok::<_, CallError>(stub.consume(requests).await.map_err(&error)?.into_inner().map_err(error))
    };
    stream::once(open).try_flatten().boxed()
}
