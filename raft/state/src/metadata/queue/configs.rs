//! All queue configs, in one table of keys, bounds, defaults and descriptions.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::filter::{Filter, FilterError};
use tidelog_proto::group::GroupId;
use tidelog_proto::text::Clock;

use crate::metadata::command::ConfigChange;
use crate::metadata::{ConfigKind, QuantityRule, nearest, parse_quantity};

const SECOND_MS: u64 = 1000;
const DAY_MS: u64 = 24 * 60 * 60 * SECOND_MS;
const RATES: RangeInclusive<f64> = 0.01..=1_000_000.0;
const NONE: &str = "none";
const LENGTH_MAX: u64 = i64::MAX.unsigned_abs();

/// Up to this `length_max`, a queue keeps state for all records that count towards it.
const TRACKED_LENGTH_MAX: usize = 100_000;

/// A queue config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueConfigKey {
    /// The key.
    pub name: &'static str,
    /// The unit of a numeric config.
    pub unit: Option<&'static str>,
    /// The allowed values.
    pub kind: QueueConfigKind,
    /// The default value.
    pub default: &'static str,
    /// The description for the manual.
    pub description: &'static str,
}

/// The allowed values of a queue config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueConfigKind {
    /// A number or a word, as in topic configs.
    Plain(ConfigKind),
    /// A decimal number of records per second, or `none`.
    Rate,
    /// A filter expression, or `none`.
    Filter,
    /// The name of a group, or `none`.
    Group,
}

const fn key(
    name: &'static str,
    kind: QueueConfigKind,
    default: &'static str,
    description: &'static str,
) -> QueueConfigKey {
    let unit = match name.as_bytes() {
        [.., b'_', b'm', b's'] => Some("milliseconds"),
        b"length_bytes_max" => Some("bytes"),
        _ => None,
    };
    QueueConfigKey { name, unit, kind, default, description }
}

const fn number(min: u64, max: u64) -> QueueConfigKind {
    QueueConfigKind::Plain(ConfigKind::Number { min, max })
}

const fn limit(min: u64, max: u64) -> QueueConfigKind {
    QueueConfigKind::Plain(ConfigKind::NumberOrNone { min, max })
}

const fn word(words: &'static [&'static str]) -> QueueConfigKind {
    QueueConfigKind::Plain(ConfigKind::Word(words))
}

