//! What a broker needs to be a client of its own cluster, for the protocols that it translates.
//!
//! This module is internal to `tidelog-server`, and no part of the stable API.

#![allow(clippy::missing_errors_doc, reason = "an internal module")]

use tidelog_proto::api::grpc::{Method, Payload};

use crate::cluster::Target;
pub use crate::connection::channel::Link;
pub use crate::connection::connector::Links;
pub use crate::queue::proxy::{ProxyMember, Settled, batch, settle};
use crate::{BrokerId, CallError, Client, ClientBuilder, Delivery, Producer, RecordRef, SendError, TopicId, TopicName};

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

/// Looks a topic up, unless the client knows it under this ID.
pub async fn learn_topic(client: &Client, topic: &TopicName, id: TopicId) -> Result<(), CallError> {
    let metadata = &client.cluster.metadata;
    if metadata.known_topic(topic.as_str()).is_none_or(|known| known.id != id) {
        metadata.find(topic.clone()).await?;
    }
    Ok(())
}

/// Sends a record without waiting. Returns `None` if the topic is unknown, or the buffer is full.
#[must_use]
pub fn try_send(producer: &Producer, topic: &str, record: &RecordRef<'_>) -> Option<Result<Delivery, SendError>> {
    producer.try_send(topic, record)
}
