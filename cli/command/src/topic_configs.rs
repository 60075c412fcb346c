//! Reads from the configs of a topic what it keeps.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tidelog_client::{ConfigSource, TopicDescription};
use tidelog_raft::metadata::is_restoring;
use tidelog_raft::metadata::{QUEUE_CONFIGS, TopicConfigKey, TopicConfigs, TopicSettings, parse_quantity};

/// The values of configs, by key.
pub type Configs = BTreeMap<String, String>;

/// The value of a config that is a time, a size or a count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    At(u64),
    Unlimited,
}

/// The configs that decide which records a topic removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cleanup {
    deletes: bool,
    pub compacts: bool,
    retention_ms: Limit,
    retention_bytes: Limit,
    delete_retention_ms: Limit,
    min_compaction_lag_ms: Limit,
}

impl Limit {
    /// Parses a value of a topic config. Its bounds are not checked, because a newer broker may allow more.
    pub fn of_topic(key: TopicConfigKey, text: &str) -> Option<Self> {
        Self::parse(text, key.unit())
    }

    /// Parses a value of a queue config.
    pub fn of_queue(key: &str, text: &str) -> Option<Self> {
        Self::parse(text, QUEUE_CONFIGS.iter().find(|known| known.name == key)?.unit)
    }

    /// Parses a value as brokers print it, or with a unit.
    fn parse(text: &str, unit: Option<&str>) -> Option<Self> {
        match text.trim() {
            "none" | "-1" => Some(Self::Unlimited),
            text => parse_quantity(text, unit).map(Self::At),
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(number) => number.fmt(f),
            Self::Unlimited => f.write_str("none"),
        }
    }
}

impl Cleanup {
    /// Returns `None` if the user may not describe the configs of the topic.
    pub fn of(topic: &TopicDescription) -> Option<Self> {
        Self::parse(|key| config(topic, key))
    }

    /// Returns how long a compacted topic keeps a tombstone; `None` if for ever.
    pub const fn tombstones_kept(self) -> Option<Duration> {
        match self.delete_retention_ms {
            Limit::At(ms) => Some(Duration::from_millis(ms)),
            Limit::Unlimited => None,
        }
    }

    /// Returns `None` if a config is missing or invalid.
    pub fn parse<'a>(value: impl Fn(TopicConfigKey) -> Option<&'a str>) -> Option<Self> {
        let policy = value(TopicConfigKey::CleanupPolicy)?.to_lowercase();
        let limit = |key| Limit::of_topic(key, value(key)?);
        Some(Self {
            deletes: policy.contains("delete"),
            compacts: policy.contains("compact"),
            retention_ms: limit(TopicConfigKey::RetentionMs)?,
            retention_bytes: limit(TopicConfigKey::RetentionBytes)?,
            delete_retention_ms: limit(TopicConfigKey::DeleteRetentionMs)?,
            min_compaction_lag_ms: limit(TopicConfigKey::MinCompactionLagMs)?,
        })
    }

    /// Returns the age at which retention deletes a record.
    pub const fn age_ms(self) -> Limit {
        if self.deletes { self.retention_ms } else { Limit::Unlimited }
    }

    /// Returns the size of a partition beyond which retention deletes records.
    pub const fn bytes(self) -> Limit {
        if self.deletes { self.retention_bytes } else { Limit::Unlimited }
    }

    /// Checks whether compaction removes overwritten records or tombstones at a lower age than with `other`.
    pub(crate) fn compacts_sooner_than(self, other: Self) -> bool {
        self.compacts
            && (self.delete_retention_ms < other.delete_retention_ms
                || self.min_compaction_lag_ms < other.min_compaction_lag_ms)
    }

    /// Changes as little as it takes to also keep every record that `other` keeps.
    pub fn widened(mut self, other: Self) -> Self {
        if self.compacts && !other.compacts {
            self = Self {
                compacts: false,
                deletes: true,
                retention_ms: self.age_ms(),
                retention_bytes: self.bytes(),
                ..self
            };
        }
        if self.deletes {
            self.retention_ms = self.retention_ms.max(other.age_ms());
            self.retention_bytes = self.retention_bytes.max(other.bytes());
        }
        if self.compacts {
            self.delete_retention_ms = self.delete_retention_ms.max(other.delete_retention_ms);
            self.min_compaction_lag_ms = self.min_compaction_lag_ms.max(other.min_compaction_lag_ms);
        }
        self
    }

    /// Returns the configs that keep records as long as a queue does that holds them for `hold` beyond retention.
    pub fn held(self, hold: Duration) -> Self {
        if hold.is_zero() || !self.deletes {
            return self;
        }
        let retention_ms = match self.retention_ms {
            Limit::At(ms) => i64::try_from(u128::from(ms) + hold.as_millis())
                .map_or(Limit::Unlimited, |ms| Limit::At(ms.unsigned_abs())),
            Limit::Unlimited => Limit::Unlimited,
        };
        Self { retention_ms, retention_bytes: Limit::Unlimited, ..self }
    }

    /// Returns the configs with which one topic keeps the records of two. It does not compact, because they may share keys.
    pub fn merged(self, other: Self) -> Self {
        let retention_bytes = match (self.bytes(), other.bytes()) {
            (Limit::At(own), Limit::At(more)) => Limit::At(own.saturating_add(more).min(i64::MAX.unsigned_abs())),
            _ => Limit::Unlimited,
        };
        Self {
            deletes: true,
            compacts: false,
            retention_ms: self.age_ms().max(other.age_ms()),
            retention_bytes,
            ..self
        }
    }

    pub fn configs(self) -> Configs {
        let policy = match (self.compacts, self.deletes) {
            (true, true) => "compact,delete",
            (true, false) => "compact",
            (false, _) => "delete",
        };
        Configs::from([
            (TopicConfigKey::CleanupPolicy.to_string(), policy.to_owned()),
            (TopicConfigKey::RetentionMs.to_string(), self.retention_ms.to_string()),
            (TopicConfigKey::RetentionBytes.to_string(), self.retention_bytes.to_string()),
            (TopicConfigKey::DeleteRetentionMs.to_string(), self.delete_retention_ms.to_string()),
            (TopicConfigKey::MinCompactionLagMs.to_string(), self.min_compaction_lag_ms.to_string()),
        ])
    }

    /// Returns the configs that differ from those of `before`.
    pub fn changes_from(self, before: Self) -> Configs {
        let before = before.configs();
        self.configs().into_iter().filter(|(key, value)| before.get(key) != Some(value)).collect()
    }
}

