//! Converts a topic's effective configs into log settings and limits for produce requests.

use tidelog_log::LogConfig;
use tidelog_proto::batch::{DecodeLimits, ProduceLimits, TimestampType};

use super::{KafkaConfig, TopicConfigs, TopicSettings};

impl TopicConfigs {
    /// Returns the topic's effective configs. `broker` holds the topic defaults from the broker's config file.
    #[must_use]
    pub fn settings(&self, broker: &Self) -> TopicSettings {
        let [before, difference] = [KafkaConfig::TIMESTAMP_BEFORE, KafkaConfig::TIMESTAMP_DIFFERENCE]
            .map(|config| self.kafka(config).and_then(|value| value.parse().ok()).filter(|ms| *ms < i64::MAX));
        TopicSettings::new(|key| self.in_force(key, broker).value, [before.or(difference), difference])
    }
}

impl TopicSettings {
    /// Checks whether records leave the brokers once they are uploaded. Those of a compacted topic stay.
    #[must_use]
    pub fn offloads(&self) -> bool {
        self.is_tiered && !self.cleanup_policy.compacts()
    }

    /// Returns the config of a partition's log. Settings that are not topic configs are taken from `engine`.
    #[must_use]
    pub fn log_config(&self, engine: &LogConfig) -> LogConfig {
        LogConfig {
            segment_bytes: self.segment_bytes,
            segment_ms: self.segment_ms,
            index_interval_bytes: self.index_interval_bytes,
            allocation_bytes_max: engine.allocation_bytes_max,
            retention_ms: self.retention_ms,
            retention_bytes: self.retention_bytes,
            cleanup_policy: self.cleanup_policy,
            delete_retention_ms: self.delete_retention_ms,
            min_cleanable_dirty_ratio: self.min_cleanable_dirty_ratio,
            min_compaction_lag_ms: self.min_compaction_lag_ms,
            max_compaction_lag_ms: self.max_compaction_lag_ms,
            compaction_buffer_bytes: engine.compaction_buffer_bytes,
        }
    }

    /// Returns the limits for a batch that is produced at `now_ms` by the broker's clock.
    ///
    /// Every record of a compacted topic needs a key, so for such a topic even the records in compressed batches are
    /// checked.
    #[must_use]
    pub fn produce_limits(&self, now_ms: i64) -> ProduceLimits {
        let ahead_ms = match self.timestamp_type {
            TimestampType::CreateTime => self.timestamp_ahead_max_ms.and_then(|ahead_ms| i64::try_from(ahead_ms).ok()),
            TimestampType::LogAppendTime => None,
        };
        ProduceLimits {
            batch_bytes_max: self.batch_bytes_max,
            headers_max: self.headers_max,
            timestamp_ms_min: i64::MIN,
            timestamp_ms_max: ahead_ms.map_or(i64::MAX, |ahead_ms| now_ms.saturating_add(ahead_ms)),
            keys_required: self.cleanup_policy.compacts(),
            walk_compressed: self.cleanup_policy.compacts(),
            compare_compressed_times: false,
            decode: DecodeLimits {
                decompressed_bytes_max: self.decompressed_batch_bytes_max,
                ..DecodeLimits::default()
            },
        }
    }

    /// Returns the limits for a batch of a Kafka client, whose records are always checked.
    #[must_use]
    pub fn kafka_produce_limits(&self, now_ms: i64) -> ProduceLimits {
        let limits = self.produce_limits(now_ms);
        let is_checked = self.timestamp_type == TimestampType::CreateTime;
        let [behind_ms, ahead_ms] = if is_checked { self.kafka_timestamps_ms } else { [None; 2] };
        ProduceLimits {
            timestamp_ms_min: behind_ms.map_or(i64::MIN, |ms| now_ms.saturating_sub(ms)),
            timestamp_ms_max: ahead_ms.map_or(i64::MAX, |ms| now_ms.saturating_add(ms)).min(limits.timestamp_ms_max),
            walk_compressed: true,
            ..limits
        }
    }
}
