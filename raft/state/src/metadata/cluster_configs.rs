//! The configs that must be equal on all brokers.

use super::{
    ConfigChange, ConfigKind, ConfigValue, MetadataError, TopicConfigError, TopicConfigKey, TopicConfigs,
    canonical_config, parse_quantity,
};

/// The key of [`ClusterConfigs::offsets_retention_minutes`].
pub const OFFSETS_RETENTION: &str = "offsets_retention_minutes";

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
}

impl ClusterConfigs {
    /// Converts a change as users write it to the form of commands. Keys may start with `topic.`, as in config files.
    #[must_use]
    pub fn canonical(key: &str, value: Option<String>) -> ConfigChange {
        if key.trim().to_ascii_lowercase().replace(['.', '-'], "_") != OFFSETS_RETENTION {
            return canonical_config(key.trim().trim_start_matches("topic.").to_owned(), value);
        }
        let minutes = |text: String| parse_quantity(&text, Some("minutes")).map_or(text, |minutes| minutes.to_string());
        ConfigChange { key: OFFSETS_RETENTION.to_owned(), value: value.map(minutes) }
    }

    /// Returns the configs after applying all changes.
    ///
    /// # Errors
    /// A key is unknown, or a value is invalid.
    pub fn altered(&self, changes: &[ConfigChange]) -> Result<Self, MetadataError> {
        let mut offsets_retention_minutes = self.offsets_retention_minutes;
        let mut of_topics = Vec::new();
        for change in changes {
            if change.key == OFFSETS_RETENTION {
                offsets_retention_minutes = change.value.as_deref().map(minutes).transpose()?;
            } else if TopicConfigKey::from_key(&change.key).is_some() {
                of_topics.push(change.clone());
            } else {
                let nearest = TopicConfigKey::nearest(&change.key);
                return Err(TopicConfigError::UnknownKey { key: change.key.clone(), nearest }.into());
            }
        }
        Ok(Self { topic: self.topic.altered(&of_topics)?, offsets_retention_minutes })
    }

    /// Returns the changes that lead from no configs to these.
    #[must_use]
    pub fn as_changes(&self) -> Vec<ConfigChange> {
        let of_topics = self.topic.iter().map(|(key, value)| (key.as_str(), value));
        let of_groups = self.offsets_retention_minutes.map(|minutes| (OFFSETS_RETENTION, ConfigValue::Number(minutes)));
        let all = of_topics.chain(of_groups);
        all.map(|(key, value)| ConfigChange { key: key.to_owned(), value: Some(value.to_string()) }).collect()
    }
}

fn minutes(text: &str) -> Result<u64, MetadataError> {
    match OFFSETS_RETENTION_KIND.parse(text) {
        Some(ConfigValue::Number(minutes)) => Ok(minutes),
        _ => Err(MetadataError::OffsetsRetention { value: text.to_owned() }),
    }
}