/// Returns the effective configs of a topic. One that a broker of the last release lacks has its default. Returns `None` if the user
/// may not describe the configs, or if a newer broker has a value that this release does not allow.
pub fn settings(topic: &TopicDescription) -> Option<TopicSettings> {
    if topic.configs.is_empty() {
        return None;
    }
    let mut configs = TopicConfigs::default();
    for &key in TopicConfigKey::ALL {
        configs.set(key.as_str(), config(topic, key)).ok()?;
    }
    Some(configs.settings(&TopicConfigs::default()))
}

/// Returns the effective value of a config, as the broker prints it.
pub fn config(topic: &TopicDescription, key: TopicConfigKey) -> Option<&str> {
    topic.configs.iter().find(|config| config.key == key.as_str())?.value.as_deref()
}

/// Checks whether the `new` value of a config keeps fewer records than the `old` one. An unknown value keeps fewest.
pub fn keeps_less(key: TopicConfigKey, new: Option<&str>, old: Option<&str>) -> bool {
    let keeps = |text: Option<&str>| key.keeps(key.parse(text?)?);
    keeps(new) < keeps(old)
}

/// Returns the configs that are set on the topic itself, without defaults.
pub fn own_configs(topic: &TopicDescription) -> Configs {
    let own = topic.configs.iter().filter(|config| config.source == ConfigSource::Topic);
    own.filter_map(|config| Some((config.key.clone(), config.value.clone()?))).collect()
}

/// Returns a warning if the topic still has the configs that mark a restore in progress.
pub fn unfinished_restore(topic: &TopicDescription) -> Option<String> {
    let own = own_configs(topic);
    is_restoring(|key| own.get(key).cloned()).then(|| {
        format!(
            "topic {} has the temporary configs of an unfinished restore, so it may lack records; unless that restore \
             is still running, delete the topic and restore it again",
            topic.name
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_ranked_in_any_spelling() {
        for (key, less, more) in [
            (TopicConfigKey::QueueHoldMaxMs, Some("1h"), Some("3600001")),
            (TopicConfigKey::QueueHoldMaxMs, Some("3650d"), Some("-1")),
            (TopicConfigKey::QueueHoldMaxMs, None, Some("0")),
            (TopicConfigKey::RetentionBytes, Some("1MB"), Some("1MiB")),
        ] {
            assert!(keeps_less(key, less, more), "{key}: {less:?}, {more:?}");
            assert!(!keeps_less(key, more, less), "{key}: {less:?}, {more:?}");
        }
        assert!(!keeps_less(TopicConfigKey::SegmentMs, Some("1"), Some("2")));
    }
}
