//! Aliases of config keys: spellings with dots or hyphens, and Kafka's names.

use tidelog_raft::metadata::TopicConfigKey;

use super::table::BrokerConfigKey;

/// The prefix that marks a topic config in the broker's configuration.
pub(super) const TOPIC_PREFIX: &str = "topic.";

/// Maps the names of Kafka's broker configs, with underscores instead of dots, to the equivalent Tidelog configs.
const ALIASES: [(&str, BrokerConfigKey); 5] = [
    ("auto_create_topics_enable", BrokerConfigKey::AutoCreateTopics),
    ("broker_id", BrokerConfigKey::NodeId),
    ("broker_rack", BrokerConfigKey::Rack),
    ("log_dir", BrokerConfigKey::DataDir),
    ("log_dirs", BrokerConfigKey::DataDir),
];

/// The defaults of topics that can also be set by their names among Kafka's broker configs, such as `log.roll.ms`.
const WITH_BROKER_NAME: [TopicConfigKey; 6] = [
    TopicConfigKey::BatchBytesMax,
    TopicConfigKey::CleanupPolicy,
    TopicConfigKey::RetentionBytes,
    TopicConfigKey::RetentionMs,
    TopicConfigKey::SegmentBytes,
    TopicConfigKey::SegmentMs,
];

/// The config that a name resolves to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Named {
    Broker(BrokerConfigKey),
    /// A default for all topics.
    Topic(TopicConfigKey),
}

/// Resolves a name; `None` if no config has it.
pub(super) fn find(name: &str) -> Option<Named> {
    let name = name.trim().to_ascii_lowercase();
    if let Some(key) = name.strip_prefix(TOPIC_PREFIX) {
        return TopicConfigKey::from_name(key).map(Named::Topic);
    }
    let folded = name.replace(['.', '-'], "_");
    let broker = || ALIASES.iter().find(|(alias, _)| *alias == folded).map(|(_, key)| *key);
    let is_named = |key: &TopicConfigKey| key.kafka().is_some_and(|kafka| kafka.broker.replace('.', "_") == folded);
    let topic = || WITH_BROKER_NAME.into_iter().find(is_named).map(Named::Topic);
    BrokerConfigKey::from_key(&folded).or_else(broker).map(Named::Broker).or_else(topic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafka_names_and_other_spellings_are_found() {
        for (name, expected) in [
            ("node_id", Named::Broker(BrokerConfigKey::NodeId)),
            ("Node.Id", Named::Broker(BrokerConfigKey::NodeId)),
            ("log.dirs", Named::Broker(BrokerConfigKey::DataDir)),
            ("num-partitions", Named::Broker(BrokerConfigKey::NumPartitions)),
            ("topic.retention_ms", Named::Topic(TopicConfigKey::RetentionMs)),
            ("topic.max.message.bytes", Named::Topic(TopicConfigKey::BatchBytesMax)),
            ("log.retention.ms", Named::Topic(TopicConfigKey::RetentionMs)),
            ("log_roll_ms", Named::Topic(TopicConfigKey::SegmentMs)),
        ] {
            assert_eq!(find(name), Some(expected), "{name}");
        }
        // In the broker's configuration, a topic config is recognized only with the prefix `topic.`.
        assert_eq!(find("retention_ms"), None);
    }
}
