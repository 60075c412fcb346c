//! Bounds, defaults and effects of every config.
#![allow(clippy::unwrap_used, reason = "tests")]

use tidelog_log::{CleanupPolicy, LogConfig};
use tidelog_proto::batch::{ProduceLimits, TimestampType};

use crate::metadata::apply::test_commands::{set, unset};
use crate::metadata::{
    ClusterVersion, ConfigKind, ConfigSource, ConfigValue, FlushMode, KafkaConfig, TopicConfigError, TopicConfigKey,
    TopicConfigs, TopicSettings,
};

const GARBAGE: [&str; 8] = ["", " ", "abc", "1 ", "1e3", "0x1", "--1", "99999999999999999999999"];

fn with(key: TopicConfigKey, value: &str) -> Result<TopicConfigs, TopicConfigError> {
    TopicConfigs::default().altered(&[set(key.as_str(), value)])
}

fn settings(key: TopicConfigKey, value: &str) -> TopicSettings {
    with(key, value).unwrap().settings(&TopicConfigs::default())
}

#[test]
fn every_config_accepts_exactly_the_values_within_its_bounds() {
    for key in TopicConfigKey::ALL.iter().copied() {
        let (mut allowed, mut refused): (Vec<String>, Vec<String>) = (Vec::new(), Vec::new());
        match key.kind() {
            ConfigKind::Number { min, max } | ConfigKind::NumberOrNone { min, max } => {
                allowed.extend([min.to_string(), max.to_string()]);
                refused.extend([(max + 1).to_string()]);
                refused.extend(min.checked_sub(1).map(|below| below.to_string()));
            }
            ConfigKind::Share => {
                allowed.extend(["0", "1"].map(str::to_owned));
                refused.extend(["-0.000001", "1.000001"].map(str::to_owned));
            }
            ConfigKind::Word(words) => {
                allowed.extend(words.iter().map(|word| (*word).to_owned()));
                refused.extend(words.iter().map(|word| word.to_uppercase()));
            }
        }
        let unlimited = if matches!(key.kind(), ConfigKind::NumberOrNone { .. }) { &mut allowed } else { &mut refused };
        unlimited.extend(["none", "-1"].map(str::to_owned));
        refused.extend(GARBAGE.map(str::to_owned));
        for value in allowed {
            let configs = with(key, &value).unwrap();
            let canonical = configs.get(key).unwrap().to_string();
            assert_eq!(with(key, &canonical).unwrap(), configs, "{key} = {value}");
            let config = configs.settings(&TopicConfigs::default()).log_config(&LogConfig::default());
            assert_eq!(config.validate(), Ok(()), "{key} = {value}");
        }
        for value in refused {
            let error = with(key, &value).unwrap_err();
            let message = error.to_string();
            assert!(message.contains(key.as_str()) && message.contains("it must be"), "{message}");
            assert_eq!(error, TopicConfigError::Value { key, value });
        }
        assert_eq!(key.kind().parse(&key.default_value().to_string()), Some(key.default_value()), "{key}");
    }
}

