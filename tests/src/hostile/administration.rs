//! Invalid `Admin` requests. Bad names and oversized requests are in `names.rs` and `amounts.rs`.

use tidelog_proto::api::v1;
use tidelog_proto::api::v1::delete_records_partition::End;
use tidelog_proto::error_code::ErrorCode;

use super::host::{Host, PLAIN, by_name};
use super::row::Row;
use super::seen::{Seen, body, call, first_error};

pub(super) fn rows() -> Vec<Row> {
    [new_topics(), new_names(), changes(), partitions(), records(), descriptions()].into_iter().flatten().collect()
}

fn create(what: &str, must: Seen, topics: Vec<v1::NewTopic>) -> Row {
    Row::new(format!("CreateTopics {what}"), must, async move |host: &Host| {
        let request = v1::CreateTopicsRequest { topics, validate_only: false };
        Ok(first_error!(host.admin().create_topics(request).await?, create_topics_result))
    })
}

fn new_topics() -> Vec<Row> {
    let topic = || v1::NewTopic { name: "t".to_owned(), ..Default::default() };
    let taken = v1::NewTopic { name: PLAIN.to_owned(), ..topic() };
    let partitions = |count: u32| vec![v1::NewTopic { partition_count: Some(count), ..topic() }];
    let replicas = |count: u32| vec![v1::NewTopic { replication_factor: Some(count), ..topic() }];
    let configs = |configs: &[(&str, &str)]| {
        let config = |(key, value): &(&str, &str)| v1::NewConfig { key: (*key).to_owned(), value: (*value).to_owned() };
        vec![v1::NewTopic { configs: configs.iter().map(config).collect(), ..topic() }]
    };
    let too_many = || body(ErrorCode::InvalidPartitions).of_limit("partitions_per_topic_max");
    let invalid_config = || body(ErrorCode::InvalidConfig);
    let replication = || body(ErrorCode::InvalidReplicationFactor);
    let twice = [("retention_ms", "1000000"), ("retention_ms", "2000000")];
    vec![
        create("of nothing", Seen::Answered, vec![]),
        create("of the same name twice", call(ErrorCode::InvalidRequest), vec![topic(), topic()]),
        create("of a name that is taken", body(ErrorCode::TopicAlreadyExists), vec![taken]),
        create("with 0 partitions", body(ErrorCode::InvalidPartitions), partitions(0)),
        create("with a billion partitions", too_many(), partitions(1_000_000_000)),
        create("with 2^32 - 1 partitions", too_many(), partitions(u32::MAX)),
        create("with 0 replicas", replication(), replicas(0)),
        create("with 5 replicas on one broker", replication(), replicas(5)),
        create("with 2^32 - 1 replicas", replication(), replicas(u32::MAX)),
        create("with an unknown config", invalid_config(), configs(&[("retention_m", "1")])),
        create("with a config of no name", invalid_config(), configs(&[("", "")])),
        create("with a config below its bound", invalid_config(), configs(&[("segment_bytes", "1")])),
        create("with a config that is no number", invalid_config(), configs(&[("retention_ms", "1e9")])),
        create("with a config past 64 bits", invalid_config(), configs(&[("retention_ms", &"9".repeat(40))])),
        create("with a config key twice", body(ErrorCode::InvalidRequest), configs(&twice)),
    ]
}

fn new_names() -> Vec<Row> {
    let long = "x".repeat(250);
    let names = ["", ".", "..", "../up", "a b", "a\0b", "ä", "a/b", &long, "__presence"];
    let row = |name: &str| {
        let what = format!("named {:?}", if name.len() > 20 { "250 letters" } else { name });
        create(&what, body(ErrorCode::InvalidTopic), vec![v1::NewTopic { name: name.to_owned(), ..Default::default() }])
    };
    names.into_iter().map(row).collect()
}

