//! What becomes of each topic config of Kafka 3 and 4.
//!
//! Tools such as MirrorMaker 2 copy all configs of a topic, and stop if one is refused. So every value that Kafka takes
//! is accepted: as the nearest value of a config of Tidelog, or as a [`KafkaConfig`].

use std::collections::BTreeSet;

use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_raft::metadata::{ConfigKind, KafkaConfig, KafkaValues, TopicConfigKey, TopicConfigs};

use crate::call::shortened;
use crate::failure::Failure;

/// Returns the distinct items of a config that is a list, in their order.
pub(super) fn list(text: &str) -> Vec<&str> {
    let mut seen = BTreeSet::new();
    text.split(',').map(str::trim).filter(|item| !item.is_empty() && seen.insert(*item)).collect()
}

/// Like [`change`], but also stores the text of a value that is converted, so that clients read back what they wrote.
pub(super) fn changes(topic: &str, name: &str, value: Option<&str>) -> Result<Vec<v1::ConfigChange>, Failure> {
    let converted = change(topic, name, value)?;
    let written = converted.as_ref().zip(value).and_then(|(converted, text)| written(converted, text.trim()));
    Ok(converted.into_iter().chain(written).collect())
}

/// Returns the change that stores a text, unless the converted value is described by the same one. Other spellings than
/// Kafka's, such as `1GB`, are not stored, because clients could not parse them.
fn written(converted: &v1::ConfigChange, text: &str) -> Option<v1::ConfigChange> {
    let key = TopicConfigKey::from_key(&converted.key)?;
    let described = key.kind().parse(converted.value.as_deref()?)?.to_string();
    let is_kafkas = match key.kind() {
        ConfigKind::Word(_) | ConfigKind::Share => true,
        ConfigKind::Number { .. } | ConfigKind::NumberOrNone { .. } => text.parse::<i64>().is_ok_and(|it| it != -1),
    };
    let change = TopicConfigs::written_change(key, text).filter(|_| is_kafkas && text != described)?;
    Some(v1::ConfigChange { key: change.key, value: change.value })
}

/// Converts a change of a topic's config, where no value stands for the default. Returns `None` if it changes nothing.
/// What is invalid for a config of Tidelog is passed on, and refused there.
pub fn change(topic: &str, name: &str, value: Option<&str>) -> Result<Option<v1::ConfigChange>, Failure> {
    let (topic, value) = (shortened(topic), value.map(str::trim));
    if let Some(config) = KafkaConfig::from_name(name).filter(|config| config.successor().is_none()) {
        return without_counterpart(topic, config, value).map(Some);
    }
    let Some(key) = TopicConfigKey::from_name(name) else {
        return Ok(value.map(|value| v1::ConfigChange { key: name.to_owned(), value: Some(value.to_owned()) }));
    };
    let value = value.map(|value| nearest(topic, key, value).unwrap_or_else(|| value.to_owned()));
    Ok(Some(v1::ConfigChange { key: key.to_string(), value }))
}

/// Converts a change of a config that is only stored.
fn without_counterpart(topic: &str, config: KafkaConfig, mut value: Option<&str>) -> Result<v1::ConfigChange, Failure> {
    let name = config.name();
    if let Some(unfit) = value.take_if(|value| !config.accepts(value)) {
        // Tools list each replica of a move, and must not fail because of its size.
        if !(config.lists_replicas() && config.is_valid(unfit)) {
            return Err(Failure::new(
                ErrorCode::InvalidConfig,
                format!("{name} = {:?} is not allowed", shortened(unfit)),
            ));
        }
        tracing::info!(topic, config = name, "topic config of Kafka ignored: the list is too long to store");
    }
    Ok(v1::ConfigChange { key: config.key(), value: value.map(str::to_owned) })
}

/// Returns the value that comes nearest to one that Kafka takes; `None` for any other value.
fn nearest(topic: &str, key: TopicConfigKey, value: &str) -> Option<String> {
    let (min, max) = match key.kind() {
        ConfigKind::Word(_) => return Some(list(value).join(",")),
        ConfigKind::Share => {
            let share = value.parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share))?;
            return Some(format!("{:.6}", share.abs()));
        }
        ConfigKind::Number { min, max } | ConfigKind::NumberOrNone { min, max } => (min, max),
    };
    let number = value.parse::<i64>().ok()?;
    let in_kafka = key.kafka().map(|kafka| kafka.values);
    if in_kafka == Some(KafkaValues::LongOrNegative) && number < 0 {
        return Some("none".to_owned());
    }
    let number = u64::try_from(number).ok()?;
    let used = if in_kafka == Some(KafkaValues::Int) { number.clamp(min, max) } else { number };
    if used != number {
        tracing::info!(topic, config = %key, asked = number, used, "topic config limited to its range");
    }
    Some(used.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_written_text_is_stored_only_if_it_differs_from_the_value() {
        let count = |value| changes("t", "max.message.bytes", Some(value)).unwrap().len();
        assert_eq!(["20971520", "1000"].map(count), [2, 1]);
    }
}
