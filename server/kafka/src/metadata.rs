//! `Metadata` and `DescribeCluster`.

use std::collections::BTreeSet;

use bytes::Bytes;
use tidelog_broker::cluster::describe;
use tidelog_broker::metadata_calls;
use tidelog_broker::replicas::health::in_sync;
use tidelog_log::LogIdentity;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::COORDINATOR_TOPIC;
use tidelog_proto::ids::{BrokerId, PartitionId, TopicId};
use tidelog_proto::security::Resource;
use tidelog_raft::metadata::MetadataState;

use super::call::{Call, broker_id, each, selector, signed, topic_ref};
use super::codec::{describe_cluster, metadata};
use super::failure::{Failure, code};
use super::operations::authorized;

/// The release of Kafka that brokers pass for, by its name and by its level of the feature `metadata.version`. Tools infer
/// from it which calls they may offer. It is the first one with `group.version` 1 and `transaction.version` 2.
pub(crate) const KAFKA_RELEASE: (&str, i16) = ("4.0-IV3", 25);

pub(crate) async fn metadata(call: &Call, request: metadata::Request) -> metadata::Response {
    // In version 0, an empty list stands for all topics.
    let named = request.topics.filter(|topics| call.version > 0 || !topics.is_empty());
    let all_topics = named.is_none();
    let named: BTreeSet<_> = named.into_iter().flatten().map(|topic| (topic.name, topic.topic_id)).collect();
    let reference = |(name, id): &(Option<String>, [u8; 16])| match name {
        Some(name) if *id == [0; 16] || !name.is_empty() => topic_ref(name),
        _ => v1::TopicRef { by: Some(v1::topic_ref::By::Id(Bytes::copy_from_slice(id))) },
    };
    let (topics, allow_auto_topic_creation) =
        (named.iter().map(reference).collect(), request.allow_auto_topic_creation);
    let asked = v1::MetadataRequest { topics, all_topics, allow_auto_topic_creation };
    let found = metadata_calls::metadata(&call.node, &call.access, asked).await.map(|response| response.topics);
    let (mut named, state) = (named.into_iter(), call.node.metadata.state().borrow().clone());
    let topics = each(named.len(), found).into_iter().filter_map(|found| {
        let asked = named.next();
        match (found.and_then(|topic| topic.error.clone().map_or(Ok(topic), |error| Err(error.into()))), asked) {
            // Version 0 cannot mark a topic as internal.
            (Ok(found), None) if found.name == COORDINATOR_TOPIC || found.internal && call.version == 0 => None,
            (Ok(found), _) => {
                let (is_asked, resource) = (request.include_topic_authorized_operations, Resource::Topic(&found.name));
                let topic_authorized_operations = authorized(is_asked, &call.access, resource);
                Some(metadata::MetadataResponseTopic { topic_authorized_operations, ..topic(call, &state, found) })
            }
            (Err(failure), asked) => {
                let (name, topic_id) = asked?;
                let invalid = name.as_deref().filter(|_| topic_id == [0; 16]).and_then(|name| selector(name).err());
                let error_code = invalid.unwrap_or(failure).code;
                if allow_auto_topic_creation && error_code == code(ErrorCode::UnknownTopicOrPartition) {
                    report_uncreated(call, name.as_deref().unwrap_or_default());
                }
                Some(metadata::MetadataResponseTopic { error_code, name, topic_id, ..Default::default() })
            }
        }
    });
    metadata::Response {
        topics: topics.collect(),
        brokers: brokers(call),
        cluster_authorized_operations: on_cluster(call, request.include_cluster_authorized_operations),
        cluster_id: Some(cluster_id(call)),
        controller_id: controller(call),
        ..Default::default()
    }
}

/// Names the remedy for a client that expects a missing topic to be created, as Kafka does by default.
fn report_uncreated(call: &Call, topic: &str) {
    if !call.node.config.auto_create_topics
        && let Some(attempts) = call.shared.uncreated.count()
    {
        tracing::warn!(
            topic,
            client = %call.address,
            attempts,
            "Kafka client asked for a missing topic; run \"tidelog topic create\", or set auto_create_topics"
        );
    }
}

fn on_cluster(call: &Call, is_asked: bool) -> i32 {
    authorized(is_asked, &call.access, Resource::Cluster)
}

