//! All topic configs, in one table of keys, bounds, defaults and descriptions.

use std::fmt;

use tidelog_log::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
use tidelog_proto::batch::{BATCH_BYTES_MAX, BATCH_HEADER_BYTES};

use super::nearest::nearest;
use super::spelling::aliases;
use super::value::{ConfigKind, ConfigValue};
use crate::metadata::ClusterVersion;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const SECOND_MS: u64 = 1000;
const HOUR_MS: u64 = 60 * 60 * SECOND_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The default upper bound for numeric configs. It is half the `u64` range, so that adding two values cannot overflow.
const NUMBER_MAX: u64 = i64::MAX.unsigned_abs();

/// The highest value allowed for the config `batch_bytes_max`, in the type of config values.
pub const TOPIC_BATCH_BYTES_MAX: u64 = tidelog_proto::batch::TOPIC_BATCH_BYTES_MAX as u64;

/// The highest `batch_bytes_max` that brokers and clients of 0.3.0 support. A higher one needs cluster version 4.
pub const ORDINARY_BATCH_BYTES_MAX: u64 = 8 * MIB - 64 * KIB;

/// The default and the highest value of the config `headers_max`. Kafka has no such limit, and frameworks add headers with
/// each retry. The size of a batch bounds the work.
const HEADERS_MAX: u64 = 4096;

/// Defines all configs from one table, ordered by key.
macro_rules! topic_config_keys {
    ($($name:ident = $text:literal, $unit:expr, $kind:expr, $default:expr, $description:literal;)*) => {
        /// A topic config. Ordered by key.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum TopicConfigKey {
            $(
                #[doc = $description]
                $name,
            )*
        }

        impl TopicConfigKey {
            /// All configs, ordered by key.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the key.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }

            /// Returns the allowed values.
            #[must_use]
            pub const fn kind(self) -> ConfigKind {
                match self {
                    $(Self::$name => $kind,)*
                }
            }

            /// Returns the default value.
            #[must_use]
            pub const fn default_value(self) -> ConfigValue {
                match self {
                    $(Self::$name => $default,)*
                }
            }

            /// Returns the unit of a numeric config.
            #[must_use]
            pub const fn unit(self) -> Option<&'static str> {
                match self {
                    $(Self::$name => $unit,)*
                }
            }

            /// Returns a one-sentence description of the config.
            #[must_use]
            pub const fn description(self) -> &'static str {
                match self {
                    $(Self::$name => $description,)*
                }
            }
        }
    };
}