/// All queue configs, ordered by key.
#[rustfmt::skip]
pub const QUEUE_CONFIGS: [QueueConfigKey; 24] = [
    key("amqp_bound", word(&["false", "true"]), "false",
        "AMQP sets it when it binds a queue whose topic it has not created. After a mirror's copy of such a queue is \
         promoted, AMQP's exchanges wait for its bindings."),
    key("attempts_max", limit(1, u32::MAX as u64), "5",
        "Number of failed attempts after which a record becomes a dead letter. An attempt fails when the member asks \
         for a retry, the lock expires, or the member is lost, unless another record may have been the cause. After \
         100 releases of a record, a release counts as a retry. A rejected record becomes a dead letter at once."),
    key("backoff_max_ms", number(0, DAY_MS), "600000",
        "Maximum delay before a failed record is delivered again. Unless it is set, it is at least `backoff_ms`."),
    key("backoff_ms", number(0, DAY_MS), "1000",
        "Delay after the first failure. It doubles with each further failure. Jitter shortens it by up to half."),
    key("dedup_window_ms", number(0, 7 * DAY_MS), "300000",
        "How long a message ID is remembered after its record is appended. The queue drops later records that reach \
         the same partition with this ID within that time; 0 disables deduplication."),
    key("filter", QueueConfigKind::Filter, "none",
        "The queue skips records that do not match. A change applies to the records that it has not read yet."),
    key("length_bytes_max", limit(0, LENGTH_MAX), "none",
        "Maximum size of the values of the records that are ready or in backoff, in each partition."),
    key("length_max", limit(0, LENGTH_MAX), "none",
        "Maximum number of records that wait in each partition: ready, blocked or in backoff; with \
         `on_overflow=refuse` also delayed. Records that members hold do not count."),
    key("lock_max_ms", number(SECOND_MS, 3_650 * DAY_MS), "3600000",
        "How long a member can keep a record by renewing its lock."),
    key("lock_ms", number(SECOND_MS, DAY_MS / 2), "30000",
        "How long a member can process a record without renewing its lock."),
    key("on_dead_letter", word(&["continue", "block"]), "continue",
        "With order by key: whether a dead letter blocks its key until it is redriven or dropped."),
    key("on_disk_low", word(&["evict", "hold"]), "evict",
        "What happens to unsettled records beyond the topic's retention when the disk is nearly full: they become \
         dead letters, or they stay while producers wait for space."),
    key("on_expiry", word(&["dead_letter", "drop"]), "dead_letter",
        "What happens to an expired record."),
    key("on_overflow", word(&["drop_oldest", "refuse", "alert"]), "drop_oldest",
        "What happens at `length_max` and `length_bytes_max`: the oldest records become dead letters, the partition \
         refuses new records until the queue is shorter, or only the alert `queue-full` fires."),
    key("order", word(&["none", "key"]), "none",
        "With `key`, a record is delivered only after all earlier records of its key are settled."),
    key("paused", word(&["false", "true", "restoring"]), "false",
        "Stops deliveries. Members can still settle their records. With `restoring`, which `tidelog restore` sets for \
         a moment, the queue also stops reading its topic."),
    key("priority", word(&["false", "true", "strict"]), "false",
        "Delivers records with a higher priority first. With `true`, every 8th delivery takes the oldest record \
         instead."),
    key("rate", QueueConfigKind::Rate, "none",
        "Maximum deliveries per second. Each broker gets a fixed share for each partition that it leads, so a \
         backlog in some partitions gets only their share. After a pause, each broker delivers one record at once."),
    key("reconnect_timeout_ms", number(0, DAY_MS / 2), "5000",
        "How long a member keeps its records after its connection broke."),
    key("result_retention_ms", number(0, 7 * DAY_MS), "3600000",
        "How long the result of a task is kept."),
    key("retention_hold_ms", number(0, 3_650 * DAY_MS), "604800000",
        "How long unsettled records are kept beyond the topic's `retention_ms`; 0 lets retention delete them. The \
         topic's `queue_hold_max_ms` limits it."),
    key("share_group", QueueConfigKind::Group, "none",
        "The share group that owns the queue, and reads the topic through it. The group's rules cover the queue, and \
         its deletion deletes the queue."),
    key("ttl_ms", limit(SECOND_MS, 3_650 * DAY_MS), "none",
        "How long a record may wait for a member until it expires. It includes the delay of the record, but no time \
         in which the cluster could not deliver it."),
    key("unsettled_max", number(10, 100_000), "50000",
        "The queue stops reading a partition when this many of its records are in progress: available, acquired, \
         waiting for a retry, or being copied to the dead-letter topic. Delayed records do not count, and dead letters \
         only while they block a key. It is at least twice a `length_max` of up to 100,000."),
];

/// Configs set for a queue. Every value is valid for its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueConfigs {
    set: BTreeMap<&'static str, String>,
}

/// The effective configs of a queue.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "`QUEUE_CONFIGS` describes each field")]
pub struct QueuePolicy {
    pub attempts_max: Option<u32>,
    pub backoff: Duration,
    pub backoff_max: Duration,
    pub dedup_window: Duration,
    pub filter: Option<Filter>,
    pub length_max: Option<usize>,
    pub length_bytes_max: Option<u64>,
    pub drops_overflow: bool,
    pub refuses_overflow: bool,
    pub lock: Duration,
    pub lock_max: Duration,
    pub blocks_on_dead_letter: bool,
    pub drops_expired: bool,
    pub orders_by_key: bool,
    pub is_paused: bool,
    pub is_restoring: bool,
    /// Whether the cluster has `queues_frozen`, so that no record expires.
    pub is_frozen: bool,
    pub has_priority: bool,
    pub has_strict_priority: bool,
    pub holds_on_low_disk: bool,
    pub rate: Option<f64>,
    pub reconnect_timeout: Duration,
    pub result_retention: Duration,
    pub retention_hold: Duration,
    pub ttl: Option<Duration>,
    pub unsettled_max: usize,
}

impl QueuePolicy {
    /// Checks whether the number or the size of the waiting records is limited.
    #[must_use]
    pub const fn limits_length(&self) -> bool {
        self.length_max.is_some() || self.length_bytes_max.is_some()
    }

