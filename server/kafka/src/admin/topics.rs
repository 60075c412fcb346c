//! `CreateTopics`, `DeleteTopics`, `CreatePartitions` and `DeleteRecords`.

use bytes::Bytes;
use tidelog_broker::admin;
use tidelog_broker::admin::topics::create_partitions::create_assigned_partitions;
use tidelog_broker::cluster::create_topics::create_assigned_topics;
use tidelog_broker::cluster::describe;
use tidelog_log::CleanupPolicy;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::security::{Operation, Resource};
use tidelog_raft::metadata::Assignment;

use super::items::{distinct, serve_each};
use super::{configs, tiering};
use crate::call::{Call, broker_id, partition_id, selector, shortened, signed, topic_ref};
use crate::codec::{create_partitions, create_topics, delete_records, delete_topics};
use crate::failure::{Failure, POLICY_VIOLATION};

fn assignment(broker_ids: &[i32]) -> Assignment {
    Assignment { brokers: broker_ids.iter().copied().map(broker_id).collect() }
}

/// Returns the brokers of a new topic's partitions, in order. A partition whose number is out of sequence gets none,
/// which is refused.
fn assignments(topic: &create_topics::CreatableTopic) -> Vec<Assignment> {
    let mut sent = Vec::from_iter(&topic.assignments);
    sent.sort_by_key(|partition| partition.partition_index);
    let numbered = (0..).zip(sent);
    numbered
        .map(|(index, sent)| assignment(if sent.partition_index == index { &sent.broker_ids } else { &[] }))
        .collect()
}

/// Converts a count of which -1 stands for the default. Other negative counts become 0, which is refused.
fn count(number: i32) -> Option<u32> {
    (number != -1).then(|| u32::try_from(number).unwrap_or(0))
}

fn new_topic(call: &Call, topic: &create_topics::CreatableTopic) -> Result<(v1::NewTopic, Vec<Assignment>), Failure> {
    let assigned = assignments(topic);
    let mut changes = Vec::new();
    for config in &topic.configs {
        changes.extend(super::topic_configs::changes(&topic.name, &config.name, config.value.as_deref())?);
    }
    if tiering::is_available(&call.node, None) {
        tiering::translate(&mut changes);
    }
    let configs = changes
        .into_iter()
        .filter_map(|change| Some(v1::NewConfig { key: change.key, value: change.value? }))
        .collect();
    let new = v1::NewTopic {
        name: topic.name.clone(),
        partition_count: count(topic.num_partitions).or_else(|| assigned.first().and(assigned.len().try_into().ok())),
        replication_factor: count(topic.replication_factor.into())
            .or_else(|| assigned.iter().map(|partition| partition.brokers.len()).max()?.max(1).try_into().ok()),
        configs,
        creation_id: None,
    };
    Ok((new, assigned))
}

pub(super) async fn create(call: &Call, request: create_topics::Request) -> create_topics::Response {
    let new = distinct(request.topics.iter().map(|topic| (&topic.name, new_topic(call, topic))).collect());
    let validate_only = request.validate_only;
    let create = |new: Vec<(v1::NewTopic, Vec<Assignment>)>| async move {
        let (topics, assigned): (_, Vec<_>) = new.into_iter().unzip();
        let asked = v1::CreateTopicsRequest { topics, validate_only };
        let access = call.access_for(&asked).await;
        create_assigned_topics(&call.node, &access, asked, &assigned).await.map(|response| response.results)
    };
    let results = serve_each(new, create).await;
    let topics = request.topics.into_iter().zip(results).map(|(topic, result)| {
        let failure = match result.map(|result| result.result) {
            Ok(Some(v1::create_topics_result::Result::Created(created))) => {
                return create_topics::CreatableTopicResult {
                    topic_id: created.topic_id[..].try_into().unwrap_or_default(),
                    num_partitions: signed(created.partition_count),
                    replication_factor: signed(created.replication_factor),
                    configs: Some(configs::of_new_topic(call, &topic.name)),
                    name: topic.name,
                    ..Default::default()
                };
            }
            Ok(Some(v1::create_topics_result::Result::Error(error))) => error.into(),
            other => Failure::of(other),
        };
        let (name, error_code, error_message) = (topic.name, failure.code, failure.message);
        create_topics::CreatableTopicResult { name, error_code, error_message, ..Default::default() }
    });
    create_topics::Response { topics: topics.collect(), throttle_time_ms: 0 }
}

