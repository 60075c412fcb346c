//! Kafka's topic configs, as MirrorMaker 2 copies them.

use std::collections::BTreeMap;

use tidelog_kafka::codec::{alter_configs, create_topics, describe_configs, incremental_alter_configs};
use tidelog_proto::batch::{BatchBuilder, Compression, NewRecord, RecordHeader};
use tidelog_raft::metadata::TopicConfigKey;
use tidelog_testkit::memory_dir;

use super::client::{Client, create, errors, produce, start};

const LONG_MAX: &str = "9223372036854775807";
const INT_MAX: &str = "2147483647";

/// Every topic config of Kafka 3.0 to 4.4, with its default and the ends of its range.
const KAFKA: [(&str, &[&str]); 41] = [
    ("cleanup.policy", &["delete", "compact", "delete, compact"]),
    ("compression.gzip.level", &["-1", "1", "9"]),
    ("compression.lz4.level", &["9", "1", "17"]),
    ("compression.type", &["producer", "uncompressed", "zstd"]),
    ("compression.zstd.level", &["3", "-131072", "22"]),
    ("delete.retention.ms", &["86400000", "0", LONG_MAX]),
    ("errors.deadletterqueue.group.enable", &["false", "true"]),
    ("file.delete.delay.ms", &["60000", "0", LONG_MAX]),
    ("flush.messages", &[LONG_MAX, "0", "1"]),
    ("flush.ms", &[LONG_MAX, "0"]),
    ("follower.replication.throttled.replicas", &["", "*", "0:1,1:2"]),
    ("index.interval.bytes", &["4096", "0", INT_MAX]),
    ("internal.segment.bytes", &["1024"]),
    ("leader.replication.throttled.replicas", &["", "*", "0:1,1:2"]),
    ("local.retention.bytes", &["-2", LONG_MAX]),
    ("local.retention.ms", &["-2", LONG_MAX]),
    ("max.compaction.lag.ms", &[LONG_MAX, "1"]),
    ("max.decompressed.message.bytes", &["2147483639", "1"]),
    ("max.message.bytes", &["1048588", "0", INT_MAX]),
    ("message.downconversion.enable", &["true", "false"]),
    ("message.format.version", &["3.0-IV1", "2.8"]),
    ("message.timestamp.after.max.ms", &["3600000", "0", LONG_MAX]),
    ("message.timestamp.before.max.ms", &[LONG_MAX, "0"]),
    ("message.timestamp.difference.max.ms", &[LONG_MAX, "0"]),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
    ("min.cleanable.dirty.ratio", &["0.5", "0.0", "1.0"]),
    ("min.compaction.lag.ms", &["0", LONG_MAX]),
    ("min.insync.replicas", &["1", INT_MAX]),
    ("preallocate", &["false", "TRUE"]),
    ("remote.copy.lag.bytes", &["-1", LONG_MAX]),
    ("remote.copy.lag.ms", &["0", "-1", LONG_MAX]),
    ("remote.log.copy.disable", &["false", "true"]),
    ("remote.log.delete.on.disable", &["false", "true"]),
    ("remote.storage.enable", &["false", "true"]),
    ("retention.bytes", &["-1", "-9223372036854775808", LONG_MAX]),
    ("retention.ms", &["604800000", "-1", LONG_MAX]),
    ("segment.bytes", &["1073741824", "14", INT_MAX]),
    ("segment.index.bytes", &["10485760", "4", INT_MAX]),
    ("segment.jitter.ms", &["0", LONG_MAX]),
    ("segment.ms", &["604800000", "1", LONG_MAX]),
    ("unclean.leader.election.enable", &["false", "true"]),
];

fn create_with(topic: &str, configs: &[(&str, &str)]) -> create_topics::Request {
    let mut request = create(topic, 1);
    request.topics[0].configs = Vec::from_iter(configs.iter().map(|(name, value)| {
        create_topics::CreatableTopicConfig { name: (*name).to_owned(), value: Some((*value).to_owned()) }
    }));
    request
}

/// Sets the configs that have a value, and deletes the others.
pub(super) fn alter(topic: &str, changes: &[(&str, Option<&str>)]) -> incremental_alter_configs::Request {
    let configs = changes.iter().map(|(name, value)| incremental_alter_configs::AlterableConfig {
        name: (*name).to_owned(),
        config_operation: value.is_none().into(),
        value: value.map(str::to_owned),
    });
    let (resource_name, configs) = (topic.to_owned(), configs.collect());
    let resource = incremental_alter_configs::AlterConfigsResource { resource_type: 2, resource_name, configs };
    incremental_alter_configs::Request { resources: vec![resource], validate_only: false }
}

