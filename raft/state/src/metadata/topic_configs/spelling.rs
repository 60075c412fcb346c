//! Converts configs as written by users to the canonical form used in metadata commands.
//!
//! The broker that receives a request converts its configs before proposing the command. The state machine must not
//! convert them, because an older release may know fewer spellings and would reach a different state.

use std::sync::LazyLock;

use super::{ConfigKind, TopicConfigKey, parse_quantity};
use crate::metadata::command::ConfigChange;

/// The Kafka names of configs that have a different name in Tidelog, with underscores instead of dots.
static ALIASES: LazyLock<Vec<(String, TopicConfigKey)>> = LazyLock::new(|| {
    let shared = TopicConfigKey::shared_with_kafka().map(|(key, kafka)| (key, kafka.topic));
    let names = shared.chain(TopicConfigKey::shared_with_kafka_tiering()).map(|(key, name)| (folded(name), key));
    names.filter(|(name, key)| name != key.as_str()).collect()
});

/// Kafka configs that Tidelog lacks, each with an explanation for the user. Dots in the names are written as
/// underscores.
const WITHOUT_COUNTERPART: [(&str, &str); 26] = [
    ("compression_type", "batches keep the compression of their producer; set it there"),
    ("compression_gzip_level", "batches keep the compression of their producer; set it there"),
    ("compression_lz4_level", "batches keep the compression of their producer; set it there"),
    ("compression_zstd_level", "batches keep the compression of their producer; set it there"),
    ("min_insync_replicas", "every acknowledged record is on a majority of the replicas"),
    ("unclean_leader_election_enable", "a replica that lacks acknowledged records is never elected"),
    ("flush_messages", "acknowledged records are synced; flush_mode can weaken that"),
    ("flush_ms", "acknowledged records are synced; flush_mode can weaken that"),
    ("file_delete_delay_ms", "files of deleted segments are removed immediately"),
    ("message_downconversion_enable", "all records have the newest format"),
    ("message_format_version", "all records have the newest format"),
    ("message_timestamp_before_max_ms", "past timestamps are not limited"),
    ("message_timestamp_difference_max_ms", "only future timestamps are limited, by timestamp_ahead_max_ms"),
    ("preallocate", "disk space is always preallocated"),
    ("remote_log_copy_disable", "tiered=false stops the uploads"),
    ("remote_log_delete_on_disable", "with tiered=false, objects stay readable until retention deletes them"),
    ("remote_copy_lag_bytes", "segments are uploaded as soon as they are sealed"),
    ("remote_copy_lag_ms", "segments are uploaded as soon as they are sealed"),
    ("max_decompressed_message_bytes", "decompressed_batch_bytes_max limits whole batches"),
    ("errors_deadletterqueue_group_enable", "any topic can take the dead letters of a queue"),
    ("segment_index_bytes", "indexes grow with their segment"),
    ("segment_jitter_ms", "brokers spread the rolls of partitions by themselves"),
    ("retention_hours", "retention_ms accepts units, such as 48h"),
    ("retention_minutes", "retention_ms accepts units, such as 90m"),
    ("leader_replication_throttled_replicas", "the broker config reassignment_rate_bytes limits replication"),
    ("follower_replication_throttled_replicas", "the broker config reassignment_rate_bytes limits replication"),
];

/// Converts a config to its canonical form: `retention.ms` = `7d` becomes `retention_ms` = `604800000`. Unknown keys
/// and invalid values are unchanged, and rejected later by validation.
#[must_use]
pub fn canonical_config(key: String, value: Option<String>) -> ConfigChange {
    let Some(known) = find(&key) else { return ConfigChange { key, value } };
    let value = value.map(|value| canonical_value(known, &value));
    ConfigChange { key: known.to_string(), value }
}

/// Finds a config by its Tidelog or Kafka name. Dots and hyphens count as underscores.
pub(super) fn find(key: &str) -> Option<TopicConfigKey> {
    let key = folded(key);
    let alias = ALIASES.iter().find(|(alias, _)| *alias == key).map(|(_, known)| *known);
    TopicConfigKey::from_key(&key).or(alias)
}