/// Stored topics and older brokers rely on these facts. A config that no release has needs no row here.
#[test]
fn released_configs_keep_their_versions_defaults_and_bounds() {
    let released = [
        ("batch_bytes_max", 1, "1048576", "a whole number from 61 to 17760256"),
        ("cleanup_policy", 1, "delete", "one of compact | compact,delete | delete"),
        ("decompressed_batch_bytes_max", 1, "67108864", "a whole number from 1024 to 67108864"),
        ("delete_retention_ms", 1, "86400000", "a whole number from 0 to 9223372036854775807"),
        ("flush_mode", 1, "commit", "one of commit | interval"),
        ("headers_max", 1, "4096", "a whole number from 0 to 4096"),
        ("index_interval_bytes", 1, "4096", "a whole number from 512 to 67108864"),
        ("local_retention_bytes", 4, "1073741824", "a whole number from 0 to 9223372036854775807, or none"),
        ("local_retention_ms", 4, "86400000", "a whole number from 0 to 9223372036854775807, or none"),
        ("max_compaction_lag_ms", 3, "none", "a whole number from 1 to 9223372036854775807, or none"),
        ("min_cleanable_dirty_ratio", 1, "0.5", "a number from 0 to 1 of at most 6 decimals"),
        ("min_compaction_lag_ms", 1, "0", "a whole number from 0 to 9223372036854775807"),
        ("queue_hold_max_ms", 3, "none", "a whole number from 0 to 9223372036854775807, or none"),
        ("retention_bytes", 1, "none", "a whole number from 0 to 9223372036854775807, or none"),
        ("retention_ms", 1, "604800000", "a whole number from 0 to 9223372036854775807, or none"),
        ("segment_bytes", 1, "1073741824", "a whole number from 512 to 2147483648"),
        ("segment_ms", 1, "604800000", "a whole number from 1 to 9223372036854775807"),
        ("tier_keep_deleted_ms", 4, "86400000", "a whole number from 0 to 9223372036854775807"),
        ("tier_skip_damaged_copy", 4, "false", "one of false | true"),
        ("tiered", 4, "false", "one of false | true"),
        ("timestamp_ahead_max_ms", 1, "3600000", "a whole number from 0 to 9223372036854775807, or none"),
        ("timestamp_type", 1, "create_time", "one of create_time | log_append_time"),
    ];
    let none = TopicConfigs::default();
    for (name, version, default, allowed) in released {
        let key = TopicConfigKey::from_key(name).expect(name);
        let config = none.in_force(key, &none);
        assert_eq!(key.cluster_version(), ClusterVersion::new(version), "{key}");
        assert_eq!((config.value.to_string().as_str(), config.source), (default, ConfigSource::Default), "{key}");
        assert_eq!(key.kind().to_string(), allowed, "{key}");
    }
    for key in TopicConfigKey::ALL.iter().filter(|key| released.iter().all(|(name, ..)| *name != key.as_str())) {
        assert!(key.cluster_version() > ClusterVersion::FOURTH, "released brokers refuse {key}");
    }
}

#[test]
fn defaults_match_those_of_the_log_and_of_produce() {
    let configs = TopicConfigs::default();
    let settings = configs.settings(&configs);
    assert_eq!(settings.log_config(&LogConfig::default()), LogConfig::default());
    let hour_ms = 60 * 60 * 1000;
    let limits = ProduceLimits { timestamp_ms_max: 5 + hour_ms, ..ProduceLimits::default() };
    assert_eq!(settings.produce_limits(5), limits);
    assert_eq!(settings.flush_mode, FlushMode::Commit);
}

#[test]
fn every_config_changes_its_setting() {
    let defaults = TopicConfigs::default();
    let defaults = defaults.settings(&defaults);
    for key in TopicConfigKey::ALL.iter().copied() {
        let other = match key.kind() {
            ConfigKind::Number { min, .. } | ConfigKind::NumberOrNone { min, .. } => (min + 7).to_string(),
            ConfigKind::Share => "0.25".to_owned(),
            ConfigKind::Word(words) => {
                let default = key.default_value().to_string();
                (*words.iter().find(|word| **word != default).unwrap()).to_owned()
            }
        };
        assert_ne!(settings(key, &other), defaults, "{key} = {other}");
    }
    assert_eq!(settings(TopicConfigKey::CleanupPolicy, "compact").cleanup_policy, CleanupPolicy::Compact);
    for both in ["compact,delete", "delete,compact"] {
        assert_eq!(settings(TopicConfigKey::CleanupPolicy, both).cleanup_policy, CleanupPolicy::CompactDelete);
    }
    assert_eq!(settings(TopicConfigKey::TimestampType, "log_append_time").timestamp_type, TimestampType::LogAppendTime);
    assert_eq!(settings(TopicConfigKey::RetentionMs, "none").retention_ms, None);
    assert_eq!(settings(TopicConfigKey::RetentionBytes, "0").retention_bytes, Some(0));
    let share = settings(TopicConfigKey::MinCleanableDirtyRatio, "0.25").min_cleanable_dirty_ratio;
    assert!((share - 0.25).abs() < f64::EPSILON);
    assert_eq!(settings(TopicConfigKey::FlushMode, "interval").flush_mode, FlushMode::Interval);
}