pub(super) async fn delete(call: &Call, request: delete_topics::Request) -> delete_topics::Response {
    let by_name = request.topic_names.into_iter().map(|name| (Some(name), [0; 16]));
    let (mut topics, mut responses) = (Vec::new(), Vec::new());
    for (name, id) in by_name.chain(request.topics.into_iter().map(|topic| (topic.name, topic.topic_id))) {
        let by_id = || v1::TopicRef { by: Some(v1::topic_ref::By::Id(Bytes::copy_from_slice(&id))) };
        let topic = name.as_deref().map_or_else(by_id, topic_ref);
        let (state, selector) = (call.node.metadata.state().borrow().clone(), TopicSelector::from_field(Some(&topic)));
        let known = selector.ok().and_then(|selector| describe::visible(&state, &call.access, &selector));
        let (name, topic_id) = known.map_or((name, id), |known| (Some(known.name.to_string()), known.id.get()));
        responses.push(delete_topics::DeletableTopicResult { name, topic_id, ..Default::default() });
        topics.push(Ok(topic));
    }
    let delete = |topics| async move {
        let deleted = admin::serve(
            &call.node,
            &call.access,
            v1::DeleteTopicsRequest { topics },
            admin::topics::delete::delete_topics,
        )
        .await;
        deleted.map(|response| response.results)
    };
    let results = serve_each(topics, delete).await;
    for (response, result) in responses.iter_mut().zip(results) {
        let Failure { code, message } = result.map_or_else(Failure::from, |result| result.error.into());
        (response.error_code, response.error_message) = (code, message);
    }
    delete_topics::Response { responses, throttle_time_ms: 0 }
}

pub(super) async fn create_partitions(call: &Call, request: create_partitions::Request) -> create_partitions::Response {
    let topics = distinct(Vec::from_iter(request.topics.iter().map(|topic| {
        let partition_count = count(topic.count).unwrap_or(0);
        let assigned = Vec::from_iter(topic.assignments.iter().flatten().map(|it| assignment(&it.broker_ids)));
        (&topic.name, Ok((v1::TopicPartitionCount { topic: Some(topic_ref(&topic.name)), partition_count }, assigned)))
    })));
    let validate_only = request.validate_only;
    let create = |topics: Vec<(v1::TopicPartitionCount, Vec<Assignment>)>| async move {
        let (topics, assigned): (_, Vec<_>) = topics.into_iter().unzip();
        let asked = v1::CreatePartitionsRequest { topics, validate_only };
        let access = call.access_for(&asked).await;
        create_assigned_partitions(&call.node, &access, asked, &assigned).await.map(|response| response.results)
    };
    let results = serve_each(topics, create).await;
    let results = request.topics.into_iter().zip(results).map(|(topic, result)| {
        let Failure { code, message } = result.map_or_else(Failure::from, |result| result.error.into());
        create_partitions::CreatePartitionsTopicResult { name: topic.name, error_code: code, error_message: message }
    });
    create_partitions::Response { results: results.collect(), throttle_time_ms: 0 }
}

/// Refuses a topic that is only compacted, as Kafka does. Scripts that purge all topics rely on this to spare schemas
/// and state. Any other refusal is left to the deletion.
fn check_policy(call: &Call, name: &str) -> Result<(), Failure> {
    let state = call.node.metadata.state().borrow().clone();
    let topic = selector(name).ok().and_then(|selector| state.select(&selector));
    let policy = topic.map(|topic| call.node.defaults().settings(&topic.configs).cleanup_policy);
    if policy == Some(CleanupPolicy::Compact) && call.access.may(Operation::Delete, Resource::Topic(name)) {
        return Err(Failure { code: POLICY_VIOLATION, message: None });
    }
    Ok(())
}

pub(super) async fn delete_records(call: &Call, request: delete_records::Request) -> delete_records::Response {
    use v1::delete_records_partition::End;
    let mut partitions = Vec::new();
    for topic in &request.topics {
        let allowed = check_policy(call, &topic.name);
        partitions.extend(topic.partitions.iter().map(|asked| {
            let end = Some(match asked.offset {
                -1 => End::All(true),
                // Another negative offset becomes one that no log has.
                offset => End::BeforeOffset(u64::try_from(offset).unwrap_or(i64::MAX.unsigned_abs())),
            });
            let partition = partition_id(asked.partition_index).get();
            let item = v1::DeleteRecordsPartition { topic: Some(topic_ref(&topic.name)), partition, end };
            ((shortened(&topic.name), partition), allowed.clone().map(|()| item))
        }));
    }
    let delete = |partitions| async move {
        let deleted = admin::serve(
            &call.node,
            &call.access,
            v1::DeleteRecordsRequest { partitions },
            admin::topics::delete_records::delete_records,
        )
        .await;
        deleted.map(|response| response.results)
    };
    let mut results = serve_each(distinct(partitions), delete).await.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(results.by_ref()).map(|(asked, result)| {
            let (low_watermark, failure) = match result.map(|result| result.result) {
                Ok(Some(v1::delete_records_result::Result::LogStartOffset(start))) => {
                    (signed(start), Failure::default())
                }
                Ok(Some(v1::delete_records_result::Result::Error(error))) => (-1, error.into()),
                other => (-1, Failure::of(other)),
            };
            let (partition_index, error_code) = (asked.partition_index, failure.code);
            delete_records::DeleteRecordsPartitionResult { partition_index, low_watermark, error_code }
        });
        delete_records::DeleteRecordsTopicResult { partitions: partitions.collect(), name: topic.name }
    });
    delete_records::Response { topics: topics.collect(), throttle_time_ms: 0 }
}
