//! What becomes of each topic config of Kafka 3 and 4.
//!
//! Tools such as MirrorMaker 2 copy all configs of a topic, and stop if one is refused. So every value that Kafka takes
//! is accepted: as the nearest value of a config of Tidelog, or as a [`KafkaConfig`].

use std::collections::BTreeSet;

use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_raft::metadata::{
    ClusterVersion, ConfigKind, KafkaConfig, KafkaValues, ORDINARY_BATCH_BYTES_MAX, TopicConfigKey, TopicConfigs,
};

use crate::call::shortened;
use crate::failure::Failure;

const LONG_MAX: &str = "9223372036854775807";

/// Returns the distinct items of a config that is a list, in their order.
pub(super) fn list(text: &str) -> Vec<&str> {
    let mut seen = BTreeSet::new();
    text.split(',').map(str::trim).filter(|item| !item.is_empty() && seen.insert(*item)).collect()
}

/// Like [`change`], but also stores the text of a value that is converted, so that clients read back what they wrote.
pub(super) fn changes(
    cluster_version: ClusterVersion,
    topic: &str,
    name: &str,
    value: Option<&str>,
) -> Result<Vec<v1::ConfigChange>, Failure> {
    let converted = change(cluster_version, topic, name, value)?;
    let stored = converted.as_ref().zip(value).filter(|_| cluster_version >= ClusterVersion::FIFTH);
    let written = stored.and_then(|(converted, text)| written(converted, text.trim()));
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
pub fn change(
    cluster_version: ClusterVersion,
    topic: &str,
    name: &str,
    value: Option<&str>,
) -> Result<Option<v1::ConfigChange>, Failure> {
    let (topic, value) = (shortened(topic), value.map(str::trim));
    if let Some(config) = KafkaConfig::from_name(name).filter(|config| !is_replaced(*config, cluster_version)) {
        return without_counterpart(cluster_version, topic, config, value);
    }
    let Some(key) = TopicConfigKey::from_name(name) else {
        return Ok(value.map(|value| v1::ConfigChange { key: name.to_owned(), value: Some(value.to_owned()) }));
    };
    // The cluster cannot store this config yet, so it has its default, which is Kafka's.
    if key.cluster_version() > cluster_version && value.is_none_or(|value| value == LONG_MAX) {
        return Ok(None);
    }
    let value = value.map(|value| nearest(cluster_version, topic, key, value).unwrap_or_else(|| value.to_owned()));
    Ok(Some(v1::ConfigChange { key: key.to_string(), value }))
}

/// Checks whether the name of a config that was only stored now stands for a config of Tidelog.
pub(super) fn is_replaced(config: KafkaConfig, cluster_version: ClusterVersion) -> bool {
    config.successor().is_some_and(|key| key.cluster_version() <= cluster_version)
}

/// Converts a change of a config that is only stored.
fn without_counterpart(
    cluster_version: ClusterVersion,
    topic: &str,
    config: KafkaConfig,
    mut value: Option<&str>,
) -> Result<Option<v1::ConfigChange>, Failure> {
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
    let needs = config.cluster_version();
    if cluster_version >= needs {
        return Ok(Some(v1::ConfigChange { key: config.key(), value: value.map(str::to_owned) }));
    }
    if value.is_some_and(|value| value != config.default_value()) {
        // Earlier releases accept the other configs, so a cluster that is not upgraded must not refuse them.
        if needs == ClusterVersion::FIFTH && !config.lists_replicas() {
            let message = format!("{name} needs cluster version {needs}; run: tidelog cluster upgrade");
            return Err(Failure::new(ErrorCode::UnsupportedVersion, message));
        }
        tracing::info!(topic, config = name, %needs, "topic config of Kafka ignored: it needs a higher cluster version");
    }
    Ok(None)
}

/// Returns the value that comes nearest to one that Kafka takes; `None` for any other value.
fn nearest(version: ClusterVersion, topic: &str, key: TopicConfigKey, value: &str) -> Option<String> {
    let (min, max) = match key.kind() {
        ConfigKind::Word(_) => return Some(list(value).join(",")),
        ConfigKind::Share => {
            let share = value.parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share))?;
            return Some(format!("{:.6}", share.abs()));
        }
        ConfigKind::Number { min, .. } if key == TopicConfigKey::BatchBytesMax && version < ClusterVersion::FOURTH => {
            (min, ORDINARY_BATCH_BYTES_MAX)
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

    /// MirrorMaker 2 names this config for every topic, also while a cluster is not upgraded.
    #[test]
    fn the_default_of_a_new_config_needs_no_upgrade() {
        let is_passed_on = |version, value| change(version, "t", "max.compaction.lag.ms", value).unwrap().is_some();
        let values = [None, Some(LONG_MAX), Some("5")];
        assert_eq!(values.map(|value| is_passed_on(ClusterVersion::SECOND, value)), [false, false, true]);
        assert_eq!(values.map(|value| is_passed_on(ClusterVersion::THIRD, value)), [true; 3]);
        let is_stored = |version| change(version, "t", "min.insync.replicas", Some("2")).unwrap().is_some();
        assert_eq!([ClusterVersion::SECOND, ClusterVersion::THIRD].map(is_stored), [false, true]);
    }

    #[test]
    fn nothing_is_stored_that_brokers_of_an_earlier_version_cannot_read() {
        for (name, value, expected) in [
            ("max.message.bytes", "20971520", [Some(1), Some(2)]),
            ("max.message.bytes", "1000", [Some(1), Some(1)]),
            ("remote.copy.lag.ms", "5", [None, Some(1)]),
            ("remote.copy.lag.ms", "0", [Some(0), Some(1)]),
            ("leader.replication.throttled.replicas", "*", [Some(0), Some(1)]),
        ] {
            let count = |version| changes(version, "t", name, Some(value)).ok().map(|changes| changes.len());
            assert_eq!([ClusterVersion::FOURTH, ClusterVersion::FIFTH].map(count), expected, "{name}={value}");
        }
    }
}