    /// Checks whether that limit may cover more records than the queue keeps state for.
    #[must_use]
    pub fn limits_unread(&self) -> bool {
        self.length_bytes_max.is_some() || self.length_max > Some(TRACKED_LENGTH_MAX)
    }
}

impl QueueConfigKey {
    /// Validates a value, and returns the text to store.
    fn parse(&self, value: &str) -> Result<String, QueueConfigError> {
        let parsed = match self.kind {
            QueueConfigKind::Plain(kind) => kind.parse(value).map(|value| value.to_string()),
            QueueConfigKind::Rate | QueueConfigKind::Filter if value == NONE => Some(NONE.to_owned()),
            QueueConfigKind::Group => GroupId::new(value).ok().map(|group| group.to_string()),
            QueueConfigKind::Rate => {
                value.parse().ok().filter(|rate| RATES.contains(rate)).map(|rate: f64| rate.to_string())
            }
            QueueConfigKind::Filter => match stored_filter(value) {
                Ok(_) => Some(value.to_owned()),
                Err(error) => return Err(QueueConfigError::Filter(error)),
            },
        };
        parsed.ok_or_else(|| QueueConfigError::Value { key: *self, value: value.to_owned() })
    }
}

/// Parses a stored filter. The clock is a dummy, because [`canonical_queue_config`] has already made relative times
/// absolute.
fn stored_filter(text: &str) -> Result<Filter, FilterError> {
    Filter::parse(text, &Clock::utc(0))
}

impl QueueConfigs {
    /// Returns the configs after applying all changes.
    ///
    /// # Errors
    /// Returns the error of the first invalid change.
    pub fn altered(&self, changes: &[ConfigChange]) -> Result<Self, QueueConfigError> {
        let mut altered = self.clone();
        for change in changes {
            let key = find(&change.key).ok_or_else(|| QueueConfigError::UnknownKey { key: change.key.clone() })?;
            match &change.value {
                Some(value) => altered.set.insert(key.name, key.parse(value)?),
                None => altered.set.remove(key.name),
            };
        }
        Ok(altered)
    }

