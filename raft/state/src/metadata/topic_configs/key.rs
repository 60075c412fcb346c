//! What the row of a topic config says about it.

use std::fmt;

use super::nearest::nearest;
use super::row::{InKafka, KafkaName, KafkaValues, Keeps};
use super::spelling::{aliases, canonical_value, find};
use super::table::TopicConfigKey;
use super::value::{ConfigKind, ConfigValue};
use crate::metadata::ClusterVersion;

impl TopicConfigKey {
    /// Returns the config with exactly this key.
    #[must_use]
    pub fn from_key(key: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|known| known.as_str() == key)
    }

    /// Returns the config that a user means, by any spelling of its key or of its name in Kafka.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        find(name)
    }

    /// Returns the key.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        self.row().key
    }

    /// Returns the allowed values.
    #[must_use]
    pub const fn kind(self) -> ConfigKind {
        self.row().allowed.kind
    }

    /// Returns the unit of a numeric config.
    #[must_use]
    pub const fn unit(self) -> Option<&'static str> {
        self.row().allowed.unit
    }

    /// Returns the default value.
    #[must_use]
    pub const fn default_value(self) -> ConfigValue {
        self.row().default
    }

    /// Returns the description for the manual.
    #[must_use]
    pub const fn description(self) -> &'static str {
        self.row().description
    }

    /// Returns the cluster version from which a topic can set the config.
    #[must_use]
    pub const fn cluster_version(self) -> ClusterVersion {
        self.row().since
    }

    /// Parses a value as users write it, such as `7d`; `None` if it is not allowed. The state machine must not call
    /// this, because releases differ in the spellings that they know.
    #[must_use]
    pub fn parse(self, text: &str) -> Option<ConfigValue> {
        self.kind().parse(&canonical_value(self, text))
    }

    /// Ranks a value by how many records it keeps; `None` if the config does not decide that.
    #[must_use]
    pub fn keeps(self, value: ConfigValue) -> Option<u64> {
        match self.row().keeps {
            Keeps::Same => None,
            Keeps::Higher => Some(if let ConfigValue::Number(limit) = value { limit } else { u64::MAX }),
            Keeps::Later(words) => {
                words.iter().position(|word| value == ConfigValue::Word(word)).map(|rank| rank as u64)
            }
        }
    }

    /// Returns how Kafka names and writes the config; `None` if Kafka lacks it, or has it for tiered storage.
    #[must_use]
    pub const fn kafka(self) -> Option<KafkaName> {
        if let InKafka::Shared(name) = self.row().kafka { Some(name) } else { None }
    }

    /// Lists the configs that have a [`KafkaName`], ordered by key.
    pub fn shared_with_kafka() -> impl Iterator<Item = (Self, KafkaName)> {
        Self::ALL.iter().filter_map(|key| Some((*key, key.kafka()?)))
    }

    /// Lists the configs that Kafka's tiered storage has too, with their names there.
    pub fn shared_with_kafka_tiering() -> impl Iterator<Item = (Self, &'static str)> {
        Self::ALL.iter().filter_map(|key| match key.row().kafka {
            InKafka::WithStore(name) => Some((*key, name)),
            InKafka::Absent | InKafka::Shared(_) => None,
        })
    }

    /// Checks whether a value that Kafka takes can differ from the one in force, so that a topic also stores its text.
    #[must_use]
    pub const fn keeps_written_text(self) -> bool {
        let Some(kafka) = self.kafka() else { return false };
        match kafka.values {
            KafkaValues::Int | KafkaValues::LongOrNegative | KafkaValues::Double | KafkaValues::List => true,
            KafkaValues::Long | KafkaValues::LongOrMinusOne | KafkaValues::Text => false,
        }
    }

    /// Returns the config whose name is most similar to `key`. Kafka's names for the configs are compared too.
    #[must_use]
    pub fn nearest(key: &str) -> Self {
        let names = || Self::ALL.iter().map(|key| (key.as_str(), *key)).chain(aliases());
        let nearest = nearest(key, names().map(|(name, _)| name));
        names().find(|(name, _)| Some(*name) == nearest).map_or(Self::RetentionMs, |(_, key)| key)
    }
}

impl fmt::Display for TopicConfigKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configs_are_ordered_by_key_and_described() {
        assert!(TopicConfigKey::ALL.is_sorted_by(|a, b| a < b && a.as_str() < b.as_str()));
        for key in TopicConfigKey::ALL {
            assert_eq!(TopicConfigKey::from_key(key.as_str()), Some(*key));
            assert!(key.description().ends_with('.'), "{key}");
        }
    }

    #[test]
    fn config_that_decides_what_is_kept_ranks_all_its_values() {
        for key in TopicConfigKey::ALL {
            match (key.row().keeps, key.kind()) {
                (Keeps::Same, _) => assert_eq!(key.keeps(key.default_value()), None),
                (Keeps::Higher, ConfigKind::Number { min, max } | ConfigKind::NumberOrNone { min, max }) => {
                    let values = [ConfigValue::Number(min), ConfigValue::Number(max), ConfigValue::Unlimited];
                    assert!(values.is_sorted_by(|a, b| key.keeps(*a) < key.keeps(*b)), "{key}");
                }
                (Keeps::Later(_), ConfigKind::Word(words)) => {
                    assert!(words.iter().all(|word| key.keeps(ConfigValue::Word(word)).is_some()), "{key}");
                }
                _ => panic!("the ranking of {key} does not fit its values"),
            }
        }
    }

    #[test]
    fn unknown_key_finds_the_most_similar_config() {
        for (key, nearest) in [
            ("retention.ms", TopicConfigKey::RetentionMs),
            ("RETENTION_BYTE", TopicConfigKey::RetentionBytes),
            ("max.message.bytes", TopicConfigKey::BatchBytesMax),
            ("message.timestamp.type", TopicConfigKey::TimestampType),
            ("cleanup", TopicConfigKey::CleanupPolicy),
            ("segmentms", TopicConfigKey::SegmentMs),
        ] {
            assert_eq!(TopicConfigKey::from_key(key), None);
            assert_eq!(TopicConfigKey::nearest(key), nearest, "{key}");
        }
        let _ = TopicConfigKey::nearest(&"é".repeat(100_000));
        let _ = TopicConfigKey::nearest("");
    }
}