topic_config_keys! {
    BatchBytesMax = "batch_bytes_max", Some("bytes"),
        ConfigKind::Number { min: BATCH_HEADER_BYTES as u64, max: TOPIC_BATCH_BYTES_MAX }, ConfigValue::Number(MIB),
        "Maximum size of a record batch, as sent by the producer and including its header.";
    CleanupPolicy = "cleanup_policy", None,
        ConfigKind::Word(&["compact", "compact,delete", "delete"]), ConfigValue::Word("delete"),
        "How old records are removed: delete drops segments by age and size, compact keeps the last record per key.";
    DecompressedBatchBytesMax = "decompressed_batch_bytes_max", Some("bytes"),
        ConfigKind::Number { min: KIB, max: BATCH_BYTES_MAX as u64 }, ConfigValue::Number(BATCH_BYTES_MAX as u64),
        "Maximum decompressed size of the records in a batch, checked where the broker decompresses them.";
    DeleteRetentionMs = "delete_retention_ms", Some("milliseconds"),
        ConfigKind::Number { min: 0, max: NUMBER_MAX }, ConfigValue::Number(DAY_MS),
        "How long consumers can still read a tombstone, a record without a value, after compaction has applied it.";
    FlushMode = "flush_mode", None,
        ConfigKind::Word(&["commit", "interval"]), ConfigValue::Word("commit"),
        "When a record is acknowledged. commit: after it is synced to disk. interval: after it is written, which is \
         faster, but a power loss can lose the records of about the last 10 seconds. Partitions with more than one \
         replica always use commit.";
    HeadersMax = "headers_max", Some("headers"),
        ConfigKind::Number { min: 0, max: HEADERS_MAX }, ConfigValue::Number(HEADERS_MAX),
        "Maximum number of headers in a record.";
    IndexIntervalBytes = "index_interval_bytes", Some("bytes"),
        ConfigKind::Number { min: 512, max: 64 * MIB }, ConfigValue::Number(4 * KIB),
        "Number of log bytes between two index entries.";
    LocalRetentionBytes = "local_retention_bytes", Some("bytes"),
        ConfigKind::NumberOrNone { min: 0, max: NUMBER_MAX }, ConfigValue::Number(1024 * MIB),
        "How many bytes of a tiered partition stay on the brokers; older segments are only in the object store.";
    LocalRetentionMs = "local_retention_ms", Some("milliseconds"),
        ConfigKind::NumberOrNone { min: 0, max: NUMBER_MAX }, ConfigValue::Number(DAY_MS),
        "How long the records of a tiered topic stay on the brokers; older segments are only in the object store.";
    MaxCompactionLagMs = "max_compaction_lag_ms", Some("milliseconds"),
        ConfigKind::NumberOrNone { min: 1, max: NUMBER_MAX }, ConfigValue::Unlimited,
        "Age at which a record's segment is sealed and compacted, whatever its size. This bounds how long overwritten \
         and deleted values stay on disk. min_compaction_lag_ms still applies.";
    MinCleanableDirtyRatio = "min_cleanable_dirty_ratio", None,
        ConfigKind::Share, ConfigValue::Millionths(500_000),
        "Compaction starts when at least this share of the bytes in sealed segments is not compacted yet.";
    MinCompactionLagMs = "min_compaction_lag_ms", Some("milliseconds"),
        ConfigKind::Number { min: 0, max: NUMBER_MAX }, ConfigValue::Number(0),
        "Minimum age of a segment's last record before the segment is compacted.";
    QueueHoldMaxMs = "queue_hold_max_ms", Some("milliseconds"),
        ConfigKind::NumberOrNone { min: 0, max: NUMBER_MAX }, ConfigValue::Unlimited,
        "Maximum time for which queues keep records beyond retention_ms; after it, retention deletes even unsettled \
         records. With none, that happens an hour after 7 days or a longer retention_hold_ms, which needs the \
         permission alter-configs on the topic.";
    RetentionBytes = "retention_bytes", Some("bytes"),
        ConfigKind::NumberOrNone { min: 0, max: NUMBER_MAX }, ConfigValue::Unlimited,
        "How many bytes of records a partition keeps; older segments are deleted. Only whole segments are deleted, so a \
         partition can be larger by up to one segment.";
    RetentionMs = "retention_ms", Some("milliseconds"),
        ConfigKind::NumberOrNone { min: 0, max: NUMBER_MAX }, ConfigValue::Number(7 * DAY_MS),
        "Deletes segments whose last record was appended longer ago than this.";
    SegmentBytes = "segment_bytes", Some("bytes"),
        ConfigKind::Number { min: SEGMENT_BYTES_MIN, max: SEGMENT_BYTES_MAX }, ConfigValue::Number(1024 * MIB),
        "Maximum size of a segment before it is sealed; only whole segments are deleted or compacted.";
    SegmentMs = "segment_ms", Some("milliseconds"),
        ConfigKind::Number { min: 1, max: NUMBER_MAX }, ConfigValue::Number(7 * DAY_MS),
        "Maximum time between the first and the last append to a segment.";
    TierKeepDeletedMs = "tier_keep_deleted_ms", Some("milliseconds"),
        ConfigKind::Number { min: 0, max: NUMBER_MAX }, ConfigValue::Number(DAY_MS),
        "How long the objects of a tiered topic outlast its deletion or a shortened retention, so that they can be \
         restored.";
    TierSkipDamagedCopy = "tier_skip_damaged_copy", None,
        ConfigKind::Word(&["false", "true"]), ConfigValue::Word("false"),
        "Whether a compacted partition that is restored from the object store starts without its missing or damaged \
         objects. Their keys then have an older value or none, and deleted keys can return.";
    Tiered = "tiered", None,
        ConfigKind::Word(&["false", "true"]), ConfigValue::Word("false"),
        "Whether sealed segments go to the object store. It lowers the defaults of segment_bytes to 128 MiB and of \
         segment_ms to 1 hour. As a default, it applies only to topics that are created later.";
    TimestampAheadMaxMs = "timestamp_ahead_max_ms", Some("milliseconds"),
        ConfigKind::NumberOrNone { min: 0, max: NUMBER_MAX }, ConfigValue::Number(HOUR_MS),
        "Maximum time by which a record's timestamp may be ahead of the broker's clock.";
    TimestampType = "timestamp_type", None,
        ConfigKind::Word(&["create_time", "log_append_time"]), ConfigValue::Word("create_time"),
        "Source of record timestamps: create_time is set by the producer, log_append_time by the broker.";
}

impl TopicConfigKey {
    /// Returns the config with exactly this key.
    #[must_use]
    pub fn from_key(key: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|known| known.as_str() == key)
    }

    /// Returns the default for a tiered topic, whose records reach the store only once their segment is sealed.
    pub(super) const fn tiered_default(self) -> ConfigValue {
        match self {
            Self::SegmentBytes => ConfigValue::Number(128 * MIB),
            Self::SegmentMs => ConfigValue::Number(HOUR_MS),
            _ => self.default_value(),
        }
    }

    /// Checks whether a value that Kafka takes can differ from the one in force, so that a topic also stores its text.
    #[must_use]
    pub const fn keeps_written_text(self) -> bool {
        matches!(
            self,
            Self::BatchBytesMax
                | Self::CleanupPolicy
                | Self::IndexIntervalBytes
                | Self::MinCleanableDirtyRatio
                | Self::RetentionBytes
                | Self::SegmentBytes
        )
    }

    /// Returns the cluster version from which a topic can set the config.
    #[must_use]
    pub const fn cluster_version(self) -> ClusterVersion {
        match self {
            Self::LocalRetentionBytes
            | Self::LocalRetentionMs
            | Self::TierKeepDeletedMs
            | Self::TierSkipDamagedCopy
            | Self::Tiered => ClusterVersion::FOURTH,
            Self::MaxCompactionLagMs | Self::QueueHoldMaxMs => ClusterVersion::THIRD,
            Self::BatchBytesMax
            | Self::CleanupPolicy
            | Self::DecompressedBatchBytesMax
            | Self::DeleteRetentionMs
            | Self::FlushMode
            | Self::HeadersMax
            | Self::IndexIntervalBytes
            | Self::MinCleanableDirtyRatio
            | Self::MinCompactionLagMs
            | Self::RetentionBytes
            | Self::RetentionMs
            | Self::SegmentBytes
            | Self::SegmentMs
            | Self::TimestampAheadMaxMs
            | Self::TimestampType => ClusterVersion::FIRST,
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
