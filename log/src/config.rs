//! Configuration of a partition's log: sizes, times and the clean-up policy. The settings are named as in Kafka.

use crate::identity::LogIdentity;

/// Bytes in a mebibyte.
const MIB: u64 = 1024 * 1024;

/// Largest `segment_bytes`. The index stores file positions as `u32`. With this limit, a position fits even if a frame
/// ends beyond `segment_bytes`.
pub const SEGMENT_BYTES_MAX: u64 = 2048 * MIB;

/// Smallest `segment_bytes`: enough for the segment header and one small frame.
pub const SEGMENT_BYTES_MIN: u64 = 512;

/// Minimum number of bytes that are preallocated for a segment file at a time.
pub(crate) const ALLOCATION_BYTES_MIN: u64 = 64 * 1024;

/// Smaller limits of a segment's size and age are exact. Such segments roll too often for spreading to help.
const SPREAD_BYTES_MIN: u64 = 64 * MIB;
const SPREAD_MS_MIN: u64 = 10 * 60 * 1000;

/// The size and age at which a log rolls its segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RollLimits {
    pub(crate) bytes: u64,
    pub(crate) ms: u64,
}

/// Configuration of one partition's log.
#[derive(Clone, Debug, PartialEq)]
pub struct LogConfig {
    /// A segment rolls before it would exceed this size. A larger frame gets its own segment.
    pub segment_bytes: u64,
    /// A segment rolls when a new entry's append time is this much later than that of the segment's first entry.
    pub segment_ms: u64,
    /// The number of log bytes between two index entries.
    pub index_interval_bytes: u32,
    /// Maximum number of bytes that are preallocated for a segment file at a time. The amount starts at 64 KiB and
    /// doubles up to this limit.
    pub allocation_bytes_max: u64,
    /// Segments whose last entry is older than this may be deleted. `None`: no limit.
    pub retention_ms: Option<u64>,
    /// The oldest segments may be deleted as long as at least this many bytes remain. `None`: no limit.
    pub retention_bytes: Option<u64>,
    /// Whether clean-up deletes, compacts, or both.
    pub cleanup_policy: CleanupPolicy,
    /// How long a tombstone stays readable after the first compaction that processed it.
    pub delete_retention_ms: u64,
    /// Compaction starts when at least this share (0 to 1) of the sealed bytes is uncompacted.
    pub min_cleanable_dirty_ratio: f64,
    /// Compaction skips segments whose last entry is younger than this.
    pub min_compaction_lag_ms: u64,
    /// A segment is sealed and compacted once its first uncompacted entry is this old. `None`: no limit.
    pub max_compaction_lag_ms: Option<u64>,
    /// Memory for the key table of one compaction. If the keys do not all fit, compaction takes several rounds.
    pub compaction_buffer_bytes: usize,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1024 * MIB,
            segment_ms: 7 * 24 * 60 * 60 * 1000,
            index_interval_bytes: 4096,
            allocation_bytes_max: 16 * MIB,
            retention_ms: Some(7 * 24 * 60 * 60 * 1000),
            retention_bytes: None,
            cleanup_policy: CleanupPolicy::Delete,
            delete_retention_ms: 24 * 60 * 60 * 1000,
            min_cleanable_dirty_ratio: 0.5,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: None,
            compaction_buffer_bytes: 32 * 1024 * 1024,
        }
    }
}

/// Clean-up of old records (`cleanup_policy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CleanupPolicy {
    /// Deletes old segments.
    Delete,
    /// Keeps the last record of every key.
    Compact,
    /// Deletes old segments and keeps the last record of every key.
    CompactDelete,
}

impl CleanupPolicy {
    /// Returns whether old segments are deleted by age and size.
    #[must_use]
    pub fn deletes(self) -> bool {
        matches!(self, Self::Delete | Self::CompactDelete)
    }

    /// Returns whether superseded records are removed.
    #[must_use]
    pub fn compacts(self) -> bool {
        matches!(self, Self::Compact | Self::CompactDelete)
    }
}