/// Returns the reason why a Kafka config has no counterpart; `None` for any other name.
pub(super) fn missing_counterpart(key: &str) -> Option<&'static str> {
    let key = folded(key);
    WITHOUT_COUNTERPART.iter().find(|(name, _)| *name == key).map(|(_, reason)| *reason)
}

pub(super) fn aliases() -> impl Iterator<Item = (&'static str, TopicConfigKey)> {
    ALIASES.iter().map(|(name, key)| (name.as_str(), *key))
}

/// Returns the name in lower case with underscores. Strips the `log.` prefix of Kafka's broker-level defaults.
fn folded(key: &str) -> String {
    let key = key.trim().to_ascii_lowercase().replace(['.', '-'], "_");
    key.strip_prefix("log_").map(str::to_owned).unwrap_or(key)
}

/// Converts units and other spellings of words. Any other text is only trimmed.
pub(super) fn canonical_value(key: TopicConfigKey, value: &str) -> String {
    let value = value.trim();
    let converted = match key.kind() {
        ConfigKind::Number { .. } | ConfigKind::NumberOrNone { .. } => {
            parse_quantity(value, key.unit()).map(|number| number.to_string())
        }
        // Ignore case, underscores and spaces, so that Kafka's `CreateTime` and `compact, delete` match too.
        ConfigKind::Word(words) => {
            let plain = |word: &str| word.to_ascii_lowercase().replace(['_', ' '], "");
            words.iter().find(|word| plain(word) == plain(value)).map(|word| (*word).to_owned())
        }
        ConfigKind::Share => None,
    };
    converted.unwrap_or_else(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::TopicConfigs;

    #[test]
    fn kafka_names_and_units_are_converted_to_the_canonical_form() {
        for (key, value, expected) in [
            ("retention.ms", "7d", ("retention_ms", "604800000")),
            ("retention_ms", "-1", ("retention_ms", "-1")),
            ("retention-bytes", "1GB", ("retention_bytes", "1000000000")),
            ("max.message.bytes", " 2097152 ", ("batch_bytes_max", "2097152")),
            ("cleanup.policy", "compact, delete", ("cleanup_policy", "compact,delete")),
            ("cleanup.policy", "delete,compact", ("cleanup_policy", "delete,compact")),
            ("message.timestamp.type", "LogAppendTime", ("timestamp_type", "log_append_time")),
            ("min.cleanable.dirty.ratio", "0.5", ("min_cleanable_dirty_ratio", "0.5")),
            ("log.retention.ms", "48h", ("retention_ms", "172800000")),
        ] {
            let change = canonical_config(key.to_owned(), Some(value.to_owned()));
            assert_eq!((change.key.as_str(), change.value.as_deref()), (expected.0, Some(expected.1)));
            assert!(TopicConfigs::default().altered(&[change]).is_ok(), "{key}={value}");
        }
        let reset = canonical_config("retention.ms".to_owned(), None);
        assert_eq!((reset.key.as_str(), reset.value), ("retention_ms", None));
    }

    #[test]
    fn kafka_config_without_a_counterpart_is_rejected_with_a_reason() {
        for (key, reason) in [
            ("compression.type", "of their producer"),
            ("min.insync.replicas", "a majority"),
            ("flush.ms", "flush_mode"),
            ("log.retention.hours", "such as 48h"),
        ] {
            let change = canonical_config(key.to_owned(), Some("1".to_owned()));
            let told = TopicConfigs::default().altered(&[change]).unwrap_err().to_string();
            assert!(told.contains(key) && told.contains(reason) && !told.contains("nearest"), "{told}");
        }
    }

    #[test]
    fn every_name_in_kafka_finds_its_config() {
        let shared = TopicConfigKey::shared_with_kafka().map(|(key, kafka)| (key, kafka.topic));
        for (key, name) in shared.chain(TopicConfigKey::shared_with_kafka_tiering()) {
            assert_eq!(TopicConfigKey::from_name(name), Some(key), "{name}");
        }
    }

    #[test]
    fn canonical_configs_are_unchanged() {
        for key in TopicConfigKey::ALL {
            let text = key.default_value().to_string();
            let change = canonical_config(key.to_string(), Some(text.clone()));
            assert_eq!((change.key.as_str(), change.value), (key.as_str(), Some(text)));
        }
    }
}
