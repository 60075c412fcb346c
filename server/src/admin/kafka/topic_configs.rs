//! What becomes of each topic config of Kafka 3 and 4.
//!
//! Tools such as MirrorMaker 2 copy all configs of a topic, and stop if one is refused. So every value that Kafka takes
//! is accepted: as the nearest value of a config of Tidelog, or without effect.

use std::collections::BTreeSet;

use tidelog_kafka::call::shortened;
use tidelog_kafka::failure::Failure;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_raft::metadata::{ClusterVersion, ConfigKind, TopicConfigKey, canonical_config};

const LONG_MAX: &str = "9223372036854775807";

/// The values that Kafka takes for a config.
#[derive(Clone, Copy)]
enum Values {
    /// Whole numbers from this one on.
    From(i64),
    /// Whole numbers in this inclusive range.
    Between(i64, i64),
    Boolean,
    Words(&'static [&'static str]),
    /// `*`, or a list of `PARTITION:BROKER`.
    Replicas,
    Any,
}

/// The configs without effect, each with the value that describes what Tidelog does. `docs/KAFKA.md` has the reasons.
const WITHOUT_EFFECT: [(&str, &str, Values); 24] = [
    ("compression.gzip.level", "-1", Values::Words(&["-1", "1", "2", "3", "4", "5", "6", "7", "8", "9"])),
    ("compression.lz4.level", "9", Values::Between(1, 17)),
    ("compression.type", "producer", Values::Words(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"])),
    ("compression.zstd.level", "3", Values::Between(-131_072, 22)),
    ("file.delete.delay.ms", "0", Values::From(0)),
    ("flush.messages", "1", Values::From(0)),
    ("flush.ms", "0", Values::From(0)),
    ("follower.replication.throttled.replicas", "", Values::Replicas),
    ("internal.segment.bytes", "1073741824", Values::From(0)),
    ("leader.replication.throttled.replicas", "", Values::Replicas),
    ("local.retention.bytes", "-2", Values::From(-2)),
    ("local.retention.ms", "-2", Values::From(-2)),
    ("message.downconversion.enable", "false", Values::Boolean),
    ("message.format.version", "3.0-IV1", Values::Any),
    ("message.timestamp.before.max.ms", LONG_MAX, Values::From(0)),
    ("message.timestamp.difference.max.ms", LONG_MAX, Values::From(0)),
    // A write needs a majority of the replicas, whatever this says.
    ("min.insync.replicas", "1", Values::From(1)),
    ("preallocate", "true", Values::Boolean),
    ("remote.log.copy.disable", "false", Values::Boolean),
    ("remote.log.delete.on.disable", "false", Values::Boolean),
    ("remote.storage.enable", "false", Values::Boolean),
    ("segment.index.bytes", "10485760", Values::From(0)),
    ("segment.jitter.ms", "0", Values::From(0)),
    ("unclean.leader.election.enable", "false", Values::Boolean),
];

impl Values {
    fn contain(self, value: &str) -> bool {
        let is_number = |text: &str| text.parse::<u32>().is_ok();
        let is_replica =
            |item: &str| item.split_once(':').is_some_and(|(one, other)| is_number(one) && is_number(other));
        match self {
            Self::From(min) => value.parse::<i64>().is_ok_and(|number| number >= min),
            Self::Between(min, max) => value.parse::<i64>().is_ok_and(|number| (min..=max).contains(&number)),
            Self::Boolean => ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(value)),
            Self::Words(words) => words.contains(&value),
            Self::Replicas => value == "*" || list(value).into_iter().all(is_replica),
            Self::Any => true,
        }
    }
}

/// Lists the configs without effect, as they are described.
pub(super) fn without_effect() -> impl Iterator<Item = v1::Config> {
    WITHOUT_EFFECT.iter().map(|(name, value, _)| v1::Config {
        key: (*name).to_owned(),
        value: Some((*value).to_owned()),
        read_only: true,
        ..Default::default()
    })
}

/// Checks whether a config is a list without effect.
pub(super) fn lists_replicas(name: &str) -> bool {
    WITHOUT_EFFECT.iter().any(|(known, _, values)| *known == name && matches!(values, Values::Replicas))
}

/// Returns the items of a config that is a list.
pub(super) fn list(text: &str) -> BTreeSet<&str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
}

/// Converts a change of a topic's config, where no value stands for the default. Returns `None` if it changes nothing.
/// What is invalid for a config of Tidelog is passed on, and refused there.
pub(super) fn change(
    cluster_version: ClusterVersion,
    topic: &str,
    name: &str,
    value: Option<&str>,
) -> Result<Option<v1::ConfigChange>, Failure> {
    let (topic, value) = (shortened(topic), value.map(str::trim));
    if let Some((_, fixed, values)) = WITHOUT_EFFECT.iter().find(|(known, ..)| *known == name) {
        if let Some(value) = value.filter(|value| value != fixed) {
            if !values.contain(value) {
                let message = format!("{name} = {:?} is not allowed", shortened(value));
                return Err(Failure::new(ErrorCode::InvalidConfig, message));
            }
            tracing::debug!(topic, config = name, "a Kafka client has set a config that has no effect");
        }
        return Ok(None);
    }
    let Some(key) = TopicConfigKey::from_key(&canonical_config(name.to_owned(), None).key) else {
        return Ok(value.map(|value| v1::ConfigChange { key: name.to_owned(), value: Some(value.to_owned()) }));
    };
    // The cluster cannot store this config yet, so it has its default, which is Kafka's.
    if key.cluster_version() > cluster_version && value.is_none_or(|value| value == LONG_MAX) {
        return Ok(None);
    }
    let value = value.map(|value| nearest(topic, key, value).unwrap_or_else(|| value.to_owned()));
    Ok(Some(v1::ConfigChange { key: key.to_string(), value }))
}

/// Returns the value that comes nearest to one that Kafka takes; `None` for any other value.
fn nearest(topic: &str, key: TopicConfigKey, value: &str) -> Option<String> {
    let (min, max) = match key.kind() {
        ConfigKind::Word(_) => return Some(Vec::from_iter(list(value)).join(",")),
        ConfigKind::Share => {
            let share = value.parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share))?;
            return Some(format!("{:.6}", share.abs()));
        }
        ConfigKind::Number { min, max } | ConfigKind::NumberOrNone { min, max } => (min, max),
    };
    let number = value.parse::<i64>().ok()?;
    if key == TopicConfigKey::RetentionBytes && number < 0 {
        return Some("none".to_owned());
    }
    let number = u64::try_from(number).ok()?;
    let is_wider_in_kafka = matches!(
        key,
        TopicConfigKey::BatchBytesMax | TopicConfigKey::IndexIntervalBytes | TopicConfigKey::SegmentBytes
    );
    let used = if is_wider_in_kafka { number.clamp(min, max) } else { number };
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
    }
}