pub(crate) async fn describe_cluster(call: &Call, request: describe_cluster::Request) -> describe_cluster::Response {
    if request.endpoint_type != 1 {
        let Failure { code, message } = Failure::new(ErrorCode::InvalidRequest, "there are no separate controllers");
        return describe_cluster::Response { error_code: code, error_message: message, ..Default::default() };
    }
    let broker = |metadata::MetadataResponseBroker { node_id, host, port, rack }| {
        let is_fenced = !call.node.is_up(broker_id(node_id));
        describe_cluster::DescribeClusterBroker { broker_id: node_id, host, port, rack, is_fenced }
    };
    let all = registered_brokers(call).into_iter().map(broker);
    describe_cluster::Response {
        brokers: all.filter(|broker| request.include_fenced_brokers || !broker.is_fenced).collect(),
        cluster_authorized_operations: on_cluster(call, request.include_cluster_authorized_operations),
        cluster_id: cluster_id(call),
        controller_id: controller(call),
        ..Default::default()
    }
}

/// Lists the brokers that are online and have the caller's listener, as Kafka does.
pub(crate) fn brokers(call: &Call) -> Vec<metadata::MetadataResponseBroker> {
    registered_brokers(call).into_iter().filter(|broker| call.node.is_up(broker_id(broker.node_id))).collect()
}

/// Lists the brokers that have the caller's listener, also those that are offline.
pub(crate) fn registered_brokers(call: &Call) -> Vec<metadata::MetadataResponseBroker> {
    let state = call.node.metadata.state().borrow().clone();
    let all = describe::reachable_brokers(&state, &call.access);
    let listed = all.into_iter().filter_map(|broker| {
        let (host, port) = broker.address.rsplit_once(':')?;
        let (host, port) = (host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?);
        Some(metadata::MetadataResponseBroker { node_id: signed(broker.broker_id), host, port, rack: broker.rack })
    });
    listed.collect()
}

fn is_up(call: &Call, broker_id: u32) -> bool {
    call.node.is_up(BrokerId::new(broker_id))
}

/// Checks whether a broker is online and has the caller's listener.
pub(crate) fn is_reachable(call: &Call, broker_id: u32) -> bool {
    is_up(call, broker_id) && call.access.listener().is_none_or(|it| it.address_of(BrokerId::new(broker_id)).is_some())
}

fn cluster_id(call: &Call) -> String {
    describe::cluster_id(&call.node.metadata.state().borrow())
}

/// Returns the broker to which clients send administrative requests. Any broker serves them.
fn controller(call: &Call) -> i32 {
    let controller = describe::controller(&call.node).filter(|id| is_reachable(call, *id));
    signed(controller.unwrap_or(call.node.config.node_id.get()))
}

fn topic(call: &Call, state: &MetadataState, topic: v1::TopicMetadata) -> metadata::MetadataResponseTopic {
    let topic_id = TopicId::new(topic.topic_id[..].try_into().unwrap_or_default());
    let ids = |brokers: &[BrokerId]| Vec::from_iter(brokers.iter().map(|broker| signed::<i32>(broker.get())));
    let partition = |partition: v1::PartitionMetadata| {
        let identity = LogIdentity { topic_id, partition: PartitionId::new(partition.partition) };
        // The topic can have been deleted meanwhile.
        let held = state.topic(topic_id).and_then(|topic| topic.partition(identity.partition));
        // As in Kafka, a partition that moves has the old and the new replicas.
        let replicas = held.into_iter().flat_map(|held| held.replicas.iter().chain(&held.leaving));
        let replicas = Vec::from_iter(replicas.map(|replica| replica.broker()));
        let offline = Vec::from_iter(replicas.iter().copied().filter(|broker| !call.node.is_up(*broker)));
        let led = held.zip(partition.leader_id.filter(|leader| is_up(call, *leader)));
        let in_sync = led.map_or_default(|(held, leader)| in_sync(&call.node, identity, held, BrokerId::new(leader)));
        let leader = partition.leader_id.filter(|leader| is_reachable(call, *leader));
        metadata::MetadataResponsePartition {
            error_code: leader.map_or(code(ErrorCode::LeaderNotAvailable), |_| 0),
            partition_index: signed(partition.partition),
            leader_id: leader.map_or(-1, signed),
            leader_epoch: leader.map_or(-1, |_| signed(partition.leader_epoch)),
            replica_nodes: ids(&replicas),
            isr_nodes: ids(&in_sync),
            offline_replicas: ids(&offline),
        }
    };
    metadata::MetadataResponseTopic {
        topic_id: topic_id.get(),
        name: Some(topic.name),
        is_internal: topic.internal,
        partitions: topic.partitions.into_iter().map(partition).collect(),
        ..Default::default()
    }
}
