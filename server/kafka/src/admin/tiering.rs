//! Kafka's configs of tiered storage (KIP-405). They take effect only in a cluster that has a shared object store.

use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1;
use tidelog_raft::metadata::{ConfigValue, KafkaConfig, Topic, TopicConfigKey};

pub(super) const ENABLE: &str = "remote.storage.enable";

/// A local retention that equals the topic's, so that the brokers keep all records.
const LIKE_RETENTION: &str = "-2";

/// Checks whether the configs take effect for a topic; `None` stands for a new one.
pub(super) fn is_available(node: &Node, topic: Option<&Topic>) -> bool {
    let state = node.metadata.state().borrow().clone();
    let shared = state.tier().shared_store(state.brokers().map(|(id, _)| id));
    matches!(shared, Ok(Some(_))) || topic.is_some_and(|topic| state.tier().topic(topic.id).is_some())
}

/// Checks whether a config of Tidelog is described only under Kafka's name.
pub(super) fn has_kafka_name(key: TopicConfigKey) -> bool {
    TopicConfigKey::shared_with_kafka_tiering().any(|(own, _)| own == key)
}

/// Makes checked changes of Kafka's configs change their counterparts, unless the request names those too.
pub(super) fn translate(changes: &mut Vec<v1::ConfigChange>) {
    for (key, name) in TopicConfigKey::shared_with_kafka_tiering() {
        let Some(stored_key) = KafkaConfig::from_name(name).map(KafkaConfig::key) else { continue };
        let Some(stored) = changes.iter_mut().rfind(|change| change.key == stored_key) else { continue };
        let value = stored.value.as_deref().map(|value| match value.parse::<i64>() {
            Ok(..0) => "none".to_owned(),
            Ok(number) => number.to_string(),
            Err(_) => value.to_ascii_lowercase(),
        });
        // Only this value cannot be read back from the counterpart.
        stored.value.take_if(|value| value.as_str() != LIKE_RETENTION);
        if changes.iter().all(|change| change.key != key.as_str()) {
            changes.push(v1::ConfigChange { key: key.to_string(), value });
        }
    }
}

/// Returns the counterpart that describes a config of Kafka, with its value as Kafka writes it.
pub(super) fn in_force(node: &Node, topic: &Topic, config: KafkaConfig) -> Option<(TopicConfigKey, v1::Config)> {
    let (key, _) = TopicConfigKey::shared_with_kafka_tiering().find(|(_, name)| *name == config.name())?;
    if key != TopicConfigKey::Tiered && !topic.configs.is_tiered() && topic.configs.get(key).is_none() {
        return None;
    }
    let own = topic.configs.in_force(key, &node.defaults().topic);
    let value = if key == TopicConfigKey::Tiered || matches!(own.value, ConfigValue::Number(_)) {
        own.value.to_string()
    } else {
        topic.configs.kafka(config).filter(|stored| *stored == LIKE_RETENTION).unwrap_or("-1").to_owned()
    };
    Some((key, v1::Config { value: Some(value), ..v1::Config::from(own) }))
}
