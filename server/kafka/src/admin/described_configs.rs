//! The configs of topics and brokers, with Kafka's names, values and types.

use tidelog_broker::config::{BrokerConfigKey, Kind, TlsMode};
use tidelog_broker::consumer_groups::heartbeats;
use tidelog_broker::queues::share::configs::InForce;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1;
use tidelog_proto::security::AccessMode;
use tidelog_raft::metadata::{ConfigKind, KafkaConfig, KafkaValues, Topic, TopicConfigKey, TopicConfigs};

use super::tiering;
use crate::codec::describe_configs::DescribeConfigsResourceResult as Described;
use crate::metadata::KAFKA_RELEASE;

// The types of values.
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;
const PASSWORD: i8 = 9;

// The sources of values.
const FROM_TOPIC: i8 = 1;
const FROM_BROKER: i8 = 4;
const FROM_DEFAULT: i8 = 5;
const FROM_GROUP: i8 = 8;

/// Describes a topic. Tidelog's own configs are marked as read-only, so that tools do not copy them to Kafka, which
/// refuses names that it does not know.
pub(super) fn of_topic(node: &Node, topic: &Topic) -> Vec<Described> {
    let defaults = node.defaults();
    let replicas = topic.replicas_each();
    let can_tier = tiering::is_available(node, Some(topic));

    // Each name is listed once: a config that was only stored has given its name to its successor.
    let only_stored = KafkaConfig::all().filter(|config| config.successor().is_none());

    // Old tools send back all that they have read, which the cluster must be able to store.
    let needs_store = |key| matches!(key, TopicConfigKey::TierKeepDeletedMs | TopicConfigKey::TierSkipDamagedCopy);
    let is_listed = |key: TopicConfigKey| !tiering::has_kafka_name(key) && (can_tier || !needs_store(key));
    let own = topic.configs.describe(&defaults.topic).filter(|config| is_listed(config.key)).map(|config| {
        let key = config.key;
        if let Some(kafka) = key.kafka() {
            let described = shared(key, config.into(), kafka.topic, kafka.values);
            let Some(written) = topic.configs.written(key) else { return described };
            let documentation = Some(format!("{} The value in force is {}.", key.description(), config.value));
            return Described { value: Some(written.to_owned()), documentation, ..described };
        }
        let config_type = if matches!(key.kind(), ConfigKind::Number { .. }) { LONG } else { STRING };
        Described { read_only: true, ..converted(config.into(), config_type, key.description()) }
    });

    let of_kafka = only_stored.map(|config| {
        if can_tier && let Some((key, own)) = tiering::in_force(node, topic, config) {
            return Described { name: config.name().to_owned(), ..converted(own, type_of(config), key.description()) };
        }
        let default = fixed(config.name(), default_of(config, replicas), type_of(config));
        match topic.configs.kafka(config) {
            Some(value) => {
                Described { value: Some(value.to_owned()), read_only: false, config_source: FROM_TOPIC, ..default }
            }
            None => default,
        }
    });
    own.chain(of_kafka).collect()
}

/// Describes this broker: its own configs, the defaults of topics, and what tools look up by Kafka's names.
pub(super) fn of_broker(node: &Node) -> Vec<Described> {
    let mut all = Vec::new();
    for config in &node.described {
        let Some(key) = BrokerConfigKey::from_key(&config.key) else { continue };
        let config_type = match key.kind() {
            _ if key.is_sensitive() => PASSWORD,
            _ if key.is_list() => LIST,
            Kind::Flag => BOOLEAN,
            Kind::Number { max, .. } if i32::try_from(max).is_ok() => INT,
            Kind::Number { .. } => LONG,
            _ => STRING,
        };
        let names: &[&str] = match config.key.as_str() {
            "auto_create_topics" => &["auto.create.topics.enable"],
            "node_id" => &["broker.id", "node.id"],
            "data_dir" => &["data.dir", "log.dirs"],
            "rack" => &["rack", "broker.rack"],
            "transaction_timeout_max_ms" => &["transaction.timeout.max.ms", "transaction.max.timeout.ms"],
            own => &[&own.replace('_', ".")],
        };
        let described = converted(config.clone(), config_type, key.description());
        all.extend(names.iter().map(|name| Described { name: (*name).to_owned(), ..described.clone() }));
    }
    all.extend(TopicConfigKey::shared_with_kafka().map(|(key, kafka)| {
        let config = TopicConfigs::default().in_force(key, &node.defaults().topic);
        Described { read_only: true, ..shared(key, config.into(), kafka.broker, kafka.values) }
    }));
    let brokers = u32::try_from(node.metadata.state().borrow().brokers().len()).unwrap_or(u32::MAX);
    let replicas = node.config.default_replication_factor.min(brokers);
    let unprefixed = ["compression.type", "min.insync.replicas", "unclean.leader.election.enable"];
    let unprefixed =
        unprefixed.into_iter().filter_map(KafkaConfig::from_name).filter(|config| config.successor().is_none());
    all.extend(unprefixed.map(|config| fixed(config.name(), default_of(config, replicas), type_of(config))));
    all.push(fixed("delete.topic.enable", "true".to_owned(), BOOLEAN));
    all.push(fixed("inter.broker.protocol.version", KAFKA_RELEASE.0.to_owned(), STRING));
    let protocol = security_protocol(node);
    let (mut advertised, mut bound) =
        (format!("{protocol}://{}", node.address), format!("{protocol}://{}", node.config.listen));
    let state = node.metadata.state().borrow().clone();
    for (name, address) in state.broker(node.config.node_id).into_iter().flat_map(|broker| &broker.listeners) {
        advertised += &format!(",{}://{address}", name.to_string().to_ascii_uppercase());
    }
    for (name, address) in &node.config.extra_listen {
        bound += &format!(",{}://{address}", name.to_string().to_ascii_uppercase());
    }
    all.extend([fixed("advertised.listeners", advertised, STRING), fixed("listeners", bound, STRING)]);
    all
}