    /// Lists the explicitly set configs, ordered by key.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.set.iter().map(|(key, value)| (*key, value.as_str()))
    }

    /// Returns the effective value of a config.
    #[must_use]
    pub fn in_force(&self, key: &QueueConfigKey) -> &str {
        self.set.get(key.name).map_or(key.default, String::as_str)
    }

    /// Checks whether brokers of cluster version 2 would reject these configs.
    pub(in crate::metadata) fn need_third_version(&self) -> bool {
        self.iter().any(|config| {
            matches!(
                config,
                ("length_max" | "on_disk_low" | "on_overflow", _) | ("paused", "restoring") | ("priority", "strict")
            )
        })
    }

    /// Checks whether brokers of cluster version 3 would reject a change that this release accepts.
    #[must_use]
    pub fn needs_fourth_version(key: &str, value: Option<&str>) -> bool {
        let stored = find(key).zip(value).and_then(|(key, value)| key.parse(value).ok());
        let number: Option<u64> = stored.as_ref().and_then(|value| value.parse().ok());
        match key {
            "attempts_max" => number > Some(1_000),
            "amqp_bound" | "length_bytes_max" | "share_group" => true,
            "length_max" => number == Some(0) || number > Some(100_000),
            "lock_max_ms" => number > Some(7 * DAY_MS),
            "on_overflow" => stored.as_deref() == Some("alert"),
            _ => false,
        }
    }

    /// Checks whether `amqp_bound` is `true`.
    #[must_use]
    pub fn is_amqp_bound(&self) -> bool {
        self.iter().any(|config| config == ("amqp_bound", "true"))
    }

    /// Checks whether `on_disk_low` is `hold`.
    #[must_use]
    pub fn hold_on_low_disk(&self) -> bool {
        self.iter().any(|config| config == ("on_disk_low", "hold"))
    }

    /// Returns the name of the share group that owns the queue.
    #[must_use]
    pub fn share_group(&self) -> Option<&str> {
        self.iter().find(|(key, value)| *key == "share_group" && *value != NONE).map(|(_, group)| group)
    }

    /// Checks whether this share group owns the queue.
    #[must_use]
    pub fn is_of_share_group(&self, group: &GroupId) -> bool {
        self.share_group() == Some(group.as_str())
    }

    /// Returns the effective `retention_hold_ms`.
    #[must_use]
    pub fn retention_hold(&self) -> Duration {
        let hold_ms = find("retention_hold_ms").and_then(|key| self.in_force(&key).parse().ok());
        Duration::from_millis(hold_ms.unwrap_or(0))
    }

    /// Returns the effective configs. Each call compiles the filter, so callers should cache the result.
    #[must_use]
    pub fn policy(&self) -> QueuePolicy {
        let text = |name| find(name).map_or(NONE, |key| self.in_force(&key));
        let limit = |name| text(name).parse().ok().map(Duration::from_millis);
        let time = |name| limit(name).unwrap_or_default();
        let length_max: Option<usize> = text("length_max").parse().ok();
        let tracked_length = length_max.filter(|length| *length <= TRACKED_LENGTH_MAX).unwrap_or(0);
        QueuePolicy {
            attempts_max: text("attempts_max").parse().ok(),
            backoff: time("backoff_ms"),
            backoff_max: match self.set.contains_key("backoff_max_ms") {
                true => time("backoff_max_ms"),
                false => time("backoff_max_ms").max(time("backoff_ms")),
            },
            dedup_window: time("dedup_window_ms"),
            filter: stored_filter(text("filter")).ok(),
            length_max,
            length_bytes_max: text("length_bytes_max").parse().ok(),
            drops_overflow: text("on_overflow") == "drop_oldest",
            refuses_overflow: text("on_overflow") == "refuse",
            lock: time("lock_ms"),
            lock_max: time("lock_max_ms").max(time("lock_ms")),
            blocks_on_dead_letter: text("on_dead_letter") == "block",
            drops_expired: text("on_expiry") == "drop",
            orders_by_key: text("order") == "key",
            is_paused: text("paused") != "false",
            is_restoring: text("paused") == "restoring",
            is_frozen: false,
            has_priority: text("priority") != "false",
            has_strict_priority: text("priority") == "strict",
            holds_on_low_disk: self.hold_on_low_disk(),
            rate: text("rate").parse().ok(),
            reconnect_timeout: time("reconnect_timeout_ms"),
            result_retention: time("result_retention_ms"),
            retention_hold: self.retention_hold(),
            ttl: limit("ttl_ms"),
            unsettled_max: text("unsettled_max").parse().unwrap_or(0).max(2 * tracked_length),
        }
    }
}

fn find(name: &str) -> Option<QueueConfigKey> {
    QUEUE_CONFIGS.into_iter().find(|key| key.name == name)
}

/// Converts a config as written by users to its canonical form: `lock.ms` = `30s` becomes `lock_ms` = `30000`. Unknown
/// keys and invalid values are unchanged, and rejected later by validation.
#[must_use]
pub fn canonical_queue_config(key: &str, value: Option<String>) -> ConfigChange {
    let key = key.trim().to_ascii_lowercase().replace(['.', '-'], "_");
    let Some(known) = find(&key) else { return ConfigChange { key, value } };
    let canonical = |value: String| {
        let lowercase = value.trim().to_ascii_lowercase();
        let candidate = match known.kind {
            QueueConfigKind::Group => None,
            _ if lowercase == NONE => Some(lowercase),
            QueueConfigKind::Filter if lowercase.is_empty() => Some(NONE.to_owned()),
            QueueConfigKind::Filter => value.parse().ok().map(|filter: Filter| filter.as_str().to_owned()),
            QueueConfigKind::Rate => known.parse(lowercase.trim_end_matches("/s")).ok(),
            QueueConfigKind::Plain(ConfigKind::Word(_)) => known.parse(&lowercase.replace('-', "_")).ok(),
            QueueConfigKind::Plain(_) => parse_quantity(&value, known.unit).map(|number| number.to_string()),
        };
        candidate.unwrap_or(value)
    };
    ConfigChange { key, value: value.map(canonical) }
}

impl fmt::Display for QueueConfigKind {
    /// Describes the allowed values.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(kind) => kind.fmt(f),
            Self::Rate => write!(f, "a number from {} to {}, or none", RATES.start(), RATES.end()),
            Self::Filter => f.write_str("a filter expression, or none"),
            Self::Group => f.write_str("the name of a group, or none"),
        }
    }
}

