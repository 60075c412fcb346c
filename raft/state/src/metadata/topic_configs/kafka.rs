//! The topic configs of Kafka that have no counterpart in Tidelog.
//!
//! From cluster version 3 on, a topic stores them for Kafka's clients, whose tools compare what they have set with what
//! they read back. Only the limits of timestamps have an effect.

use std::ops::RangeInclusive;

use super::TopicConfigKey;
use crate::metadata::ClusterVersion;

/// In a command, the key of such a config is this prefix and its name.
const KEY_PREFIX: &str = "kafka.";

/// The longest value. It holds every `i64`, and bounds the size of a snapshot.
const VALUE_BYTES_MAX: usize = 20;

/// The longest list of replicas that is stored. It bounds the size of a snapshot too.
const LIST_BYTES_MAX: usize = 200;

/// The number of rows in [`CONFIGS`] that brokers know from cluster version 3 on. The others need version 5.
const ROWS_OF_THIRD_VERSION: usize = 22;

const LONG_MAX: &str = "9223372036854775807";
const FROM_ZERO: Values = Values::Numbers(0..=i64::MAX);
const CODECS: Values = Values::Words(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]);

/// The name of each config, the value that describes what Tidelog does, and the values that Kafka takes. Snapshots name
/// a config by its position, so new rows go to the end, and a row stays even if its config gets a counterpart.
static CONFIGS: [(&str, &str, Values); 28] = [
    ("compression.gzip.level", "-1", Values::Words(&["-1", "1", "2", "3", "4", "5", "6", "7", "8", "9"])),
    ("compression.lz4.level", "9", Values::Numbers(1..=17)),
    ("compression.type", "producer", CODECS),
    ("compression.zstd.level", "3", Values::Numbers(-131_072..=22)),
    ("file.delete.delay.ms", "0", FROM_ZERO),
    ("flush.messages", "1", FROM_ZERO),
    ("flush.ms", "0", FROM_ZERO),
    ("internal.segment.bytes", "1073741824", FROM_ZERO),
    ("local.retention.bytes", "-2", Values::Numbers(-2..=i64::MAX)),
    ("local.retention.ms", "-2", Values::Numbers(-2..=i64::MAX)),
    ("message.downconversion.enable", "false", Values::Boolean),
    ("message.format.version", "3.0-IV1", Values::Any),
    ("message.timestamp.before.max.ms", LONG_MAX, FROM_ZERO),
    ("message.timestamp.difference.max.ms", LONG_MAX, FROM_ZERO),
    ("min.insync.replicas", "1", Values::Numbers(1..=i32::MAX as i64)),
    ("preallocate", "true", Values::Boolean),
    ("remote.log.copy.disable", "false", Values::Boolean),
    ("remote.log.delete.on.disable", "false", Values::Boolean),
    ("remote.storage.enable", "false", Values::Boolean),
    ("segment.index.bytes", "10485760", FROM_ZERO),
    ("segment.jitter.ms", "0", FROM_ZERO),
    ("unclean.leader.election.enable", "false", Values::Boolean),
    ("errors.deadletterqueue.group.enable", "false", Values::Boolean),
    ("follower.replication.throttled.replicas", "", Values::Replicas),
    ("leader.replication.throttled.replicas", "", Values::Replicas),
    ("max.decompressed.message.bytes", "2147483639", Values::Numbers(1..=2_147_483_639)),
    ("remote.copy.lag.bytes", "-1", Values::Numbers(-1..=i64::MAX)),
    ("remote.copy.lag.ms", "0", Values::Numbers(-1..=i64::MAX)),
];

/// A topic config of Kafka without a counterpart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KafkaConfig(usize);

enum Values {
    Numbers(RangeInclusive<i64>),
    Boolean,
    Words(&'static [&'static str]),
    /// `*`, or a list of `PARTITION:BROKER`.
    Replicas,
    Any,
}

impl KafkaConfig {
    /// `message.timestamp.before.max.ms`.
    pub(super) const TIMESTAMP_BEFORE: Self = Self(12);
    /// `message.timestamp.difference.max.ms`.
    pub(super) const TIMESTAMP_DIFFERENCE: Self = Self(13);
    /// `min.insync.replicas`.
    pub const MIN_INSYNC_REPLICAS: Self = Self(14);

    /// Lists all configs.
    pub fn all() -> impl Iterator<Item = Self> + Clone {
        (0..CONFIGS.len()).map(Self)
    }

    /// Returns the config with this name in Kafka.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::all().find(|config| config.name() == name)
    }

    pub(super) fn from_key(key: &str) -> Option<Self> {
        Self::from_name(key.strip_prefix(KEY_PREFIX)?)
    }

    pub(in crate::metadata) fn from_position(position: usize) -> Option<Self> {
        Self::all().nth(position)
    }

    pub(in crate::metadata) const fn position(self) -> usize {
        self.0
    }

    /// Returns the name in Kafka.
    #[must_use]
    pub fn name(self) -> &'static str {
        CONFIGS[self.0].0
    }

    /// Returns the key by which a command changes the config.
    #[must_use]
    pub fn key(self) -> String {
        [KEY_PREFIX, self.name()].concat()
    }

    /// Returns the value that describes a topic which does not set the config.
    #[must_use]
    pub fn default_value(self) -> &'static str {
        CONFIGS[self.0].1
    }

    /// Returns the cluster version from which a topic can store the config.
    #[must_use]
    pub const fn cluster_version(self) -> ClusterVersion {
        if self.0 < ROWS_OF_THIRD_VERSION { ClusterVersion::THIRD } else { ClusterVersion::FIFTH }
    }

    /// Returns the config of Tidelog that has since taken this name, if any. It replaces this config from its own
    /// cluster version on.
    #[must_use]
    pub fn successor(self) -> Option<TopicConfigKey> {
        TopicConfigKey::shared_with_kafka().find(|(_, kafka)| kafka.topic == self.name()).map(|(key, _)| key)
    }

    /// Checks whether the config lists the replicas whose moves are throttled.
    #[must_use]
    pub fn lists_replicas(self) -> bool {
        matches!(CONFIGS[self.0].2, Values::Replicas)
    }

    /// Checks whether Kafka takes a value, and a topic can store it.
    #[must_use]
    pub fn accepts(self, value: &str) -> bool {
        value.len() <= if self.lists_replicas() { LIST_BYTES_MAX } else { VALUE_BYTES_MAX } && self.is_valid(value)
    }

    /// Checks whether Kafka takes a value, however long it is.
    #[must_use]
    pub fn is_valid(self, value: &str) -> bool {
        match &CONFIGS[self.0].2 {
            Values::Numbers(range) => value.parse().is_ok_and(|number| range.contains(&number)),
            Values::Boolean => ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(value)),
            Values::Words(words) => words.contains(&value),
            Values::Replicas => {
                value == "*" || value.split(',').map(str::trim).all(|item| item.is_empty() || is_replica(item))
            }
            Values::Any => true,
        }
    }
}

fn is_replica(item: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    item.split_once(':').is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
}