/// Returns Kafka's name for what clients need to connect, which is also the name of the main listener.
pub(super) fn security_protocol(node: &Node) -> String {
    let (has_tls, has_logins) =
        (node.config.tls == TlsMode::Required, node.plane.gate.settings().0 == AccessMode::Login);
    format!("{}{}", if has_logins { "SASL_" } else { "" }, if has_tls { "SSL" } else { "PLAINTEXT" })
}

/// Describes a group. Only the configs of share groups differ between groups.
pub(super) fn of_group(share: Vec<InForce>) -> Vec<Described> {
    let share = share.into_iter().map(|InForce { name, value, is_default }| {
        let config_type = if value.parse::<i32>().is_ok() { INT } else { STRING };
        let config_source = if is_default { FROM_DEFAULT } else { FROM_GROUP };
        Described { read_only: false, config_source, ..fixed(name, value, config_type) }
    });
    let consumer = [
        fixed("consumer.heartbeat.interval.ms", heartbeats::INTERVAL.as_millis().to_string(), INT),
        fixed("consumer.session.timeout.ms", heartbeats::SESSION_TIMEOUT_MS.to_string(), INT),
    ];
    consumer.into_iter().chain(share).collect()
}

fn converted(config: v1::Config, config_type: i8, description: &str) -> Described {
    Described {
        name: config.key.replace('_', "."),
        config_source: match config.source() {
            v1::ConfigSource::Topic => FROM_TOPIC,
            v1::ConfigSource::Broker => FROM_BROKER,
            v1::ConfigSource::Default | v1::ConfigSource::Unspecified => FROM_DEFAULT,
        },
        value: config.value,
        read_only: config.read_only,
        is_sensitive: config.sensitive,
        config_type,
        documentation: Some(description.to_owned()),
        synonyms: Vec::new(),
    }
}

/// Describes a topic config that Kafka has too, with its value as Kafka writes it.
fn shared(key: TopicConfigKey, config: v1::Config, name: &str, values: KafkaValues) -> Described {
    let config_type = match values {
        KafkaValues::Int => INT,
        KafkaValues::Long | KafkaValues::LongOrMinusOne | KafkaValues::LongOrNegative => LONG,
        KafkaValues::Double => DOUBLE,
        KafkaValues::List => LIST,
        KafkaValues::Text => STRING,
    };
    let described = converted(config, config_type, key.description());
    let value = described.value.map(|value| match value.as_str() {
        "none" if matches!(values, KafkaValues::LongOrMinusOne | KafkaValues::LongOrNegative) => "-1".to_owned(),
        "none" => i64::MAX.to_string(),
        "create_time" => "CreateTime".to_owned(),
        "log_append_time" => "LogAppendTime".to_owned(),
        _ => value,
    });
    Described { name: name.to_owned(), value, ..described }
}

/// Describes what Tidelog always does.
fn fixed(name: &str, value: String, config_type: i8) -> Described {
    let (name, value) = (name.to_owned(), Some(value));
    Described { name, value, read_only: true, config_source: FROM_DEFAULT, config_type, ..Default::default() }
}

fn default_of(config: KafkaConfig, replicas: u32) -> String {
    let majority = replicas / 2 + 1;
    if config == KafkaConfig::MIN_INSYNC_REPLICAS { majority.to_string() } else { config.default_value().to_owned() }
}

fn type_of(config: KafkaConfig) -> i8 {
    match config.name() {
        "compression.type" | "message.format.version" => STRING,
        "internal.segment.bytes" | "max.decompressed.message.bytes" | "min.insync.replicas" | "segment.index.bytes" => {
            INT
        }
        name if name.ends_with(".level") => INT,
        _ if config.lists_replicas() => LIST,
        _ if config.accepts("true") => BOOLEAN,
        _ => LONG,
    }
}