impl LogConfig {
    /// Returns `segment_bytes` and `segment_ms`, each lowered by up to a tenth. Otherwise, all partitions of an evenly
    /// loaded topic would roll together. The share depends only on the partition, so its replicas agree.
    pub(crate) fn roll_limits(&self, identity: LogIdentity) -> RollLimits {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&identity.topic_id.get());
        hasher.update(&identity.partition.get().to_le_bytes());
        let thousandths = u64::from(hasher.finalize() % 100);
        let lower = |limit: u64, min: u64| if limit < min { limit } else { limit - limit / 1000 * thousandths };
        RollLimits { bytes: lower(self.segment_bytes, SPREAD_BYTES_MIN), ms: lower(self.segment_ms, SPREAD_MS_MIN) }
    }

    /// Checks that the configured values are within their limits.
    ///
    /// # Errors
    /// The first key that is out of bounds, with its value and limits.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let within = |key, value: u64, min: u64, max: u64| {
            if (min..=max).contains(&value) { Ok(()) } else { Err(ConfigError::OutOfBounds { key, value, min, max }) }
        };
        within("segment_bytes", self.segment_bytes, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)?;
        within("segment_ms", self.segment_ms, 1, i64::MAX.unsigned_abs())?;
        within("index_interval_bytes", u64::from(self.index_interval_bytes), 1, SEGMENT_BYTES_MAX)?;
        within("allocation_bytes_max", self.allocation_bytes_max, ALLOCATION_BYTES_MIN, SEGMENT_BYTES_MAX)?;
        within("delete_retention_ms", self.delete_retention_ms, 0, i64::MAX.unsigned_abs())?;
        within("compaction_buffer_bytes", self.compaction_buffer_bytes as u64, 1024, 1 << 40)?;
        if !(0.0..=1.0).contains(&self.min_cleanable_dirty_ratio) {
            return Err(ConfigError::NotAShare {
                key: "min_cleanable_dirty_ratio",
                value: self.min_cleanable_dirty_ratio,
            });
        }
        Ok(())
    }
}

/// A configuration value out of bounds.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ConfigError {
    /// The setting `key` has a value outside `min..=max`.
    #[error("{key} = {value} is not within {min} to {max}")]
    OutOfBounds {
        /// The configuration key.
        key: &'static str,
        /// The rejected value.
        value: u64,
        /// Smallest valid value.
        min: u64,
        /// Largest valid value.
        max: u64,
    },
    /// The setting `key` has a value that is not between 0 and 1.
    #[error("{key} = {value} is not between 0 and 1")]
    NotAShare {
        /// The configuration key.
        key: &'static str,
        /// The rejected value.
        value: f64,
    },
}

#[cfg(test)]
mod tests {
    use tidelog_proto::ids::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn defaults_are_valid() {
        assert_eq!(LogConfig::default().validate(), Ok(()));
    }

    #[test]
    fn partitions_spread_their_rolls_over_the_last_tenth_of_large_limits() {
        let limits = |config: &LogConfig| -> Vec<RollLimits> {
            let identity =
                |number| LogIdentity { topic_id: TopicId::new([1; 16]), partition: PartitionId::new(number) };
            (0..1000).map(|number| config.roll_limits(identity(number))).collect()
        };
        let config = LogConfig::default();
        let spread = limits(&config);
        for limit in &spread {
            assert!((config.segment_bytes / 10 * 9..=config.segment_bytes).contains(&limit.bytes));
            assert!((config.segment_ms / 10 * 9..=config.segment_ms).contains(&limit.ms));
            assert!(spread.iter().filter(|other| other.ms == limit.ms).count() < 30);
        }
        let small = limits(&LogConfig { segment_bytes: MIB, segment_ms: 5000, ..config });
        assert!(small.iter().all(|limit| *limit == RollLimits { bytes: MIB, ms: 5000 }));
    }

    #[test]
    fn error_names_the_key_that_is_out_of_bounds() {
        let config = LogConfig { segment_bytes: 1, ..LogConfig::default() };
        let error = config.validate().expect_err("too small");
        assert_eq!(error.to_string(), "segment_bytes = 1 is not within 512 to 2147483648");
        let config = LogConfig { min_cleanable_dirty_ratio: f64::NAN, ..LogConfig::default() };
        assert!(config.validate().is_err());
    }
}
