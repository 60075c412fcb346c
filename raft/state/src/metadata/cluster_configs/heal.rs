//! The configs by which a cluster moves replicas off lost brokers and filling disks.

use crate::metadata::{ConfigKind, ConfigValue, MetadataError};

const YEAR_MS: u64 = 366 * 24 * 60 * 60 * 1000;

/// A config of self-healing. Only the cluster has these, not the config files of brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum HealConfigKey {
    /// How long a broker is offline, or a disk too full, before replicas move. Without a limit, none ever moves.
    AfterMs,
    /// The share of a disk above which it is too full.
    DiskPercent,
    /// How many partitions may move at a time.
    MovesMax,
}

impl HealConfigKey {
    /// All keys, sorted by name.
    pub const ALL: &[Self] = &[Self::AfterMs, Self::DiskPercent, Self::MovesMax];

    /// Returns the name of the key.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AfterMs => "heal_after_ms",
            Self::DiskPercent => "heal_disk_percent",
            Self::MovesMax => "heal_moves_max",
        }
    }

    /// Returns the value of a cluster that does not set the key.
    #[must_use]
    pub const fn default_value(self) -> ConfigValue {
        match self {
            Self::AfterMs => ConfigValue::Unlimited,
            Self::DiskPercent => ConfigValue::Number(85),
            Self::MovesMax => ConfigValue::Number(4),
        }
    }

    pub(crate) const fn kind(self) -> ConfigKind {
        match self {
            Self::AfterMs => ConfigKind::NumberOrNone { min: 1000, max: YEAR_MS },
            Self::DiskPercent => ConfigKind::NumberOrNone { min: 20, max: 99 },
            Self::MovesMax => ConfigKind::Number { min: 1, max: 1000 },
        }
    }

    pub(super) fn from_key(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|key| key.as_str() == name)
    }

    pub(super) fn unit(self) -> Option<&'static str> {
        (self == Self::AfterMs).then_some("milliseconds")
    }

    pub(super) fn parse(self, text: &str) -> Result<ConfigValue, MetadataError> {
        self.kind().parse(text).ok_or_else(|| MetadataError::HealConfig { key: self, value: text.to_owned() })
    }
}
