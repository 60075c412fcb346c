//! Configs of a topic: overrides, effective values and their sources.
//!
//! | File | Responsibility |
//! |---|---|
//! | `table` | all configs, one row each |
//! | `row` | the columns of that table |
//! | `field` | the types of the typed settings |
//! | `key` | lookups in the table |
//! | `kafka` | configs of Kafka without a counterpart, which are stored for its clients |
//! | `value` | values and their text form |
//! | `settings` | conversion of effective configs to settings of the log and of produce requests |
//! | `restoring` | the configs of a topic that is being restored |
//! | `dead_letters` | the configs of a new dead-letter topic |
//! | `error` | errors |
//! | `nearest` | suggestions for misspelled names |
//! | `quantity` | numbers with units, such as `7d` |
//! | `size` | sizes, such as `64MiB` |
//! | `spelling` | alternative names and values, such as those of Kafka |

mod dead_letters;
mod error;
mod field;
mod kafka;
mod key;
mod nearest;
mod quantity;
mod restoring;
mod row;
mod settings;
mod size;
mod spelling;
mod table;
#[cfg(test)]
mod tests;
mod value;

pub use dead_letters::dead_letter_configs;
pub use error::TopicConfigError;
pub use field::FlushMode;
pub use kafka::KafkaConfig;
pub use nearest::nearest;
pub use quantity::{QuantityRule, annotated_quantity, parse_quantity};
pub use restoring::{RESTORING, is_restoring};
pub use row::{KafkaName, KafkaValues};
pub use size::{SizeError, parse_size};
pub use spelling::canonical_config;
pub use table::{ORDINARY_BATCH_BYTES_MAX, TOPIC_BATCH_BYTES_MAX, TopicConfigKey, TopicSettings};
pub use value::{ConfigKind, ConfigValue};

use std::collections::BTreeMap;

use super::ClusterVersion;
use super::command::ConfigChange;

/// In a command, this prefix and the key of a config name its text, as a Kafka client has written it.
const WRITTEN_PREFIX: &str = "written.";

/// The longest such text. It holds every number as Java prints it, and bounds the size of a snapshot.
const WRITTEN_BYTES_MAX: usize = 24;

/// The configs that are explicitly set for a topic. The same type holds the topic defaults from a broker's config file.
///
/// Every value is valid for its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicConfigs {
    set: BTreeMap<TopicConfigKey, ConfigValue>,
    kafka: BTreeMap<KafkaConfig, String>,
    /// The texts from which values in `set` were converted. Kafka's tools compare them with what they have written.
    /// Empty below cluster version 5.
    written: BTreeMap<TopicConfigKey, String>,
}

/// Effective value of a config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfigInForce {
    /// Key.
    pub key: TopicConfigKey,
    /// Value.
    pub value: ConfigValue,
    /// Source of the value.
    pub source: ConfigSource,
}

/// Source of a config's value, lowest precedence first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfigSource {
    /// Built-in default.
    Default,
    /// Set in the broker's config file for all topics.
    Broker,
    /// Set for this topic.
    Topic,
}

impl TopicConfigs {
    /// Sets a config; `None` resets it to the default.
    ///
    /// # Errors
    /// Fails if the key is unknown or the value is invalid. The configs are then unchanged.
    pub fn set(&mut self, key: &str, value: Option<&str>) -> Result<(), TopicConfigError> {
        if let Some(config) = KafkaConfig::from_key(key).filter(|it| value.is_none_or(|value| it.accepts(value))) {
            match value {
                Some(value) => self.kafka.insert(config, value.to_owned()),
                None => self.kafka.remove(&config),
            };
            return Ok(());
        }
        if let Some(known) = written_key(key).filter(|known| self.set.contains_key(known))
            && let Some(text) = value.filter(|text| text.len() <= WRITTEN_BYTES_MAX)
        {
            self.written.insert(known, text.to_owned());
            return Ok(());
        }
        let known = find(key)?;
        match value {
            Some(text) => {
                let refused = || TopicConfigError::Value { key: known, value: text.to_owned() };
                self.set.insert(known, known.kind().parse(text).ok_or_else(refused)?);
            }
            None => {
                self.set.remove(&known);
            }
        }
        self.written.remove(&known);
        Ok(())
    }

    /// Takes the value of `key` from `other`, or resets it if `other` does not set it.
    pub fn copy_from(&mut self, other: &Self, key: TopicConfigKey) {
        self.written.remove(&key);
        match other.get(key) {
            Some(value) => self.set.insert(key, value),
            None => self.set.remove(&key),
        };
    }

    /// Returns the configs after applying all changes.
    ///
    /// # Errors
    /// Returns the error of the first invalid change. A key of Tidelog may occur only once.
    pub fn altered(&self, changes: &[ConfigChange]) -> Result<Self, TopicConfigError> {
        let mut altered = self.clone();
        for (position, change) in changes.iter().enumerate() {
            // A linear search is cheap enough, because it is made at most once for each of Tidelog's configs.
            if let Some(key) = TopicConfigKey::from_key(&change.key)
                && changes[..position].iter().any(|before| before.key == change.key)
            {
                return Err(TopicConfigError::Twice { key });
            }
            altered.set(&change.key, change.value.as_deref())?;
        }
        Ok(altered)
    }