/// Error from an invalid queue config. Permanent: do not retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueConfigError {
    /// The config does not exist.
    UnknownKey {
        /// Key as written.
        key: String,
    },
    /// The filter is invalid.
    Filter(FilterError),
    /// The value is invalid or out of bounds.
    Value {
        /// Key.
        key: QueueConfigKey,
        /// Value as written.
        value: String,
    },
}

impl QueueConfigError {
    /// Returns the error code for replies. Not retriable.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        ErrorCode::InvalidConfig
    }
}

impl fmt::Display for QueueConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownKey { key } => {
                let nearest = nearest(key, QUEUE_CONFIGS.iter().map(|known| known.name)).unwrap_or_default();
                write!(f, "there is no queue config {key:?}, nearest is {nearest}")
            }
            Self::Filter(error) => error.fmt(f),
            Self::Value { key, value } => {
                write!(f, "{} = {value:?} is not allowed: it must be ", key.name)?;
                match key.kind {
                    QueueConfigKind::Plain(ConfigKind::Number { min, max }) => {
                        QuantityRule { unit: key.unit, range: (min, max), text: value }.fmt(f)
                    }
                    kind => kind.fmt(f),
                }
            }
        }
    }
}

impl std::error::Error for QueueConfigError {}

#[cfg(test)]
mod tests {
    use super::*;

    fn altered(key: &str, value: &str) -> Result<QueueConfigs, String> {
        let change = canonical_queue_config(key, Some(value.to_owned()));
        QueueConfigs::default().altered(&[change]).map_err(|error| error.to_string())
    }

    #[test]
    fn every_default_is_allowed_and_the_table_is_ordered() {
        assert!(QUEUE_CONFIGS.is_sorted_by_key(|key| key.name));
        for key in QUEUE_CONFIGS {
            assert_eq!(key.parse(key.default).as_deref(), Ok(key.default), "{}", key.name);
            assert!(key.description.ends_with('.'));
        }
    }

    #[test]
    fn values_beyond_the_ranges_of_cluster_version_3_need_version_4() {
        for (key, old, new) in [
            ("attempts_max", "1000", "1001"),
            ("length_max", "1", "0"),
            ("length_max", "100000", "100001"),
            ("lock_max_ms", "604800000", "604800001"),
            ("on_overflow", "refuse", "alert"),
        ] {
            let needs = [None, Some(old), Some(new)].map(|value| QueueConfigs::needs_fourth_version(key, value));
            assert_eq!(needs, [false, false, true], "{key}");
        }
        assert!(QueueConfigs::needs_fourth_version("length_bytes_max", None));
    }

    #[test]
    fn values_accept_units() {
        assert_eq!(altered("length_bytes_max", "2KiB").unwrap().policy().length_bytes_max, Some(2048));
        assert_eq!(altered("lock.ms", "2m").unwrap().policy().lock, Duration::from_secs(120));
        assert_eq!(altered("rate", "0.5/s").unwrap().policy().rate, Some(0.5));
        assert!(altered("on-expiry", " Drop").unwrap().policy().drops_expired);
        assert_eq!(altered("filter", "None").unwrap().policy().filter, None);
        assert_eq!(altered("attempts_max", "none").unwrap().policy().attempts_max, None);
        assert_eq!(altered("backoff_ms", "1h").unwrap().policy().backoff_max, Duration::from_secs(3600));
        assert_eq!(altered("backoff_max_ms", "1").unwrap().policy().backoff_max, Duration::from_millis(1));
        assert_eq!(altered("lock_ms", "12h").unwrap().policy().lock_max, Duration::from_secs(12 * 3600));
    }

    #[test]
    fn invalid_configs_are_rejected_with_the_allowed_values() {
        let refused = altered("lock_ms", "5").unwrap_err();
        assert_eq!(refused, "lock_ms = \"5\" is not allowed: it must be from 1 second to 12 hours");
        assert!(altered("rate", "NaN").is_err() && altered("filter", "key ==").is_err());
        let refused = altered("visibility_timeout", "5").unwrap_err();
        assert!(refused.starts_with("there is no queue config \"visibility_timeout\", nearest is "), "{refused}");
    }
}
