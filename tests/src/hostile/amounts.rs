//! Too many elements and too many bytes: small messages that need much memory, and oversized messages.

use prost::Message;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;

use super::host::{PLAIN, by_name};
use super::row::Row;
use super::seen::call;
use super::wire::sends_message;

/// How many empty elements an attacking message holds. Each takes two bytes on the wire, and a hundred in memory.
const EMPTY_ELEMENTS: usize = 100_000;

/// A message size that exceeds the broker's limit by 1 MiB.
const LARGE_BYTES: usize = 18 << 20;

/// Returns a test case that sends `message` and expects an error that names `limit`.
fn above<M: Message>(limit: &str, method: &'static str, what: &str, message: impl FnOnce() -> M + 'static) -> Row {
    sends_message(what, call(ErrorCode::InvalidRequest).of_limit(limit), method, message)
}

fn empty<M: Message>(method: &'static str, elements: &str, message: impl FnOnce() -> M + 'static) -> Row {
    above("message_elements_max", method, &format!("with {EMPTY_ELEMENTS} empty {elements}"), message)
}

fn large<M: Message>(method: &'static str, message: impl FnOnce(String) -> M + 'static) -> Row {
    above("message_bytes_max", method, "with a message of 18 MiB", || message("x".repeat(LARGE_BYTES)))
}

fn many<T: Clone + Default>() -> Vec<T> {
    vec![T::default(); EMPTY_ELEMENTS]
}

fn records(records: Vec<v1::NewRecord>) -> v1::ProduceRecordsRequest {
    v1::ProduceRecordsRequest { topic: Some(by_name(PLAIN)), records, ..Default::default() }
}

fn new_topics(topics: Vec<v1::NewTopic>) -> v1::CreateTopicsRequest {
    v1::CreateTopicsRequest { topics, validate_only: false }
}

fn changes(topics: Vec<v1::TopicConfigChanges>) -> v1::AlterTopicConfigsRequest {
    v1::AlterTopicConfigsRequest { topics, validate_only: false }
}

pub(super) fn rows() -> Vec<Row> {
    let mut rows = vec![
        empty("Broker/Produce", "batches", || v1::ProduceRequest { batches: many(), ..Default::default() }),
        empty("Broker/Fetch", "commands", || v1::FetchRequest { credit_bytes: 0, commands: many() }),
        empty("Broker/ListOffsets", "queries", || v1::ListOffsetsRequest { queries: many(), isolation_level: 0 }),
        empty("Broker/Metadata", "topics", || v1::MetadataRequest { topics: many(), ..Default::default() }),
        empty("Broker/ProduceRecords", "records", || records(many())),
        empty("Broker/ProduceRecords", "headers", || {
            records(vec![v1::NewRecord { headers: many(), ..Default::default() }])
        }),
        empty("Admin/CreateTopics", "topics", || new_topics(many())),
        empty("Admin/CreateTopics", "configs", || {
            new_topics(vec![v1::NewTopic { name: "t".to_owned(), configs: many(), ..Default::default() }])
        }),
        empty("Admin/DescribeTopics", "topics", || v1::DescribeTopicsRequest { topics: many() }),
        empty("Admin/DeleteTopics", "topics", || v1::DeleteTopicsRequest { topics: many() }),
        empty("Admin/AlterTopicConfigs", "topics", || changes(many())),
        empty("Admin/AlterTopicConfigs", "changes", || {
            changes(vec![v1::TopicConfigChanges { topic: Some(by_name(PLAIN)), changes: many() }])
        }),
        empty("Admin/CreatePartitions", "topics", || v1::CreatePartitionsRequest {
            topics: many(),
            validate_only: false,
        }),
        empty("Admin/DeleteRecords", "partitions", || v1::DeleteRecordsRequest { partitions: many() }),
        empty("Admin/DescribeConfigs", "resources", || v1::DescribeConfigsRequest { resources: many() }),
        large("Broker/Produce", |bytes| {
            let batch =
                v1::ProduceBatch { topic: Some(by_name(PLAIN)), record_batch: bytes.into(), ..Default::default() };
            v1::ProduceRequest { batches: vec![batch], ..Default::default() }
        }),
        large("Broker/ProduceRecords", |bytes| {
            records(vec![v1::NewRecord { value: Some(bytes.into()), ..Default::default() }])
        }),
        large("Admin/CreateTopics", |name| new_topics(vec![v1::NewTopic { name, ..Default::default() }])),
    ];
    rows.extend(items_above_the_limit());
    rows
}

/// Returns test cases whose requests are within the message size limit, but have more items than the call allows.
fn items_above_the_limit() -> Vec<Row> {
    let topics = |count: usize| vec![by_name(PLAIN); count];
    vec![
        above("queries_max", "Broker/ListOffsets", "of 10,001 queries", || v1::ListOffsetsRequest {
            queries: vec![v1::ListOffsetsQuery::default(); 10_001],
            isolation_level: 0,
        }),
        above("topics_max", "Broker/Metadata", "of 10,001 topics", move || v1::MetadataRequest {
            topics: topics(10_001),
            ..Default::default()
        }),
        above("items_max", "Admin/DescribeTopics", "of 1001 topics", move || v1::DescribeTopicsRequest {
            topics: topics(1001),
        }),
        above("items_max", "Admin/DeleteTopics", "of 1001 topics", move || v1::DeleteTopicsRequest {
            topics: topics(1001),
        }),
        above("items_max", "Admin/DeleteRecords", "of 1001 partitions", || v1::DeleteRecordsRequest {
            partitions: vec![v1::DeleteRecordsPartition::default(); 1001],
        }),
        above("records_max", "Broker/ProduceRecords", "of 10,001 records", || {
            records(vec![v1::NewRecord::default(); 10_001])
        }),
        above("commands_max", "Broker/Fetch", "of 10,001 commands", || v1::FetchRequest {
            credit_bytes: 0,
            commands: vec![v1::FetchCommand::default(); 10_001],
        }),
    ]
}