    /// Returns the cluster version that the changes need. Older brokers also refuse to reset a config that they lack.
    pub(super) fn cluster_version(changes: &[ConfigChange]) -> ClusterVersion {
        let key = TopicConfigKey::BatchBytesMax;
        let sizes = changes.iter().filter(|change| change.key == key.as_str());
        let mut sizes = sizes.filter_map(|change| key.kind().parse(change.value.as_deref()?));
        let is_large = sizes.any(|size| matches!(size, ConfigValue::Number(bytes) if bytes > ORDINARY_BATCH_BYTES_MAX));
        let of_keys = changes.iter().filter_map(|ConfigChange { key, .. }| {
            let own = TopicConfigKey::from_key(key).map(TopicConfigKey::cluster_version);
            own.or_else(|| KafkaConfig::from_key(key).map(KafkaConfig::cluster_version))
                .or_else(|| written_key(key).map(|_| ClusterVersion::FIFTH))
        });
        of_keys.chain(is_large.then_some(ClusterVersion::FOURTH)).max().unwrap_or(ClusterVersion::FIRST)
    }

    /// Returns the cluster version from which brokers can read the keys of these configs.
    pub(super) fn version_of_keys(&self) -> ClusterVersion {
        let own = self.set.keys().map(|key| key.cluster_version());
        let of_kafka = self.kafka.keys().map(|config| config.cluster_version());
        let written = self.written.keys().map(|_| ClusterVersion::FIFTH);
        own.chain(of_kafka).chain(written).max().unwrap_or(ClusterVersion::FIRST)
    }

    /// Returns the change that stores the text from which a value was converted. It must follow the change of the
    /// value, and needs cluster version 5. Returns `None` if the text cannot be stored.
    #[must_use]
    pub fn written_change(key: TopicConfigKey, text: &str) -> Option<ConfigChange> {
        let change = || ConfigChange { key: format!("{WRITTEN_PREFIX}{key}"), value: Some(text.to_owned()) };
        (key.keeps_written_text() && text.len() <= WRITTEN_BYTES_MAX).then(change)
    }

    /// Returns the text from which the value of a config was converted. Any later change of the config drops it.
    #[must_use]
    pub fn written(&self, key: TopicConfigKey) -> Option<&str> {
        self.written.get(&key).map(String::as_str)
    }

    /// Lists the changes that store the written texts.
    pub(super) fn written_changes(&self) -> impl Iterator<Item = ConfigChange> {
        self.written.iter().filter_map(|(key, text)| Self::written_change(*key, text))
    }

    /// Returns the value set for this topic, if any.
    #[must_use]
    pub fn get(&self, key: TopicConfigKey) -> Option<ConfigValue> {
        self.set.get(&key).copied()
    }

    /// Checks whether `tiered` is set to true.
    #[must_use]
    pub fn is_tiered(&self) -> bool {
        self.get(TopicConfigKey::Tiered) == Some(ConfigValue::Word("true"))
    }

    /// Lists the explicitly set configs, ordered by key.
    pub fn iter(&self) -> impl Iterator<Item = (TopicConfigKey, ConfigValue)> {
        self.set.iter().map(|(key, value)| (*key, *value))
    }

    /// Returns the changes that lead from no configs to these.
    #[must_use]
    pub fn as_changes(&self) -> Vec<ConfigChange> {
        let own = self.iter().map(|(key, value)| (key.to_string(), value.to_string()));
        let kafka = self.kafka.iter().map(|(config, value)| (config.key(), value.clone()));
        let values = own.chain(kafka).map(|(key, value)| ConfigChange { key, value: Some(value) });
        values.chain(self.written_changes()).collect()
    }

    /// Returns the value that a Kafka client has set for a config without a counterpart.
    #[must_use]
    pub fn kafka(&self, config: KafkaConfig) -> Option<&str> {
        self.kafka.get(&config).map(String::as_str)
    }

    /// Lists the values that Kafka's clients have set for configs without a counterpart.
    pub(super) fn kafka_values(&self) -> impl Iterator<Item = (&KafkaConfig, &String)> {
        self.kafka.iter()
    }

    /// Returns the effective value of a config: the topic's own value if set, else the broker-wide default in `broker`,
    /// else the built-in default.
    #[must_use]
    pub fn in_force(&self, key: TopicConfigKey, broker: &Self) -> ConfigInForce {
        let of = |source, value| ConfigInForce { key, value, source };
        let topic = self.get(key).map(|value| of(ConfigSource::Topic, value));
        // A topic stores `tiered` at its creation, because the files of brokers can differ.
        let of_broker = broker.get(key).filter(|_| key != TopicConfigKey::Tiered);
        let default = if self.is_tiered() { table::tiered_default(key) } else { key.default_value() };
        topic.or(of_broker.map(|value| of(ConfigSource::Broker, value))).unwrap_or(of(ConfigSource::Default, default))
    }

    /// Lists the effective value of every config, ordered by key. `broker` holds the broker-wide defaults.
    pub fn describe(&self, broker: &Self) -> impl Iterator<Item = ConfigInForce> {
        TopicConfigKey::ALL.iter().map(|key| self.in_force(*key, broker))
    }
}

/// Returns the config whose written text has this key.
fn written_key(key: &str) -> Option<TopicConfigKey> {
    TopicConfigKey::from_key(key.strip_prefix(WRITTEN_PREFIX)?).filter(|key| key.keeps_written_text())
}

fn find(key: &str) -> Result<TopicConfigKey, TopicConfigError> {
    let unknown = || TopicConfigError::UnknownKey { key: key.to_owned(), nearest: TopicConfigKey::nearest(key) };
    TopicConfigKey::from_key(key).ok_or_else(unknown)
}