pub(super) fn describe(topics: &[String]) -> describe_configs::Request {
    let resource = |name: &String| describe_configs::DescribeConfigsResource {
        resource_type: 2,
        resource_name: name.clone(),
        configuration_keys: None,
    };
    describe_configs::Request { resources: topics.iter().map(resource).collect(), ..Default::default() }
}

async fn values(client: &mut Client) -> BTreeMap<String, String> {
    let configs = client.call(describe(&["t".to_owned()])).await.results.remove(0).configs;
    configs.into_iter().map(|config| (config.name, config.value.unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_topic_config_of_kafka_is_accepted_in_its_whole_range() {
    let (broker, _dir) = start(&[]).await;
    let (mut client, mut wrong) = (Client::of(&broker).await, Vec::new());
    for (name, valid) in KAFKA {
        let invalid = if name == "message.format.version" { &[][..] } else { &[("banana", &[40][..])] };
        for (value, expected) in valid.iter().map(|value| (*value, &[][..])).chain(invalid.iter().copied()) {
            let request = create_topics::Request { validate_only: true, ..create_with("t", &[(name, value)]) };
            if errors(&client.call(request).await) != expected {
                wrong.push(format!("{name}={value}"));
            }
        }
    }
    assert_eq!(wrong, [""; 0]);
    assert_eq!(errors(&client.call(create_with("t", &KAFKA.map(|(name, valid)| (name, valid[0])))).await), [0; 0]);
    let described = values(&mut client).await;
    assert_eq!(Vec::from_iter(KAFKA.iter().filter(|(name, _)| !described.contains_key(*name))).len(), 0);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_of_kafka_is_read_back_as_written_and_the_nearest_valid_one_applies() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    for (name, value, expected) in [
        ("max.message.bytes", "20971520", "17760256"),
        ("min.cleanable.dirty.ratio", "1.0E-4", "0.0001"),
        ("min.cleanable.dirty.ratio", ".01", "0.01"),
        ("min.cleanable.dirty.ratio", "0.33333333", "0.333333"),
        ("retention.bytes", "-2", "none"),
        ("cleanup.policy", "delete,compact", "compact,delete"),
        ("segment.bytes", "2147483647", &tidelog_log::SEGMENT_BYTES_MAX.min(2_147_483_647).to_string()),
        ("retention.ms", "5", "5"),
        ("index.interval.bytes", "1", "512"),
        ("max.compaction.lag.ms", "86400000", "86400000"),
    ] {
        assert_eq!(errors(&client.call(alter("t", &[(name, Some(value))])).await), [0; 0], "{name}={value}");
        assert_eq!(values(&mut client).await[name], value);
        let state = broker.node().metadata().state().borrow().clone();
        let key = TopicConfigKey::from_name(name).unwrap();
        let topic = state.topics().find(|topic| topic.name.as_str() == "t").unwrap();
        assert_eq!(topic.configs.get(key).unwrap().to_string(), expected);
    }
    // Kafka's clients could not parse a unit, and a later change drops the text.
    for (name, value, expected) in [("max.message.bytes", "1MiB", "1048576"), ("retention.ms", " +5 ", "5")] {
        client.call(alter("t", &[(name, Some(value))])).await;
        assert_eq!(values(&mut client).await[name], expected);
    }
    for (name, value) in [
        ("retention.ms", "-2"),
        ("segment.ms", "0"),
        ("max.message.bytes", "-1"),
        ("min.cleanable.dirty.ratio", "NaN"),
        ("min.insync.replicas", "0"),
        ("compression.gzip.level", "99"),
        ("compression.gzip.level", "0"),
        ("compression.lz4.level", "18"),
        ("compression.zstd.level", "23"),
        ("cleanup.policy", ""),
        ("no.such.config", "1"),
    ] {
        assert_eq!(errors(&client.call(alter("t", &[(name, Some(value))])).await), [40], "{name}={value}");
    }
    broker.stop().await.unwrap();
}

/// Regression: tools wait until they read back what they wrote, and some values were rewritten or dropped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_valid_value_is_read_back_as_written() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create("t", 1)).await;
    for place in 0..3 {
        let changes = KAFKA.map(|(name, valid)| (name, Some(valid[place % valid.len()])));
        assert_eq!(errors(&client.call(alter("t", &changes)).await), [0; 0]);
        let found = values(&mut client).await;
        assert_eq!(changes.map(|(name, _)| (name, Some(found[name].as_str()))), changes);
    }
    let name = "leader.replication.throttled.replicas";
    for (operation, value, expected) in
        [(2, "0:0,0:1", "0:1,1:2,0:0"), (3, "1:2", "0:1,0:0"), (0, &"0:1,".repeat(99), "")]
    {
        let mut request = alter("t", &[(name, Some(value))]);
        request.resources[0].configs[0].config_operation = operation;
        assert_eq!(errors(&client.call(request).await), [0; 0]);
        assert_eq!(values(&mut client).await[name], expected);
    }
    broker.stop().await.unwrap();
}

/// Regression: Spring's retry topics add three headers with each attempt, and stopped for good at 64.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_may_have_thousands_of_headers_by_default() {
    let (broker, _dir) = start(&[]).await;
    let (mut client, mut builder) = (Client::of(&broker).await, BatchBuilder::new(Compression::None));
    client.call(create("t", 1)).await;
    let headers = vec![RecordHeader { key: "attempt", value: None }; 4096];
    builder.push(&NewRecord { headers: &headers, ..NewRecord::default() }).unwrap();
    assert_eq!(errors(&client.call(produce("t", 0, builder.finish().unwrap().into_bytes())).await), [0; 0]);
    broker.stop().await.unwrap();
}

/// MirrorMaker 2 sets the configs that the source overrides, and deletes all others in the same request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_config_that_is_not_set_succeeds() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create_with("t", &[("segment.ms", "5")])).await;
    let names = KAFKA.iter().map(|(name, _)| *name).chain(["of.a.later.release"]);
    let changes = Vec::from_iter(names.map(|name| (name, (name == "retention.ms").then_some("77"))));
    assert_eq!(errors(&client.call(alter("t", &changes)).await), [0; 0]);
    let found = values(&mut client).await;
    let found = ["retention.ms", "segment.ms", "max.compaction.lag.ms"].map(|name| found[name].as_str());
    assert_eq!(found, ["77", "604800000", LONG_MAX]);
    assert_eq!(errors(&client.call(alter("absent", &[("of.a.later.release", None)])).await), [3]);
    broker.stop().await.unwrap();
}

