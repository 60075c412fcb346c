//! `CreateTopics`, `DeleteTopics`, `CreatePartitions` and `DeleteRecords`.

use bytes::Bytes;
use tidelog_proto::api::v1::admin_server::Admin as _;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;

use super::call::{Call, each, partition_id, signed, topic_ref};
use super::codec::{create_partitions, create_topics, delete_records, delete_topics};
use super::configs;
use super::failure::Failure;
use crate::admin::describe;

fn manual_assignment() -> Failure {
    let message = "brokers place new partitions themselves; to move one afterwards, run: tidelog cluster reassign";
    Failure::new(ErrorCode::InvalidReplicaAssignment, message)
}

/// Converts a count of which -1 stands for the default. Other negative counts become 0, which is refused.
fn count(number: i32) -> Option<u32> {
    (number != -1).then(|| u32::try_from(number).unwrap_or(0))
}

pub(super) async fn create(call: &Call, request: create_topics::Request) -> create_topics::Response {
    let placed = request.topics.iter().filter(|topic| topic.assignments.is_empty()).map(|topic| v1::NewTopic {
        name: topic.name.clone(),
        partition_count: count(topic.num_partitions),
        replication_factor: count(topic.replication_factor.into()),
        configs: Vec::from_iter(topic.configs.iter().filter_map(|config| {
            let change = configs::change(&topic.name, &config.name, config.value.as_deref())?;
            Some(v1::NewConfig { key: change.key, value: change.value? })
        })),
    });
    let asked = v1::CreateTopicsRequest { topics: placed.collect(), validate_only: request.validate_only };
    let (count, created) = (asked.topics.len(), call.admin().create_topics(call.request(asked)).await);
    let mut results = each(count, created.map(|response| response.into_inner().results)).into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let result = topic.assignments.is_empty().then(|| results.next()).flatten();
        let failure = match result.unwrap_or_else(|| Err(manual_assignment())).map(|result| result.result) {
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
        topics.push(topic);
    }
    let deleted = call.admin().delete_topics(call.request(v1::DeleteTopicsRequest { topics })).await;
    let results = each(responses.len(), deleted.map(|response| response.into_inner().results));
    for (response, result) in responses.iter_mut().zip(results) {
        let Failure { code, message } = result.map_or_else(Failure::from, |result| result.error.into());
        (response.error_code, response.error_message) = (code, message);
    }
    delete_topics::Response { responses, throttle_time_ms: 0 }
}

pub(super) async fn create_partitions(call: &Call, request: create_partitions::Request) -> create_partitions::Response {
    let is_placed =
        |topic: &create_partitions::CreatePartitionsTopic| topic.assignments.as_ref().is_none_or(Vec::is_empty);
    let topics = request.topics.iter().filter(|topic| is_placed(topic)).map(|topic| v1::TopicPartitionCount {
        topic: Some(topic_ref(&topic.name)),
        partition_count: count(topic.count).unwrap_or(0),
    });
    let asked = v1::CreatePartitionsRequest { topics: topics.collect(), validate_only: request.validate_only };
    let (count, created) = (asked.topics.len(), call.admin().create_partitions(call.request(asked)).await);
    let mut results = each(count, created.map(|response| response.into_inner().results)).into_iter();
    let results = request.topics.into_iter().map(|topic| {
        let result = is_placed(&topic).then(|| results.next()).flatten().unwrap_or_else(|| Err(manual_assignment()));
        let Failure { code, message } = result.map_or_else(Failure::from, |result| result.error.into());
        create_partitions::CreatePartitionsTopicResult { name: topic.name, error_code: code, error_message: message }
    });
    create_partitions::Response { results: results.collect(), throttle_time_ms: 0 }
}

pub(super) async fn delete_records(call: &Call, request: delete_records::Request) -> delete_records::Response {
    use v1::delete_records_partition::End;
    let mut partitions = Vec::new();
    for topic in &request.topics {
        partitions.extend(topic.partitions.iter().map(|asked| v1::DeleteRecordsPartition {
            topic: Some(topic_ref(&topic.name)),
            partition: partition_id(asked.partition_index).get(),
            end: Some(match asked.offset {
                -1 => End::All(true),
                // Another negative offset becomes one that no log has.
                offset => End::BeforeOffset(u64::try_from(offset).unwrap_or(i64::MAX.unsigned_abs())),
            }),
        }));
    }
    let (count, asked) = (partitions.len(), v1::DeleteRecordsRequest { partitions });
    let deleted = call.admin().delete_records(call.request(asked)).await;
    let mut results = each(count, deleted.map(|response| response.into_inner().results)).into_iter();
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
