//! Invalid topics and partitions, in each call that takes one.

use bytes::Bytes;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tonic::Status;

use super::fetch::{closed_first, earliest, records_first};
use super::host::{Host, PLAIN, by_name, good_batch};
use super::row::Row;
use super::seen::{Seen, body, call, first_error};

/// Calls that name a partition.
const WITH_PARTITION: &str = "Produce Fetch ListOffsets ProduceRecords FetchRecords DeleteRecords";

/// Calls that name a topic, but no partition.
const OF_TOPICS: &str = "Metadata DescribeTopics DeleteTopics AlterTopicConfigs CreatePartitions DescribeConfigs";

/// Returns invalid topics as (description, topic reference, expected error, exceeded limit).
fn bad_topics() -> Vec<(&'static str, v1::TopicRef, ErrorCode, Option<&'static str>)> {
    let id = |bytes: &'static [u8]| v1::TopicRef { by: Some(v1::topic_ref::By::Id(Bytes::from_static(bytes))) };
    vec![
        ("neither id nor name", v1::TopicRef { by: None }, ErrorCode::InvalidRequest, None),
        ("an id of no bytes", id(&[]), ErrorCode::InvalidRequest, None),
        ("an id of 15 bytes", id(&[7; 15]), ErrorCode::InvalidRequest, None),
        ("an id of 17 bytes", id(&[7; 17]), ErrorCode::InvalidRequest, None),
        ("an empty name", by_name(""), ErrorCode::InvalidTopic, None),
        ("the name `.`", by_name("."), ErrorCode::InvalidTopic, None),
        ("the name `..`", by_name(".."), ErrorCode::InvalidTopic, None),
        ("a name that is a path", by_name("../plain"), ErrorCode::InvalidTopic, None),
        ("a name with a zero byte", by_name("plain\0"), ErrorCode::InvalidTopic, None),
        ("a name of 250 bytes", by_name(&"x".repeat(250)), ErrorCode::InvalidTopic, Some("topic_name_bytes")),
        ("a name of 1 MiB", by_name(&"x".repeat(1 << 20)), ErrorCode::InvalidTopic, Some("topic_name_bytes")),
        ("an unknown name", by_name("nowhere"), ErrorCode::UnknownTopicOrPartition, None),
        ("an unknown id", id(&[7; 16]), ErrorCode::UnknownTopicId, None),
    ]
}

pub(super) fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    for about in WITH_PARTITION.split(' ').chain(OF_TOPICS.split(' ')) {
        for (what, topic, code, limit) in bad_topics() {
            // For calls about a single topic, a malformed name fails the whole call. All other errors are reported in
            // the response body.
            let is_malformed = matches!(code, ErrorCode::InvalidRequest | ErrorCode::InvalidTopic);
            let is_single = ["ProduceRecords", "FetchRecords"].contains(&about);
            let must = if is_malformed && is_single { call(code) } else { body(code) };
            let must = limit.map_or(must.clone(), |limit| must.of_limit(limit));
            let sent = async move |host: &Host| send(host, about, topic, 0).await;
            rows.push(Row::new(format!("{about} about {what}"), must, sent));
        }
    }
    for about in WITH_PARTITION.split(' ') {
        for partition in [2, u32::MAX] {
            let must = body(ErrorCode::UnknownTopicOrPartition);
            let sent = async move |host: &Host| send(host, about, by_name(PLAIN), partition).await;
            rows.push(Row::new(format!("{about} about partition {partition} of two"), must, sent));
        }
    }
    rows
}

/// Makes the named call for a topic, and returns the error in its result, if any.
async fn send(host: &Host, call: &str, topic: v1::TopicRef, partition: u32) -> Result<Seen, Status> {
    let (mut broker, mut admin) = (host.broker(), host.admin());
    let (subject, topics) = (Some(topic.clone()), vec![topic.clone()]);
    Ok(match call {
        "Produce" => host.produce(topic, partition, good_batch()).await?,
        "Fetch" => {
            let open = v1::FetchOpen { topic: subject, partition, position: Some(earliest()), ..Default::default() };
            closed_first(host, v1::fetch_command::Command::Open(open)).await?
        }
        "FetchRecords" => {
            let position = Some(v1::fetch_records_request::Position::Offset(0));
            let request = v1::FetchRecordsRequest { topic: subject, partition, position, ..Default::default() };
            records_first(host, request).await?
        }
        "ListOffsets" => {
            let place = Some(v1::list_offsets_query::Place::Named(v1::NamedOffset::Earliest.into()));
            let queries = vec![v1::ListOffsetsQuery { topic: subject, partition, place, reader_offset: None }];
            let request = v1::ListOffsetsRequest { queries, isolation_level: 0 };
            first_error!(broker.list_offsets(request).await?, list_offsets_result)
        }
        "Metadata" => {
            let response = broker.metadata(v1::MetadataRequest { topics, ..Default::default() }).await?;
            Seen::of_body(response.into_inner().topics[0].error.as_ref())
        }
        "ProduceRecords" => {
            let (partition, records) = (Some(partition), vec![v1::NewRecord::default()]);
            let request = v1::ProduceRecordsRequest { topic: subject, partition, acks: 0, records };
            first_error!(broker.produce_records(request).await?, produce_records_result)
        }
        "DescribeTopics" => {
            first_error!(admin.describe_topics(v1::DescribeTopicsRequest { topics }).await?, describe_topics_result)
        }
        "DeleteTopics" => first_error!(admin.delete_topics(v1::DeleteTopicsRequest { topics }).await?),
        "AlterTopicConfigs" => {
            let changes = vec![v1::ConfigChange { key: "retention_ms".to_owned(), value: None }];
            let topics = vec![v1::TopicConfigChanges { topic: subject, changes }];
            let request = v1::AlterTopicConfigsRequest { topics, validate_only: false };
            first_error!(admin.alter_topic_configs(request).await?)
        }
        "CreatePartitions" => {
            let topics = vec![v1::TopicPartitionCount { topic: subject, partition_count: 5 }];
            let request = v1::CreatePartitionsRequest { topics, validate_only: false };
            first_error!(admin.create_partitions(request).await?)
        }
        "DeleteRecords" => {
            let end = Some(v1::delete_records_partition::End::BeforeOffset(0));
            let partitions = vec![v1::DeleteRecordsPartition { topic: subject, partition, end }];
            let request = v1::DeleteRecordsRequest { partitions };
            first_error!(admin.delete_records(request).await?, delete_records_result)
        }
        _ => {
            let resource = v1::ConfigResource { resource: Some(v1::config_resource::Resource::Topic(topic)) };
            let request = v1::DescribeConfigsRequest { resources: vec![resource] };
            first_error!(admin.describe_configs(request).await?)
        }
    })
}