fn changes() -> Vec<Row> {
    let row = |what: &str, must: Seen, topics: Vec<v1::TopicConfigChanges>| {
        Row::new(format!("AlterTopicConfigs {what}"), must, async move |host: &Host| {
            let request = v1::AlterTopicConfigsRequest { topics, validate_only: false };
            Ok(first_error!(host.admin().alter_topic_configs(request).await?))
        })
    };
    let of_plain = |changes: &[(&str, &str)]| {
        let change = |(key, value): &(&str, &str)| {
            let (key, value) = ((*key).to_owned(), Some((*value).to_owned()));
            v1::ConfigChange { key, value }
        };
        v1::TopicConfigChanges { topic: Some(by_name(PLAIN)), changes: changes.iter().map(change).collect() }
    };
    let good = || of_plain(&[("retention_ms", "86400000")]);
    let (invalid, config) = (|| body(ErrorCode::InvalidRequest), || body(ErrorCode::InvalidConfig));
    let twice = of_plain(&[("retention_ms", "1000000"), ("retention_ms", "2000000")]);
    vec![
        row("of nothing in a topic", invalid(), vec![of_plain(&[])]),
        row("of a key twice", invalid(), vec![twice]),
        row("of a topic twice", call(ErrorCode::InvalidRequest), vec![good(), good()]),
        row("of an unknown key", config(), vec![of_plain(&[("no_such", "1")])]),
        row("of a broker's key", config(), vec![of_plain(&[("data_dir", "/")])]),
        row("out of bounds", config(), vec![of_plain(&[("batch_bytes_max", "1")])]),
    ]
}

fn partitions() -> Vec<Row> {
    let row = |what: &str, must: Seen, counts: &'static [u32]| {
        Row::new(format!("CreatePartitions {what}"), must, async move |host: &Host| {
            let to = |count: &u32| v1::TopicPartitionCount { topic: Some(by_name(PLAIN)), partition_count: *count };
            let request = v1::CreatePartitionsRequest { topics: counts.iter().map(to).collect(), validate_only: false };
            Ok(first_error!(host.admin().create_partitions(request).await?))
        })
    };
    let invalid = || body(ErrorCode::InvalidPartitions);
    let too_many = || invalid().of_limit("partitions_per_topic_max");
    vec![
        row("to 0", invalid(), &[0]),
        row("to fewer", invalid(), &[1]),
        row("to as many", invalid(), &[2]),
        row("to a billion", too_many(), &[1_000_000_000]),
        row("to 2^32 - 1", too_many(), &[u32::MAX]),
        row("of a topic twice", call(ErrorCode::InvalidRequest), &[3, 4]),
    ]
}

fn records() -> Vec<Row> {
    let row = |what: &str, must: Seen, ends: Vec<Option<End>>| {
        Row::new(format!("DeleteRecords {what}"), must, async move |host: &Host| {
            let of = |end| v1::DeleteRecordsPartition { topic: Some(by_name(PLAIN)), partition: 0, end };
            let partitions = ends.into_iter().map(of).collect();
            let response = host.admin().delete_records(v1::DeleteRecordsRequest { partitions }).await?;
            Ok(first_error!(response, delete_records_result))
        })
    };
    let invalid = || body(ErrorCode::InvalidRequest);
    let start = || Some(End::BeforeOffset(0));
    vec![
        row("without an end", invalid(), vec![None]),
        row("with all = false", invalid(), vec![Some(End::All(false))]),
        row("past the end", body(ErrorCode::OffsetOutOfRange), vec![Some(End::BeforeOffset(1 << 40))]),
        row("before 2^63", invalid().of_limit("before_offset"), vec![Some(End::BeforeOffset(1 << 63))]),
        row("of a partition twice", call(ErrorCode::InvalidRequest), vec![start(), start()]),
    ]
}

fn descriptions() -> Vec<Row> {
    let configs = |what: &str, broker_id: Option<u32>| {
        Row::new(format!("DescribeConfigs of {what}"), body(ErrorCode::InvalidRequest), async move |host: &Host| {
            let resource = broker_id.map(v1::config_resource::Resource::BrokerId);
            let request = v1::DescribeConfigsRequest { resources: vec![v1::ConfigResource { resource }] };
            Ok(first_error!(host.admin().describe_configs(request).await?))
        })
    };
    vec![
        configs("nothing", None),
        configs("another broker", Some(4711)),
        configs("broker 2^32 - 1", Some(u32::MAX)),
        Row::new("DescribeCluster and DescribeBroker a hundred times at once", Seen::Answered, async |host: &Host| {
            let calls = (0..100).map(async |_| {
                host.admin().describe_cluster(v1::DescribeClusterRequest {}).await?;
                host.admin().describe_broker(v1::DescribeBrokerRequest::default()).await
            });
            futures_util::future::try_join_all(calls).await?;
            Ok(Seen::Answered)
        }),
    ]
}
