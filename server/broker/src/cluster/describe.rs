//! Encodes topics, partitions and brokers for responses.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{BrokerId, TopicId};
use tidelog_raft::metadata::{Broker, MetadataState, Partition, Topic};

use crate::access::Access;
use crate::access::permission::{NamedTopic, Permission};
use crate::access::permit::Permit;
use crate::replicas::Node;
use crate::reply_error::{self, CallError};

/// Returns the registered brokers, sorted by ID.
pub fn brokers(state: &MetadataState) -> Vec<v1::BrokerAddress> {
    let address = |(broker_id, broker): (BrokerId, &Broker)| v1::BrokerAddress {
        broker_id: broker_id.get(),
        address: broker.address.to_string(),
        rack: broker.rack.as_ref().map(ToString::to_string),
    };
    state.brokers().map(address).collect()
}

/// Like [`brokers`], with the addresses of the caller's listener. That of a broker without the listener is empty.
pub fn brokers_for(state: &MetadataState, access: &Access) -> Vec<v1::BrokerAddress> {
    let mut brokers = brokers(state);
    if let Some(listener) = access.listener() {
        for broker in &mut brokers {
            broker.address = listener.address_of(BrokerId::new(broker.broker_id)).unwrap_or_default();
        }
    }
    brokers
}

/// Returns the brokers that have an address for the caller.
pub fn reachable_brokers(state: &MetadataState, access: &Access) -> Vec<v1::BrokerAddress> {
    brokers_for(state, access).into_iter().filter(|broker| !broker.address.is_empty()).collect()
}

/// Returns the leader of the metadata group, if it is known.
pub fn controller(node: &Node) -> Option<u32> {
    node.metadata.leadership().borrow().leader.map(BrokerId::get)
}

/// Returns the cluster ID as text; empty before the cluster exists.
pub fn cluster_id(state: &MetadataState) -> String {
    state.cluster_id().map_or_default(|id| id.to_string())
}

pub fn id_bytes(topic_id: TopicId) -> Bytes {
    Bytes::copy_from_slice(topic_id.as_bytes())
}

/// Authorizes an operation on a topic, and finds the topic by its ID or name.
///
/// # Errors
/// The caller lacks the permission, or the topic does not exist.
pub fn topic<'a, P: Permission<Target = NamedTopic>>(
    state: &'a MetadataState,
    access: &Access,
    selector: &TopicSelector,
) -> Result<(&'a Arc<Topic>, Permit<P>), v1::Error> {
    let topic = state.select(selector);
    let permit = access.topic::<P>(selector, topic.map(|topic| &topic.name))?;
    let unknown =
        || v1::Error::new(ErrorCode::UnknownTopicOrPartition, format!("no topic is named {}", permit.target().name));
    Ok((topic.ok_or_else(unknown)?, permit))
}

/// Returns a topic if it exists and the caller may describe it.
pub fn visible<'a>(state: &'a MetadataState, access: &Access, selector: &TopicSelector) -> Option<&'a Arc<Topic>> {
    state.select(selector).filter(|topic| access.sees_topic(topic.name.as_str()))
}

/// Maximum number of partitions in a response. A cluster cannot have more than this, so a request exceeds the limit
/// only if it lists a topic repeatedly.
const PARTITIONS_MAX: usize = 100_000;

/// Rejects a request whose response would have too many partitions.
pub fn check_partitions(
    state: &MetadataState,
    access: &Access,
    selectors: impl Iterator<Item = TopicSelector>,
) -> Result<(), CallError> {
    let count = |selector: TopicSelector| visible(state, access, &selector).map_or(0, |topic| topic.partitions.len());
    let partitions = selectors.map(count).fold(0, usize::saturating_add);
    let message = || format!("the response would have {partitions} partitions");
    reply_error::check_limit("partitions_max", PARTITIONS_MAX, partitions, message)
}

/// Encodes a partition with its leader and replicas.
pub fn partition(node: &Node, identity: LogIdentity, partition: &Partition) -> v1::PartitionMetadata {
    let leadership = node.leadership(identity);
    v1::PartitionMetadata {
        partition: identity.partition.get(),
        leader_id: leadership.and_then(|leadership| leadership.leader).map(BrokerId::get),
        leader_epoch: leadership.map_or(0, |leadership| leadership.epoch.get()),
        replica_ids: partition.replicas.iter().map(|replica| replica.broker().get()).collect(),
        moving: partition.is_moving,
    }
}

/// Encodes a topic with its partitions.
pub(crate) fn topic_metadata(node: &Node, topic: &Topic) -> v1::TopicMetadata {
    v1::TopicMetadata {
        name: topic.name.as_str().to_owned(),
        topic_id: id_bytes(topic.id),
        internal: topic.internal,
        partitions: topic.partitions().map(|(identity, held)| partition(node, identity, held)).collect(),
        error: None,
    }
}