/// The broker disconnected MirrorMaker 2 if it copied more than about 1,900 topics.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_request_may_name_every_config_of_thousands_of_topics() {
    let (broker, _dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create_with("t0", &[("segment.ms", "5")])).await;
    let request = |changes: &[(&str, Option<&str>)]| {
        let resources = (0..2200).flat_map(|number| alter(&format!("t{number}"), changes).resources).collect();
        incremental_alter_configs::Request { resources, validate_only: false }
    };
    assert_eq!(errors(&client.call(request(&KAFKA.map(|(name, _)| (name, None)))).await), vec![3; 2199]);
    client.send(&request(&[("", None); 37])).await;
    assert_eq!(client.frame().await, None, "so few bytes must not become so many elements");
    broker.stop().await.unwrap();
}

/// Returns the value, the source, the type and whether it is read-only, for each of the named configs.
async fn described(client: &mut Client, (resource_type, name): (i8, &str), names: &[&str]) -> Vec<String> {
    let mut request = describe(&[name.to_owned()]);
    request.resources[0].resource_type = resource_type;
    let configs = client.call(request).await.results.remove(0).configs;
    assert!(configs.iter().all(|config| config.documentation.is_none()));
    Vec::from_iter(names.iter().map(|name| {
        let it = configs.iter().find(|config| config.name == *name).expect(name);
        format!("{} {} {} {}", it.value.as_deref().unwrap_or("null"), it.config_source, it.config_type, it.read_only)
    }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configs_are_read_back_as_set_and_tools_copy_only_those_that_kafka_has() {
    let (broker, dir) = start(&[]).await;
    let names = ["min.insync.replicas", "compression.type", "cleanup.policy", "segment.bytes", "headers.max"];
    let configs = Vec::from_iter(names.into_iter().zip(["2", "zstd", "compact", "1048576", "200"]));
    let created = Client::of(&broker).await.call(create_with("t", &configs)).await.topics.remove(0).configs.unwrap();
    assert!(created.iter().all(|it| it.read_only || KAFKA.iter().any(|(name, _)| *name == it.name)), "{created:?}");
    broker.stop().await.unwrap();

    let data_dir = dir.path().to_str().unwrap();
    let (broker, _unused) = start(&[("data_dir", data_dir), ("topic.retention_ms", "none"), ("rack", "7")]).await;
    let mut client = Client::of(&broker).await;
    let expected = ["2 1 3 false", "zstd 1 2 false", "compact 1 7 false", "1048576 1 3 false", "200 1 5 true"];
    assert_eq!(described(&mut client, (2, "t"), &names).await, expected);
    let configs = vec![alter_configs::AlterableConfig { name: names[1].to_owned(), value: Some("lz4".to_owned()) }];
    let resources = vec![alter_configs::AlterConfigsResource { resource_type: 2, resource_name: "t".into(), configs }];
    assert_eq!(errors(&client.call(alter_configs::Request { resources, validate_only: false }).await), [0; 0]);
    let expected = ["1 5 3 true", "lz4 1 2 false", "delete 5 7 false", "1073741824 5 3 false", "200 1 5 true"];
    assert_eq!(described(&mut client, (2, "t"), &names).await, expected);
    let request = describe_configs::Request { include_documentation: true, ..describe(&["t".to_owned()]) };
    assert!(client.call(request).await.results[0].configs[0].documentation.is_some());

    let (names, expected): (Vec<_>, Vec<_>) = [
        ("message.max.bytes", "1048576 5 3 true"),
        ("log.retention.ms", "-1 4 5 true"),
        ("log.cleanup.policy", "delete 5 7 true"),
        ("min.insync.replicas", "1 5 3 true"),
        ("delete.topic.enable", "true 5 1 true"),
        ("auto.create.topics.enable", "false 5 1 true"),
        ("num.partitions", "1 5 3 true"),
        ("broker.rack", "7 4 2 true"),
        ("alert.webhook", "null 5 9 true"),
        ("log.dirs", &format!("{data_dir} 4 2 true")),
        ("advertised.listeners", &format!("PLAINTEXT://{} 5 2 true", broker.address())),
    ]
    .into_iter()
    .map(|(name, expected)| (name, expected.to_owned()))
    .unzip();
    assert_eq!(described(&mut client, (4, "1"), &names).await, expected);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_configs_of_tiered_storage_take_effect_only_with_a_store() {
    let names = ["remote.storage.enable", "local.retention.ms", "local.retention.bytes"];
    let (broker, dir) = start(&[]).await;
    let mut client = Client::of(&broker).await;
    client.call(create_with("t", &[(names[0], "true"), (names[1], "5")])).await;
    assert_eq!(described(&mut client, (2, "t"), &names).await, ["true 1 1 false", "5 1 5 false", "-2 5 5 true"]);
    assert_eq!(values(&mut client).await["segment.ms"], "604800000");
    broker.stop().await.unwrap();

    let store = memory_dir();
    let configs = [("data_dir", dir.path().to_str().unwrap()), ("tier_url", store.path().to_str().unwrap())];
    let (broker, _unused) = start(&configs).await;
    let mut client = Client::of(&broker).await;
    let has_store = async { while values(&mut client).await[names[0]] != "false" {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), has_store).await.unwrap();
    for value in ["-2", "-1", "7"] {
        let changes = [(names[0], Some("TRUE")), (names[1], Some(value)), (names[2], Some(value))];
        assert_eq!(errors(&client.call(alter("t", &changes)).await), [0; 0]);
        let found = values(&mut client).await;
        assert_eq!(names.map(|name| found[name].as_str()), ["true", value, value]);
        assert_eq!(found["segment.ms"], "3600000", "the default of a tiered topic");
    }

    let all = values(&mut client).await.into_iter();
    let all = Vec::from_iter(all.map(|(name, value)| alter_configs::AlterableConfig { name, value: Some(value) }));
    for configs in [all, Vec::new()] {
        let resources =
            vec![alter_configs::AlterConfigsResource { resource_type: 2, resource_name: "t".into(), configs }];
        assert_eq!(errors(&client.call(alter_configs::Request { resources, validate_only: false }).await), [0; 0]);
        assert_eq!(values(&mut client).await[names[0]], "true");
    }
    broker.stop().await.unwrap();
}