#[test]
fn produce_limits_follow_the_topic_configs() {
    let compacted = settings(TopicConfigKey::CleanupPolicy, "compact").produce_limits(0);
    assert!(compacted.keys_required && compacted.walk_compressed);
    assert_eq!(settings(TopicConfigKey::TimestampType, "log_append_time").produce_limits(0).timestamp_ms_max, i64::MAX);
    assert_eq!(settings(TopicConfigKey::TimestampAheadMaxMs, "none").produce_limits(0).timestamp_ms_max, i64::MAX);
    let far = settings(TopicConfigKey::TimestampAheadMaxMs, "9223372036854775807");
    assert_eq!(far.produce_limits(i64::MAX - 1).timestamp_ms_max, i64::MAX);
    assert_eq!(settings(TopicConfigKey::HeadersMax, "3").produce_limits(0).headers_max, 3);
    assert_eq!(settings(TopicConfigKey::BatchBytesMax, "100").produce_limits(0).batch_bytes_max, 100);
    let limits = settings(TopicConfigKey::DecompressedBatchBytesMax, "2048").produce_limits(0);
    assert_eq!(limits.decode.decompressed_bytes_max, 2048);
}

#[test]
fn topic_config_overrides_broker_config_and_default() {
    let broker = TopicConfigs::default().altered(&[set("retention_ms", "1"), set("segment_ms", "2")]).unwrap();
    let topic = TopicConfigs::default().altered(&[set("retention_ms", "3")]).unwrap();
    let of = |key| {
        let config = topic.in_force(key, &broker);
        (config.value, config.source)
    };
    assert_eq!(of(TopicConfigKey::RetentionMs), (ConfigValue::Number(3), ConfigSource::Topic));
    assert_eq!(of(TopicConfigKey::SegmentMs), (ConfigValue::Number(2), ConfigSource::Broker));
    assert_eq!(of(TopicConfigKey::FlushMode), (ConfigValue::Word("commit"), ConfigSource::Default));
    let back = topic.altered(&[unset("retention_ms")]).unwrap();
    assert_eq!(back, TopicConfigs::default());
    assert_eq!(back.settings(&broker).retention_ms, Some(1));
    assert!(matches!(topic.altered(&[unset("nonsense")]), Err(TopicConfigError::UnknownKey { .. })));
}

#[test]
fn configs_of_kafka_are_checked_and_limit_only_the_timestamps_of_its_producers() {
    let none = TopicConfigs::default();
    let (before, difference) = ("kafka.message.timestamp.before.max.ms", "kafka.message.timestamp.difference.max.ms");
    for (changes, expected) in [
        (vec![set(before, "10")], (90, 3_600_100)),
        (vec![set(difference, "20")], (80, 120)),
        (vec![set(before, "30"), set(difference, "20")], (70, 120)),
        (vec![set(before, "9223372036854775807"), set(difference, "20")], (80, 120)),
        (vec![set(difference, "20"), set("timestamp_type", "log_append_time")], (i64::MIN, i64::MAX)),
    ] {
        assert_eq!(TopicConfigs::cluster_version(&changes), ClusterVersion::THIRD);
        let settings = none.altered(&changes).unwrap().settings(&none);
        let limits = settings.kafka_produce_limits(100);
        assert_eq!((limits.timestamp_ms_min, limits.timestamp_ms_max), expected, "{changes:?}");
        assert_eq!(settings.produce_limits(100).timestamp_ms_min, i64::MIN);
    }
    assert_eq!(none.altered(&[set(before, "10"), unset(before)]).as_ref(), Ok(&none));
    for (key, value) in [(before, "-1"), (before, "000000000000000000001"), ("kafka.other", "1"), ("12", "1")] {
        assert!(none.altered(&[set(key, value)]).is_err(), "{key} = {value}");
    }
    assert_eq!(KafkaConfig::MIN_INSYNC_REPLICAS.name(), "min.insync.replicas");
    assert!(KafkaConfig::all().all(|config| config.accepts(config.default_value())));
}
