//! The table of topic configs. A new config needs its row here, and the code that uses its field.

use tidelog_log::{CleanupPolicy, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
use tidelog_proto::batch::{BATCH_BYTES_MAX, BATCH_HEADER_BYTES, TimestampType};

use super::field::{FlushMode, field};
use super::row::InKafka::{Absent, WithStore};
use super::row::KafkaValues::{Double, Int, List, Long, LongOrMinusOne, LongOrNegative, Text};
use super::row::Keeps::{Higher, Later, Same};
use super::row::{FLAG, RATIO, Row, bytes, milliseconds, number, shared, words};
use super::value::ConfigValue::{self, Millionths, Number, Unlimited, Word};
use crate::metadata::ClusterVersion;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const SECOND_MS: u64 = 1000;
const HOUR_MS: u64 = 60 * 60 * SECOND_MS;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;

/// The default upper bound for numeric configs. It is half the `u64` range, so that adding two values cannot overflow.
const NUMBER_MAX: u64 = i64::MAX.unsigned_abs();

/// The highest value allowed for the config `batch_bytes_max`, in the type of config values.
pub const TOPIC_BATCH_BYTES_MAX: u64 = tidelog_proto::batch::TOPIC_BATCH_BYTES_MAX as u64;

/// The highest `batch_bytes_max` that brokers and clients of 0.3.0 support. A higher one needs cluster version 4.
pub const ORDINARY_BATCH_BYTES_MAX: u64 = 8 * MIB - 64 * KIB;

/// The default and the highest value of the config `headers_max`. Kafka has no such limit, and frameworks add headers with
/// each retry. The size of a batch bounds the work.
pub(super) const HEADERS_MAX: u64 = 4096;

/// Defines [`TopicConfigKey`] and [`TopicSettings`] from one table, which is ordered by key.
///
/// A row starts with the enum variant, the field and its type, the key, and the allowed values. It ends with the
/// description for the manual. [`Row`] explains the named columns in between.
macro_rules! topic_configs {
    ($(
        $name:ident $field:ident: $type:ty = $key:literal, $allowed:expr,
        default: $default:expr, since: $since:ident, keeps: $keeps:expr, kafka: $kafka:expr,
        $description:literal;
    )*) => {
        /// A topic config. Ordered by key.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum TopicConfigKey {
            $(#[doc = $description] $name,)*
        }

        /// The values of all topic configs as they apply on one broker. `None` stands for no limit.
        #[derive(Clone, Debug, PartialEq)]
        pub struct TopicSettings {
            $(#[doc = $description] pub $field: $type,)*
            /// How many milliseconds the timestamps of Kafka's producers may be behind and ahead of the broker's clock,
            /// by the configs that only Kafka has.
            pub kafka_timestamps_ms: [Option<i64>; 2],
        }

        impl TopicConfigKey {
            /// All configs, ordered by key.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            pub(super) const fn row(self) -> &'static Row {
                match self {
                    $(Self::$name => const {
                        &Row {
                            key: $key,
                            allowed: $allowed,
                            default: $default,
                            since: ClusterVersion::$since,
                            keeps: $keeps,
                            kafka: $kafka,
                            description: $description,
                        }
                    },)*
                }
            }
        }

        impl TopicSettings {
            /// Converts the value of each config, which its row must allow, to the type of its field.
            pub(super) fn new(
                value: impl Fn(TopicConfigKey) -> ConfigValue,
                kafka_timestamps_ms: [Option<i64>; 2],
            ) -> Self {
                Self { $($field: field(value(TopicConfigKey::$name)),)* kafka_timestamps_ms }
            }
        }
    };
}

topic_configs! {
    BatchBytesMax batch_bytes_max: u32 = "batch_bytes_max", bytes(BATCH_HEADER_BYTES as u64, TOPIC_BATCH_BYTES_MAX),
        default: Number(MIB), since: FIRST, keeps: Same,
        kafka: shared("max.message.bytes", "message.max.bytes", Int),
        "Maximum size of a record batch, as sent by the producer and including its header.";

    CleanupPolicy cleanup_policy: CleanupPolicy = "cleanup_policy", words(&["compact", "compact,delete", "delete"]),
        default: Word("delete"), since: FIRST, keeps: Later(&["compact,delete", "compact", "delete"]),
        kafka: shared("cleanup.policy", "log.cleanup.policy", List),
        "How old records are removed: delete drops segments by age and size, compact keeps the last record per key.";

    DecompressedBatchBytesMax decompressed_batch_bytes_max: u32 = "decompressed_batch_bytes_max",
        bytes(KIB, BATCH_BYTES_MAX as u64),
        default: Number(BATCH_BYTES_MAX as u64), since: FIRST, keeps: Same, kafka: Absent,
        "Maximum decompressed size of the records in a batch, checked where the broker decompresses them.";

    DeleteRetentionMs delete_retention_ms: u64 = "delete_retention_ms", milliseconds(0, NUMBER_MAX),
        default: Number(DAY_MS), since: FIRST, keeps: Higher,
        kafka: shared("delete.retention.ms", "log.cleaner.delete.retention.ms", Long),
        "How long consumers can still read a tombstone, a record without a value, after compaction has applied it.";

    FlushMode flush_mode: FlushMode = "flush_mode", words(&["commit", "interval"]),
        default: Word("commit"), since: FIRST, keeps: Later(&["interval", "commit"]), kafka: Absent,
        "When a record is acknowledged. commit: after it is synced to disk. interval: after it is written, which is \
         faster, but a power loss can lose the records of about the last 10 seconds. Partitions with more than one \
         replica always use commit.";

    HeadersMax headers_max: u32 = "headers_max", number(0, HEADERS_MAX, "headers"),
        default: Number(HEADERS_MAX), since: FIRST, keeps: Same, kafka: Absent,
        "Maximum number of headers in a record.";

    IndexIntervalBytes index_interval_bytes: u32 = "index_interval_bytes", bytes(512, 64 * MIB),
        default: Number(4 * KIB), since: FIRST, keeps: Same,
        kafka: shared("index.interval.bytes", "log.index.interval.bytes", Int),
        "Number of log bytes between two index entries.";

    LocalRetentionBytes local_retention_bytes: Option<u64> = "local_retention_bytes", bytes(0, NUMBER_MAX).or_none(),
        default: Number(1024 * MIB), since: FOURTH, keeps: Same,
        kafka: WithStore("local.retention.bytes"),
        "How many bytes of a tiered partition stay on the brokers; older segments are only in the object store.";

    LocalRetentionMs local_retention_ms: Option<u64> = "local_retention_ms", milliseconds(0, NUMBER_MAX).or_none(),
        default: Number(DAY_MS), since: FOURTH, keeps: Same,
        kafka: WithStore("local.retention.ms"),
        "How long the records of a tiered topic stay on the brokers; older segments are only in the object store.";

    MaxCompactionLagMs max_compaction_lag_ms: Option<u64> = "max_compaction_lag_ms",
        milliseconds(1, NUMBER_MAX).or_none(),
        default: Unlimited, since: THIRD, keeps: Same,
        kafka: shared("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms", Long),
        "Age at which a record's segment is sealed and compacted, whatever its size. This bounds how long overwritten \
         and deleted values stay on disk. min_compaction_lag_ms still applies.";

    MinCleanableDirtyRatio min_cleanable_dirty_ratio: f64 = "min_cleanable_dirty_ratio", RATIO,
        default: Millionths(500_000), since: FIRST, keeps: Same,
        kafka: shared("min.cleanable.dirty.ratio", "log.cleaner.min.cleanable.ratio", Double),
        "Compaction starts when at least this share of the bytes in sealed segments is not compacted yet.";

    MinCompactionLagMs min_compaction_lag_ms: u64 = "min_compaction_lag_ms", milliseconds(0, NUMBER_MAX),
        default: Number(0), since: FIRST, keeps: Higher,
        kafka: shared("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms", Long),
        "Minimum age of a segment's last record before the segment is compacted.";

    QueueHoldMaxMs queue_hold_max_ms: Option<u64> = "queue_hold_max_ms", milliseconds(0, NUMBER_MAX).or_none(),
        default: Unlimited, since: THIRD, keeps: Higher, kafka: Absent,
        "Maximum time for which queues keep records beyond retention_ms; after it, retention deletes even unsettled \
         records. With none, that happens an hour after 7 days or a longer retention_hold_ms, which needs the \
         permission alter-configs on the topic.";

    RetentionBytes retention_bytes: Option<u64> = "retention_bytes", bytes(0, NUMBER_MAX).or_none(),
        default: Unlimited, since: FIRST, keeps: Higher,
        kafka: shared("retention.bytes", "log.retention.bytes", LongOrNegative),
        "How many bytes of records a partition keeps; older segments are deleted. Only whole segments are deleted, so a \
         partition can be larger by up to one segment.";

    RetentionMs retention_ms: Option<u64> = "retention_ms", milliseconds(0, NUMBER_MAX).or_none(),
        default: Number(7 * DAY_MS), since: FIRST, keeps: Higher,
        kafka: shared("retention.ms", "log.retention.ms", LongOrMinusOne),
        "Deletes segments whose last record was appended longer ago than this.";

    SegmentBytes segment_bytes: u64 = "segment_bytes", bytes(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
        default: Number(1024 * MIB), since: FIRST, keeps: Same,
        kafka: shared("segment.bytes", "log.segment.bytes", Int),
        "Maximum size of a segment before it is sealed; only whole segments are deleted or compacted.";

    SegmentMs segment_ms: u64 = "segment_ms", milliseconds(1, NUMBER_MAX),
        default: Number(7 * DAY_MS), since: FIRST, keeps: Same,
        kafka: shared("segment.ms", "log.roll.ms", Long),
        "Maximum time between the first and the last append to a segment.";

    TierKeepDeletedMs tier_keep_deleted_ms: u64 = "tier_keep_deleted_ms", milliseconds(0, NUMBER_MAX),
        default: Number(DAY_MS), since: FOURTH, keeps: Higher, kafka: Absent,
        "How long the objects of a tiered topic outlast its deletion or a shortened retention, so that they can be \
         restored.";

    TierSkipDamagedCopy skips_damaged_copy: bool = "tier_skip_damaged_copy", FLAG,
        default: Word("false"), since: FOURTH, keeps: Later(&["true", "false"]), kafka: Absent,
        "Whether a compacted partition that is restored from the object store starts without its missing or damaged \
         objects. Their keys then have an older value or none, and deleted keys can return.";

    Tiered is_tiered: bool = "tiered", FLAG,
        default: Word("false"), since: FOURTH, keeps: Same,
        kafka: WithStore("remote.storage.enable"),
        "Whether sealed segments go to the object store. It lowers the defaults of segment_bytes to 128 MiB and of \
         segment_ms to 1 hour. As a default, it applies only to topics that are created later.";

    TimestampAheadMaxMs timestamp_ahead_max_ms: Option<u64> = "timestamp_ahead_max_ms",
        milliseconds(0, NUMBER_MAX).or_none(),
        default: Number(HOUR_MS), since: FIRST, keeps: Same,
        kafka: shared("message.timestamp.after.max.ms", "log.message.timestamp.after.max.ms", Long),
        "Maximum time by which a record's timestamp may be ahead of the broker's clock.";

    TimestampType timestamp_type: TimestampType = "timestamp_type", words(&["create_time", "log_append_time"]),
        default: Word("create_time"), since: FIRST, keeps: Same,
        kafka: shared("message.timestamp.type", "log.message.timestamp.type", Text),
        "Source of record timestamps: create_time is set by the producer, log_append_time by the broker.";
}

/// Returns the default for a tiered topic, whose records reach the store only once their segment is sealed.
pub(super) const fn tiered_default(key: TopicConfigKey) -> ConfigValue {
    match key {
        TopicConfigKey::SegmentBytes => Number(128 * MIB),
        TopicConfigKey::SegmentMs => Number(HOUR_MS),
        _ => key.row().default,
    }
}
