//! The configs that must be equal on all brokers.

mod heal;

use std::collections::{BTreeMap, BTreeSet};

pub use self::heal::HealConfigKey;
use super::{
    ConfigChange, ConfigKind, ConfigValue, MetadataError, TopicConfigError, TopicConfigKey, TopicConfigs,
    canonical_config, parse_quantity,
};

/// The key of [`ClusterConfigs::offsets_retention_minutes`].
pub const OFFSETS_RETENTION: &str = "offsets_retention_minutes";

/// The key of [`ClusterConfigs::queues_frozen`]. It describes a passing state, so no copy of a cluster takes it over.
pub const QUEUES_FROZEN: &str = "queues_frozen";

/// Precedes the key of a change that sets a minimum.
const MINIMUM: &str = "minimum.";

/// Up to ten years.
pub(super) const OFFSETS_RETENTION_KIND: ConfigKind = ConfigKind::Number { min: 1, max: 10 * 366 * 24 * 60 };

/// The defaults that are set for a cluster, or in the config of one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterConfigs {
    /// The defaults of topics.
    pub topic: TopicConfigs,
    /// How long the offsets of a consumer group without members are kept.
    pub offsets_retention_minutes: Option<u64>,
    /// Whether no queue delivers or expires a job, and no schedule ticks. A standby can then copy their last state.
    pub queues_frozen: bool,
    /// The keys whose values yield to the config of a broker that keeps more.
    minimums: BTreeSet<String>,
    heal: BTreeMap<HealConfigKey, ConfigValue>,
}

impl ClusterConfigs {
    /// Converts a change as users write it to the form of commands. Keys may start with `topic.`, as in config files.
    #[must_use]
    pub fn canonical(key: &str, value: Option<String>) -> ConfigChange {
        let name = key.trim().to_ascii_lowercase().replace(['.', '-'], "_");
        if let Some(key) = HealConfigKey::from_key(&name) {
            let plain = |text: String| parse_quantity(&text, key.unit()).map_or(text, |number| number.to_string());
            return ConfigChange { key: name, value: value.map(plain) };
        }
        if name == QUEUES_FROZEN {
            return ConfigChange { key: name, value: value.map(|text| text.trim().to_ascii_lowercase()) };
        }
        if name != OFFSETS_RETENTION {
            return canonical_config(key.trim().trim_start_matches("topic.").to_owned(), value);
        }
        let minutes = |text: String| parse_quantity(&text, Some("minutes")).map_or(text, |minutes| minutes.to_string());
        ConfigChange { key: OFFSETS_RETENTION.to_owned(), value: value.map(minutes) }
    }

    /// Returns the change that sets a minimum. Any other change of the key replaces it.
    #[must_use]
    pub fn minimum(key: &str, value: ConfigValue) -> ConfigChange {
        ConfigChange { key: format!("{MINIMUM}{key}"), value: Some(value.to_string()) }
    }

    /// Checks whether the value of `key` yields to the config of a broker that keeps more.
    #[must_use]
    pub fn is_minimum(&self, key: &str) -> bool {
        self.minimums.contains(key)
    }

    /// Returns a config of self-healing, if it is set.
    #[must_use]
    pub fn heal(&self, key: HealConfigKey) -> Option<ConfigValue> {
        self.heal.get(&key).copied()
    }

    /// Returns the configs after applying all changes.
    ///
    /// # Errors
    /// A key is unknown, or a value is invalid.
    pub fn altered(&self, changes: &[ConfigChange]) -> Result<Self, MetadataError> {
        let mut offsets_retention_minutes = self.offsets_retention_minutes;
        let mut queues_frozen = self.queues_frozen;
        let mut of_topics = Vec::new();
        let mut minimums = self.minimums.clone();
        let mut heal = self.heal.clone();
        for mut change in changes.iter().cloned() {
            if let Some(key) = HealConfigKey::from_key(&change.key) {
                match &change.value {
                    Some(text) => heal.insert(key, key.parse(text)?),
                    None => heal.remove(&key),
                };
                continue;
            }
            if change.key == QUEUES_FROZEN {
                let value = change.value.unwrap_or_else(|| "false".to_owned());
                queues_frozen = value.parse().map_err(|_| MetadataError::QueuesFrozen { value })?;
                continue;
            }
            if let Some(key) = change.key.strip_prefix(MINIMUM).filter(|_| change.value.is_some()) {
                change.key = key.to_owned();
                minimums.insert(change.key.clone());
            } else {
                minimums.remove(&change.key);
            }
            if change.key == OFFSETS_RETENTION {
                offsets_retention_minutes = change.value.as_deref().map(minutes).transpose()?;
            } else if TopicConfigKey::from_key(&change.key).is_some() {
                of_topics.push(change);
            } else if change.key.starts_with("heal") {
                return Err(MetadataError::UnknownHealConfig { key: change.key });
            } else {
                let nearest = TopicConfigKey::nearest(&change.key);
                return Err(TopicConfigError::UnknownKey { key: change.key, nearest }.into());
            }
        }
        Ok(Self { topic: self.topic.altered(&of_topics)?, offsets_retention_minutes, queues_frozen, minimums, heal })
    }

    /// Returns the changes that lead from no configs to these.
    #[must_use]
    pub fn as_changes(&self) -> Vec<ConfigChange> {
        let of_topics = self.topic.iter().map(|(key, value)| (key.as_str(), value));
        let of_groups = self.offsets_retention_minutes.map(|minutes| (OFFSETS_RETENTION, ConfigValue::Number(minutes)));
        let change = |(key, value): (&str, ConfigValue)| {
            if self.is_minimum(key) {
                return Self::minimum(key, value);
            }
            ConfigChange { key: key.to_owned(), value: Some(value.to_string()) }
        };
        let of_healing = self.heal.iter().map(|(key, value)| (key.as_str(), *value));
        let of_queues = self.queues_frozen.then_some((QUEUES_FROZEN, ConfigValue::Word("true")));
        of_topics.chain(of_groups).chain(of_queues).chain(of_healing).map(change).collect()
    }
}

fn minutes(text: &str) -> Result<u64, MetadataError> {
    match OFFSETS_RETENTION_KIND.parse(text) {
        Some(ConfigValue::Number(minutes)) => Ok(minutes),
        _ => Err(MetadataError::OffsetsRetention { value: text.to_owned() }),
    }
}
