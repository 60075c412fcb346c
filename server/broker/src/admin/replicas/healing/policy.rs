//! The configs of self-healing that are in force.

use std::time::Duration;

use tidelog_raft::metadata::{ConfigValue, HealConfigKey, MetadataState};

/// When and how fast replicas move.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    pub(super) delay: Duration,
    /// `None` if no replica moves because of its disk.
    pub(super) disk_percent: Option<u64>,
    pub(super) moves_max: usize,
}

impl Policy {
    /// Returns the policy of a cluster; `None` if self-healing is off.
    pub(crate) fn of(state: &MetadataState) -> Option<Self> {
        let number = |key: HealConfigKey| match state.cluster_configs().heal(key).unwrap_or(key.default_value()) {
            ConfigValue::Number(number) => Some(number),
            _ => None,
        };
        Some(Self {
            delay: Duration::from_millis(number(HealConfigKey::AfterMs)?),
            disk_percent: number(HealConfigKey::DiskPercent),
            moves_max: usize::try_from(number(HealConfigKey::MovesMax)?).ok()?,
        })
    }

    /// Returns how full a disk may be without losing replicas.
    pub(crate) fn disk_percent_max(self) -> u64 {
        self.disk_percent.unwrap_or(100)
    }
}
