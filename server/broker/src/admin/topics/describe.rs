//! `Admin.ListTopics` and `Admin.DescribeTopics`.

use tidelog_log::LogIdentity;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::ReplicatedLog;
use tidelog_raft::metadata::{Queue, Topic};

use crate::access::Access;
use crate::access::permission::DescribeTopic;
use crate::cluster::checks::{check_count, find_topic};
use crate::cluster::describe;
use crate::queues::holds;
use crate::replicas::Node;
use crate::reply_error::CallError;
use crate::tier::monitor;

pub async fn list_topics(
    node: &Node,
    access: &Access,
    request: v1::ListTopicsRequest,
) -> Result<v1::ListTopicsResponse, CallError> {
    let state = node.metadata.state().borrow().clone();
    let listed = state.topics().filter(|topic| request.include_internal || !topic.internal);
    let listed = listed.filter(|topic| access.sees_topic(topic.name.as_str()));
    let topics = listed.map(|topic| v1::TopicListing {
        name: topic.name.as_str().to_owned(),
        topic_id: describe::id_bytes(topic.id),
        internal: topic.internal,
        partition_count: topic.partition_count(),
        replication_factor: topic.replicas_each(),
    });
    Ok(v1::ListTopicsResponse { topics: topics.collect() })
}

pub async fn describe_topics(
    node: &Node,
    access: &Access,
    request: v1::DescribeTopicsRequest,
) -> Result<v1::DescribeTopicsResponse, CallError> {
    check_count("topics", request.topics.len())?;
    let named = request.topics.iter().filter_map(|topic| TopicSelector::from_field(Some(topic)).ok());
    describe::check_partitions(&node.metadata.state().borrow(), access, named)?;
    let mut found = Vec::new();
    for (place, topic) in request.topics.iter().enumerate() {
        found.push(find_topic::<DescribeTopic>(node, access, Some(topic), &format!("topics[{place}]")));
    }
    let state = node.metadata.state().borrow().clone();
    let queues = holds::queues_by_topic(&state, found.iter().flatten().map(|(topic, _)| topic.id));
    let mut results = Vec::new();
    for topic in found {
        let result = match topic {
            Ok((topic, _)) => {
                v1::describe_topics_result::Result::Topic(description(node, access, &topic, &queues[&topic.id]))
            }
            Err(error) => v1::describe_topics_result::Result::Error(Box::new(error)),
        };
        results.push(v1::DescribeTopicsResult { result: Some(result) });
        // Heartbeats share this thread.
        tokio::task::consume_budget().await;
    }
    Ok(v1::DescribeTopicsResponse { results })
}

fn description(node: &Node, access: &Access, topic: &Topic, queues: &[&Queue]) -> v1::TopicDescription {
    let partitions = topic.partitions().map(|(identity, partition)| v1::PartitionDescription {
        metadata: Some(describe::partition(node, identity, partition)),
        replica: replica(node, identity),
        joining_ids: partition.joining.iter().map(|replica| replica.broker().get()).collect(),
        leaving_ids: partition.leaving.iter().map(|replica| replica.broker().get()).collect(),
    });
    let sees_configs = access.may(Operation::DescribeConfigs, Resource::Topic(topic.name.as_str()));
    v1::TopicDescription {
        name: topic.name.as_str().to_owned(),
        topic_id: describe::id_bytes(topic.id),
        internal: topic.internal,
        replication_factor: topic.replicas_each(),
        partitions: partitions.collect(),
        configs: topic
            .configs
            .describe(&node.defaults().topic)
            .filter(|_| sees_configs)
            .map(v1::Config::from)
            .collect(),
        replicas_wanted: topic.replicas_wanted,
        holds: holds::list(node, access, topic, queues),
    }
}

fn replica(node: &Node, identity: LogIdentity) -> Option<v1::ReplicaDescription> {
    let open = node.partitions().get(&identity).cloned()?;
    let reader = open.group.reader();
    let high_watermark = open.group.high_watermark().borrow().get();
    Some(v1::ReplicaDescription {
        log_start_offset: open.group.log_start_offset().get(),
        high_watermark,
        log_end_offset: reader.log_end_offset().get(),
        log_bytes: open.log_bytes(),
        tier: monitor::describe(node, &open),
    })
}
